"""Adapts stored state to a device's new name, as after a rename or on a cloned card.

In every release, the stored bundles name their origin, which reveals the former name. What happens to such a bundle
depends on whether it can have left the device (`mesh/lifecycle/incarnations.py`):

- If the start that published it had a link, other devices may have it. It keeps its origin, position and tag, and this
  device relays it like any other device's bundle. So it is delivered only once.
- Otherwise it is republished under the new name, with its stamps and its retained values. It must not appear under the
  former name, which the original of a cloned card still uses. Messages about the former device itself are not
  republished. Their retained values, such as its counts, are kept, except for its status.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from flockmq_broker.mesh.delivery.large_messages import without_unfinished
from flockmq_broker.mesh.events import MeshChanges, OwnBundle
from flockmq_broker.mesh.retained_map.retained_map import Proof
from flockmq_broker.mesh.tables.counting import CLIENTS_TOPIC
from flockmq_broker.mesh.wire.bundle import (
    START,
    InvalidBundleError,
    decode_body,
    decode_header,
    encode_body,
)
from flockmq_broker.mesh.wire.tags import with_tag

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import RestoredState
    from flockmq_broker.mesh.wire.bundle import Header, Message
    from flockmq_broker.mesh.wire.tags import Authenticator


def origin_of(head: bytes) -> str:
    """Return the origin in a stored header; empty if the header is damaged."""
    try:
        return decode_header(head).origin
    except InvalidBundleError:
        return ""


def follow_rename(
    restored: RestoredState, device: str, authenticator: Authenticator | None
) -> MeshChanges:
    """Move the unsent bundles of former names in `restored` to this device, and return the changes to store."""
    changes, linked = MeshChanges(), restored.linked
    if linked is None:
        return changes
    unsent = {
        (own.lane, own.position): own
        for own in restored.own
        if own.position[0] > linked and origin_of(own.head) not in ("", device)
    }
    if not unsent:
        return changes
    former = {origin_of(own.head) for own in unsent.values()}
    _rewind_streams(restored, changes, [decode_header(own.head) for own in unsent.values()], linked)
    changes.skips = restored.skips = [
        skip
        for skip in restored.skips
        if origin_of(skip.head) not in former or decode_header(skip.head).incarnation <= linked
    ]
    restored.own = [own for own in restored.own if (own.lane, own.position) not in unsent]
    mover = _Mover(restored, changes, device, authenticator)
    for own in without_unfinished([unsent[key] for key in sorted(unsent)]):
        if own.body:
            with suppress(InvalidBundleError):  # the disk has damaged it
                mover.move(decode_header(own.head), own.body)
    changes.own_replaced, changes.own = True, list(restored.own)
    changes.incarnation = restored.incarnation = mover.incarnation + 1
    return changes


def _rewind_streams(
    restored: RestoredState, changes: MeshChanges, unsent: list[Header], linked: int
) -> None:
    """Rewind the former name's streams to their last sent positions, since a clone's original continues from there."""
    for stream in dict.fromkeys(header.stream for header in unsent):
        before = min(header.previous for header in unsent if header.stream == stream)
        # The oldest bundles are missing if they did not fit into the store.
        restored.passed[stream] = changes.passed[stream] = (
            before if before[0] <= linked else (linked, 0)
        )


class _Mover:
    """Republishes the unsent bundles of a device's former name under its new name, in an incarnation of their own."""

    def __init__(
        self,
        restored: RestoredState,
        changes: MeshChanges,
        device: str,
        authenticator: Authenticator | None,
    ) -> None:
        self._restored = restored
        self._changes = changes
        self._device = device
        self._authenticator = authenticator
        incarnations = [at[0] for stream, at in restored.passed.items() if stream[0] == device]
        self.incarnation = max(restored.incarnation, max(incarnations, default=0) + 1)

    def move(self, old: Header, old_body: bytes) -> None:
        """Republish a bundle of the former name, with only those messages that the new name may publish."""
        messages = self._movable(old, decode_body(old, old_body))
        if not messages:
            return
        stream = (self._device, old.lane)
        before = self._restored.passed.get(stream, START)
        is_first = before[0] < self.incarnation
        body, compressed = encode_body(messages)
        header = old._replace(
            origin=self._device,
            incarnation=self.incarnation,
            sequence=1 if is_first else before[1] + 1,
            closes=before if is_first and before > START else None,
            closes_lost=False,
            messages=len(messages),
            body_bytes=len(body),
            compressed=compressed,
            tag_kind=0,
            tag=b"",
        )
        head = with_tag(header, body, self._authenticator)[1]
        self._restored.own.append(OwnBundle(old.lane, header.position, head, body))
        self._restored.passed[stream] = self._changes.passed[stream] = header.position
        is_proof = self._authenticator is not None and len(messages) == 1 and not old.lifetime_ms
        for message in messages:
            if self._is_current(old.origin, message):
                self._take_value(message.topic, Proof(head, body) if is_proof else None)

    def _movable(self, old: Header, messages: list[Message]) -> list[Message]:
        movable = []
        for message in messages:
            levels = message.topic.split("/") if message.topic.startswith("flock/v1/") else []
            if levels[3:] == ["status", old.origin] and self._is_current(old.origin, message):
                del self._restored.retained[message.topic]
                self._changes.retain(message.topic, None)
            elif old.origin not in levels[4:5] and message.topic != CLIENTS_TOPIC:
                movable.append(message)
        if self._authenticator is None or not movable:
            return movable
        result = self._authenticator.authorise(old._replace(origin=self._device), movable)
        return movable if result is None else result.allowed

    def _is_current(self, origin: str, message: Message) -> bool:
        entry = self._restored.retained.get(message.topic) if message.retained else None
        return entry is not None and entry.version == (message.rank, message.clock, origin)

    def _take_value(self, topic: str, proof: Proof | None) -> None:
        """Make this device the origin of a retained value."""
        restored, changes = self._restored, self._changes
        restored.retained[topic] = restored.retained[topic]._replace(origin=self._device)
        changes.retain(topic, restored.retained[topic])
        if topic in restored.retained_expiries:
            changes.retained_expiries[topic] = restored.retained_expiries[topic]
        if restored.proofs.pop(topic, None) is not None and proof is not None:
            restored.proofs[topic] = changes.proofs[topic] = proof
