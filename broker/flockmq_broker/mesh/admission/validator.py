"""Checks received bundles for authenticity, for their origin's permissions, and for replays.

**Authenticity.** The integrity tag (`wire/tags.py`) is checked before a bundle changes any state, except the state of
the neighbour that sent it. Relays must check what they forward, so a forged bundle counts as a bad frame from the
neighbour. If the neighbour may simply know other keys than this device, the bundle is only dropped and counted.

**Revocations.** No bundle of a revoked device is accepted. But the retained values that the fleet has from it stay, and
must reach new boards too. So their proofs still count from a neighbour that has shown its own certificate, if they
are stamped before the revocation. A stolen key can backdate a stamp, but it cannot replace a later value (`is_void`).
A status counts whatever its stamp, since a running device refutes a wrong one.

**Permissions.** The topic contract defines what a device may publish (`Authenticator.authorise`). A message that its
origin may not publish is delivered nowhere and changes nothing. Its bundle is forwarded anyway, because the sequence
must stay complete, and every receiver refuses the same messages.

**Replays.** In a known stream, positions distinguish old bundles from new ones. Otherwise the age of a bundle is
derived from its origin's own stamps (`clocks/origin_clocks.py`), which the tag covers; the remaining lifetime is not
covered. A bundle that is REPLAY_MARGIN_MS past its lifetime fills its position in the sequence and is not delivered. A
best-effort bundle of that age, or of an outdated incarnation, is dropped. A device without stored state treats bundles
created more than REPLAY_MARGIN_MS before it joined as history, not as new messages. It can tell that only for the
incarnations that it heard while it joined, and for earlier ones. Any other origin may have had its clock set forward
before it was first heard, so that a new message looks old. This device's own clock is not involved, so a wrong clock
on either side loses no message.

Without an `Authenticator` nothing is checked here, since stamps could be forged too.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.limits import (
    KEY_CHANGE_MS,
    KEY_CHANGE_QUIET_MS,
    MS,
    REPLAY_MARGIN_MS,
    STREAMS_MAX,
)
from flockmq_broker.mesh.retained_map.quotas import CONTROL, quota_group_of
from flockmq_broker.mesh.retained_map.retained_map import retained_message
from flockmq_broker.mesh.tables.refused_messages import RefusedMessages
from flockmq_broker.mesh.wire.bundle import PRIORITIES, RELIABLE, InvalidBundleError, decode_header
from flockmq_broker.mesh.wire.frame import PROOFS, InvalidFrameError
from flockmq_broker.mesh.wire.tags import covered_bytes

if TYPE_CHECKING:
    from flockmq_broker.mesh.link.peer import Peer
    from flockmq_broker.mesh.retained_map.retained_map import Proof, RetainedEntry
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Header, Message
    from flockmq_broker.mesh.wire.control import Hello
    from flockmq_broker.mesh.wire.tags import TagFault

_RELIABLE_LANES: Final = tuple(lane for lane in range(2 * PRIORITIES) if lane & RELIABLE)
_ANYBODY: Final = ""
"""A dummy origin that owns no topic, used to test whether every device may publish a value."""


class BundleValidator:
    """Checks the bundles that one device receives."""

    def __init__(self, state: MeshState) -> None:
        self._state = state
        self._authenticator = state.authenticator
        self.checks = state.authenticator is not None
        """Whether bundles are authenticated at all. Without an authenticator, callers may skip the checks."""
        self.refused_tags: Counter[str] = Counter()
        """By reason: the number of bundles dropped for their integrity tags, where no neighbour is to blame."""
        self.refused_messages = RefusedMessages()
        self._clocks = state.origin_clocks
        self._joined_ns: int | None = None
        """When this device met its first neighbour, if it started without stored state."""
        self._incarnations_on_joining: dict[str, int] = {}
        """By origin: its latest incarnation that this device heard while it joined."""
        self._other_key_ns: tuple[int, int] | None = None
        """When the latest series of bundles refused for a different fleet key began, and when its last one came."""

    def find_fault(
        self,
        peer: Peer,
        kind: int,
        data: bytes,
        header: Header,
        head: bytes,
        body: bytes,
        now_ns: int,
    ) -> TagFault | None:
        """Check a bundle's tag. If this returns a fault, the bundle was dropped or waits for a certificate.

        Args:
            peer: The neighbour that sent it.
            kind: The kind of its record.
            data: The body of its record.
            header: The bundle's header.
            head: The header's bytes.
            body: The bundle's body; empty if it has expired.
            now_ns: Monotonic time.

        Raises:
            InvalidFrameError: The bundle is forged, and the neighbour should have noticed.
        """
        authenticator, state = self._authenticator, self._state
        if authenticator is None:
            return None
        fault = authenticator.check_tag(header, covered_bytes(header, head), body)
        if fault is None or (fault.is_revoked and kind == PROOFS and peer.exchange.is_direct):
            return None
        if fault.signer:
            state.counters["tags_waiting"] += 1
            state.certificate_requests.park(peer, fault.signer, kind, data, now_ns)
            return fault
        state.counters["tags_refused"] += 1
        if fault.blamed:
            raise InvalidFrameError(f"bundle of {header.origin}: {fault.reason}")
        if fault.is_of_other_key and self._is_key_changing(now_ns):
            return fault
        # Neighbours keep offering what a replaced board has left behind, and nobody can remedy that.
        # A MAC is refused by its origin's name, also for a successor that has just linked with a valid certificate.
        is_successor = peer.exchange.is_direct and not authenticator.is_revoked(header)
        if not fault.is_revoked or (_is_made_by(peer, header) and not is_successor):
            self.refused_tags[fault.reason] += 1
        return fault

    def _is_key_changing(self, now_ns: int) -> bool:
        """Record a bundle with a different fleet key. Return whether a key rotation may still be in progress.

        Reliable bundles are resent with the new key, or else reported as missing.
        """
        first_ns, last_ns = self._other_key_ns or (now_ns, now_ns)
        if now_ns - last_ns > KEY_CHANGE_QUIET_MS * MS:
            first_ns = now_ns
        self._other_key_ns = (first_ns, now_ns)
        return now_ns - first_ns < KEY_CHANGE_MS * MS

    def is_too_late(self, header: Header, message: Message) -> bool:
        """Return whether a signed value is stamped after its origin was revoked, and no device could refute it."""
        authenticator = self._authenticator
        return (
            authenticator is not None
            and authenticator.is_revoked(header)
            and not authenticator.precedes_revocation(header, message.clock)
            and not authenticator.is_refutable(message.topic, message.payload, message.rank)
        )

    def is_own_successor(self, revoked: Message, entry: RetainedEntry) -> bool:
        """Return whether `entry` was written by this device, with a valid key, on a topic that only it may write.

        On any other topic, a third device may have written after the `revoked` message. Both values are checked for
        ownership, since anybody may delete some of a device's topics.
        """
        authenticator, values = self._authenticator, (revoked, entry)
        return (
            authenticator is not None
            and entry.origin == self._state.device
            and not self.has_revoked_proof(revoked.topic)
            and any(
                authenticator.may_publish(entry.origin, revoked.topic, value.payload, value.rank)
                and not authenticator.may_publish(
                    _ANYBODY, revoked.topic, value.payload, value.rank
                )
                for value in values
            )
        )

    def has_revoked_proof(self, topic: str) -> bool:
        """Return whether a topic's retained value was signed by a revoked device."""
        return self._is_revoked(self._state.retained.proof(topic))

    def is_void(self, topic: str, entry: RetainedEntry, proof: Proof | None) -> bool:
        """Return whether a revoked device's retained value must be discarded, because it could override later values.

        That applies to a value with a rank on an unranked topic, to a status that a successor could not refute, and to
        a copy of the authority's credentials that is stamped after the revocation. Models and settings stay, since an
        operator signs their rank. Other values stamped after the revocation stay, since they may exist nowhere else.
        """
        authenticator = self._authenticator
        if authenticator is None or proof is None:
            return False
        if not (entry.rank or quota_group_of(topic) == CONTROL) or not self._is_revoked(proof):
            return False
        if not entry.rank:
            return self.is_too_late(decode_header(proof.head), retained_message(topic, entry))
        return not authenticator.is_ranked(topic) or not (
            authenticator.is_refutable(topic, entry.payload, entry.rank)
            or authenticator.may_publish(_ANYBODY, topic, entry.payload, entry.rank)
        )

    def _is_revoked(self, proof: Proof | None) -> bool:
        if proof is None or self._authenticator is None:
            return False
        try:
            return self._authenticator.is_revoked(decode_header(proof.head))
        except InvalidBundleError:  # the disk has damaged it
            return False

    # Permissions.

    def check_permissions(
        self, peer: Peer, header: Header, messages: list[Message], now_ns: int
    ) -> list[Message]:
        """Return the messages of an authentic bundle that its origin may publish, and count the others.

        The neighbour is blamed only if it is the origin itself and has signed the bundle. A document of a revoked
        operator is dropped without blame, since its origin has published it in good faith.

        Raises:
            InvalidFrameError: A message belongs on a signed lane; the neighbour should have noticed.
        """
        authenticator = self._authenticator
        if authenticator is None or (result := authenticator.authorise(header, messages)) is None:
            return messages
        origin, state = header.origin, self._state
        if result.misplaced:
            state.counters["tags_refused"] += 1
            raise InvalidFrameError(
                f"bundle of {origin}: {result.misplaced!r} must be on a signed lane"
            )
        forbidden = [
            message.topic
            for message in result.refused
            if not authenticator.is_withdrawn(message.topic, message.payload, message.rank)
        ]
        if not forbidden:
            return result.allowed
        topic = forbidden[0]
        self.count_refused(origin, topic, len(forbidden))
        if origin == peer.name and self.requires_signature(header.lane):
            state.report_bad_frame(peer, f"it may not publish on {topic!r}", now_ns)
        return result.allowed

    def permitted(self, header: Header, messages: list[Message]) -> list[Message]:
        """Return the messages that a bundle's origin may publish, without counting the refused ones a second time."""
        authenticator = self._authenticator
        if authenticator is None or (result := authenticator.authorise(header, messages)) is None:
            return messages
        return result.allowed

    def may_publish(self, origin: str, topic: str, payload: bytes, rank: int) -> bool:
        """Return whether a device may publish a value without a bundle; if not, count it unless it was withdrawn."""
        authenticator = self._authenticator
        if authenticator is None or authenticator.may_publish(origin, topic, payload, rank):
            return True
        if not authenticator.is_withdrawn(topic, payload, rank):
            self.count_refused(origin, topic)
        return False

    def is_deleted(self, topic: str, entry: RetainedEntry) -> bool:
        """Return whether a compacted tombstone deletes an entry.

        Compacted tombstones are unsigned, so any neighbour can forge one. Therefore none deletes what an operator has
        signed, nor a value that needs a proof and is so recent that its signed tombstone would still be in the map.
        """
        retained, authenticator = self._state.retained, self._authenticator
        if not retained.is_covered(topic, entry):
            return False
        if authenticator is None:
            return True
        is_protected = entry.clock >= retained.horizon and authenticator.needs_proof(topic)
        return not is_protected and authenticator.may_publish(entry.origin, topic, b"", entry.rank)

    def count_refused(self, origin: str, topic: str, count: int = 1) -> None:
        """Count refused messages of an origin."""
        self._state.counters["messages_refused"] += count
        self.refused_messages.add(origin, topic, count)

    def requires_signature(self, lane: int) -> bool:
        """Return whether bundles on a lane must be signed by their origin."""
        return self._authenticator is not None and self._authenticator.requires_signature(lane)

    # Replays.

    def is_expired(self, header: Header, remaining_ms: int, now_ns: int) -> bool:
        """Return whether a bundle has expired by its origin's stamps, despite its remaining lifetime."""
        if self._authenticator is None or not header.lifetime_ms:
            return False
        age_ms = self._clocks.observe(header.origin, header.incarnation, header.clock, now_ns)
        if self._state.startup.is_joining:
            self._note_incarnation_on_joining(header.origin, now_ns)
        return remaining_ms > 0 and self._is_old(header, age_ms)

    def is_replayed(self, header: Header, now_ns: int) -> bool:
        """Return whether the first best-effort bundle of a stream since this boot is a replay.

        A replayed heartbeat must not make a dead device appear alive.
        """
        if self._authenticator is None:
            return False
        origin, incarnation = header.origin, header.incarnation
        streams = (self._state.streams.reliable.get((origin, lane)) for lane in _RELIABLE_LANES)
        if any(stream and stream.position[0] > incarnation for stream in streams):
            return True
        if self._clocks.incarnation(origin) > incarnation:
            return True
        # A bundle with a lifetime was checked by `is_expired`.
        return not header.lifetime_ms and self._is_old(header, self._clocks.age_ms(header, now_ns))

    def on_hello(self, hello: Hello, now_ns: int) -> None:
        """Note the clock of a neighbour that introduced itself."""
        if self._authenticator is None:
            return
        self._clocks.observe(hello.device, hello.incarnation, hello.clock, now_ns)
        if self._state.startup.is_joining:
            self._note_incarnation_on_joining(hello.device, now_ns)

    def _note_incarnation_on_joining(self, origin: str, now_ns: int) -> None:
        if self._joined_ns is None:
            self._joined_ns = now_ns
        if len(self._incarnations_on_joining) < STREAMS_MAX:
            self._incarnations_on_joining[origin] = self._clocks.incarnation(origin)

    def predates_join(self, header: Header, now_ns: int) -> bool:
        """Return whether a bundle was created so long before this device joined that it counts as history."""
        seen_incarnation = self._incarnations_on_joining.get(header.origin, 0)
        if self._joined_ns is None or header.incarnation > seen_incarnation:
            return False
        since_joining_ms = (now_ns - self._joined_ns) // MS
        return self._clocks.age_ms(header, now_ns) > since_joining_ms + REPLAY_MARGIN_MS

    def _is_old(self, header: Header, age_ms: int) -> bool:
        if age_ms <= header.lifetime_ms + REPLAY_MARGIN_MS:
            return False
        self._state.counters["replayed"] += 1
        return True


def _is_made_by(peer: Peer, header: Header) -> bool:
    """Return whether a neighbour created a bundle itself, and not another device or an earlier one of the same name."""
    since = peer.hello.incarnation if peer.hello is not None else 0
    return header.origin == peer.name and header.incarnation >= since
