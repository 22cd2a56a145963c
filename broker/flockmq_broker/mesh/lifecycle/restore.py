"""Restores the mesh from its stored state after a boot.

Restored messages are history: they feed the world, but are not delivered as new messages. Stream positions and the
retained map are restored at once. The device's own bundles and those of its programs return to the log, for neighbours
that lack them. If the relay log is on disk, so do the bundles of other devices. The low-water marks show how much of
each stream is complete.

- A stored bundle that does not decode is counted and skipped.
- A step of the clock since the state was stored does not count as time that has passed (`clock_steps.py`).
- Own bundles whose tags are missing or use an old key get new tags, except those of a former name (`rename.py`).
- Pieces of an own message that was not complete when the device was killed are dropped.
- The disk is trusted, except for data that other devices would refuse. Values stored before the fleet had identities
  may violate their origin's permissions, and the maps would never agree on them.
"""

from __future__ import annotations

import heapq
from typing import TYPE_CHECKING

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from flockmq_broker.mesh.delivery import previews
from flockmq_broker.mesh.delivery.jumps import start_stream
from flockmq_broker.mesh.delivery.large_messages import without_unfinished
from flockmq_broker.mesh.events import OwnBundle
from flockmq_broker.mesh.lifecycle.rename import origin_of
from flockmq_broker.mesh.limits import CLOCK_BACK_MS, MS, REPLAY_MESSAGES_MAX
from flockmq_broker.mesh.retained.clock_steps import follow_step
from flockmq_broker.mesh.retained.lifetimes import published_ns_of
from flockmq_broker.mesh.retained.power_cut import has_true_dates
from flockmq_broker.mesh.retained.recording import note_values
from flockmq_broker.mesh.retained_map.retained_map import retained_message
from flockmq_broker.mesh.tables.log import EncodedBundle
from flockmq_broker.mesh.tables.newest_events import EVENTS_LANE
from flockmq_broker.mesh.wire.bundle import (
    InvalidBundleError,
    decode_body,
    decode_header,
    encode_body,
)
from flockmq_broker.mesh.wire.frame import RESENT
from flockmq_broker.mesh.wire.pieces import is_hidden
from flockmq_broker.mesh.wire.skip import Skip, check_skip
from flockmq_broker.mesh.wire.tags import covered_bytes, with_tag

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq_broker.mesh.admission.validator import BundleValidator
    from flockmq_broker.mesh.delivery.delivery import BundleDelivery
    from flockmq_broker.mesh.events import (
        MeshChanges,
        ProgramBundle,
        RelayedBundle,
        RestoredState,
        StoredEvents,
    )
    from flockmq_broker.mesh.retained.expiry import RetainedExpiry
    from flockmq_broker.mesh.retained.power_cut import TrueDates
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Header, Message, Stream


def restore(
    state: MeshState,
    validator: BundleValidator,
    expiry: RetainedExpiry,
    true_dates: TrueDates,
    restored: RestoredState,
    changes: MeshChanges,
    now_ns: int,
) -> None:
    """Fill a new mesh with the stored state, and resume its clock. `changes` begin its first commit."""
    step_ms = state.clock.resume(now_ns, restored.restart)
    state.write_order.resume(restored, now_ns)
    behind_ms = state.clock.ahead_ms(restored.clock_bound, now_ns)
    if behind_ms > CLOCK_BACK_MS and has_true_dates(restored):
        step_ms = -behind_ms  # the clock has booted before a time that has passed
    for stream, position in restored.passed.items():
        start_stream(state, stream, position)
    state.changes = changes
    if not restored.is_stored:
        changes.incarnation = restored.incarnation
    expiry.purge_tombstones(now_ns)
    for topic, entry in restored.retained.items():
        if state.authenticator is not None and not state.authenticator.may_publish(
            entry.origin, topic, entry.payload, entry.rank
        ):
            # The validator is not asked, since it would report the origin for a message that nobody has just sent.
            state.counters["stored_values_dropped"] += 1
            state.changes.retain(topic, None)
            continue
        proof = restored.proofs.get(topic)
        # An earlier release may have stored a value that is deleted or void.
        is_gone = validator.is_deleted(topic, entry) or validator.is_void(topic, entry, proof)
        if is_gone or not state.retained.merge(topic, entry):
            state.changes.retain(topic, None)
        elif entry.payload:
            message = retained_message(topic, entry)
            expires = restored.retained_expiries.get(topic)
            left_ms = None if expires is None else state.clock.ahead_ms(expires, now_ns) + step_ms
            published_ns = published_ns_of(state, message, now_ns, left_ms)
            state.retained.schedule_expiry(topic, published_ns)
            state.deliver(entry.origin, 0, [message], rebuild=True, published_ns=published_ns)
        if proof is not None:
            state.retained.prove(topic, entry.version, proof)
    if restored.clock_run is None or restored.clock_run.since != state.clock.since:
        state.write_times.seal(changes)  # the lag of this boot says nothing about earlier writes
    # A bundle whose stamp was corrected is stored twice, and the later copy is the valid one.
    stored = list({(own.lane, own.position): own for own in restored.own}.values())
    complete = without_unfinished(stored)
    if len(complete) < len(stored):
        state.changes.own_replaced, state.changes.own = True, complete
    names = {origin_of(own.head) for own in complete} if restored.skips else set()
    names.update(bundle.origin for bundle in restored.programs)
    streams = {
        _restore_skip(state, skip, names, keeps_relayed=restored.keeps_relayed)
        for skip in restored.skips
    }
    for position, events in sorted(restored.newest_events.items()):
        state.newest_events.note_stored(position, len(events.topics))
        _restore_events(state, validator, events, step_ms, now_ns)
    for bundle in _in_log_order(complete, restored):
        if isinstance(bundle, OwnBundle):
            expires = restored.own_expiries.get((bundle.lane, *bundle.position))
            streams.add(_restore_own(state, validator, bundle, expires, step_ms, now_ns))
        else:
            streams.add(_restore_relayed(state, validator, bundle, step_ms, now_ns))
    for stream in sorted(stream for stream in streams if stream is not None):
        state.log.lower_low_water_mark(stream)
        state.vector.mark_lowered(stream)
    if has_true_dates(restored):
        true_dates.date_events(step_ms)
    if step_ms:
        follow_step(state, step_ms, now_ns)
    previews.show_restored(state, now_ns)


def _in_log_order(
    own: list[OwnBundle], restored: RestoredState
) -> Iterator[OwnBundle | ProgramBundle | RelayedBundle]:
    """Yield each stored bundle once. The own ones and those of programs are merged by age, the order of eviction."""
    if restored.programs:
        relayed = {bundle.head for bundle in restored.relayed}
        programs = [bundle for bundle in restored.programs if bundle.head not in relayed]
        sources: list[Sequence[OwnBundle | ProgramBundle]] = [own, programs]
        yield from heapq.merge(*sources, key=_stamp_of)
    else:
        yield from own
    yield from restored.relayed


def _stamp_of(bundle: OwnBundle | ProgramBundle) -> int:
    try:
        return decode_header(bundle.head).clock
    except InvalidBundleError:
        return 0  # it is counted when it is restored


def _restore_skip(
    state: MeshState, skip: Skip, stored_origins: set[str], *, keeps_relayed: bool
) -> Stream | None:
    """Put a stored skip record, which replaces obsolete bundles, into the log. Return its stream; None if unusable."""
    try:
        header = check_skip(skip)
    except InvalidBundleError:
        state.counters["store_damaged"] += 1
        return None
    stream, authenticator = state.streams.reliable.get(header.stream), state.authenticator
    if stream is None or header.position > stream.position:
        return None
    if header.origin != state.device:
        has_bundles = keeps_relayed or header.origin in stored_origins
        if not has_bundles or _is_tag_refused(state, header, skip.head, b""):
            return None
    elif authenticator is not None and not authenticator.is_current(header):
        skip = skip._replace(head=with_tag(header, b"", authenticator)[1])
    state.log.add_skip(header.stream, header.position, skip)
    return header.stream


def _is_tag_refused(state: MeshState, header: Header, head: bytes, body: bytes) -> bool:
    """Return whether a bundle was tagged before the fleet used its current tags, so that no neighbour accepts it."""
    if state.authenticator is None:
        return False
    fault = state.authenticator.check_tag(header, covered_bytes(header, head), body)
    if fault is None or not fault.blamed:
        return False
    state.counters["tags_refused"] += 1
    return True


def _add_to_log(
    state: MeshState,
    validator: BundleValidator,
    stored: EncodedBundle,
    messages: list[Message],
    now_ns: int,
) -> None:
    """Log a stored bundle. An obsolete one is marked at once, so that it displaces nothing while the log is filled."""
    if not stored.remaining_ms(now_ns):
        stored.body = b""
    state.log.add(stored)
    if stored.body and messages:
        note_values(state, stored.header, messages)
        if stored.header.lane == EVENTS_LANE:
            state.newest_events.add(stored, validator.permitted(stored.header, messages))


def _restore_relayed(
    state: MeshState,
    validator: BundleValidator,
    relayed: RelayedBundle | ProgramBundle,
    step_ms: int,
    now_ns: int,
) -> Stream | None:
    """Put a stored bundle of another origin back into the log. Return its stream, or None if it is unusable."""
    try:
        header = decode_header(relayed.head)
        messages = decode_body(header, relayed.body) if relayed.body else []
    except InvalidBundleError:
        state.counters["store_damaged"] += 1
        return None
    if _is_tag_refused(state, header, relayed.head, relayed.body):
        return None
    expires_ns = now_ns if not relayed.body else None
    if relayed.expires and relayed.body:
        left_ms = state.clock.ahead_ms(relayed.expires, now_ns) + step_ms
        expires_ns = now_ns + min(left_ms, header.lifetime_ms) * MS
    stored = EncodedBundle(header, relayed.head, relayed.body, expires_ns, RESENT)
    stream = state.streams.reliable.get(header.stream)
    if stream is None or stream.knows(header.position) or header.position > stream.position:
        return None  # the bundle was waiting behind a gap, and is fetched again when the gap is repaired
    stream.accept(stored)
    _add_to_log(state, validator, stored, messages, now_ns)
    return header.stream


def _restore_own(
    state: MeshState,
    validator: BundleValidator,
    own: OwnBundle,
    expires: int | None,
    step_ms: int,
    now_ns: int,
) -> Stream | None:
    """Put a stored bundle of this device back into the log. Return its stream, or None if it is unusable."""
    if (
        decoded := _decode_own(state, validator, own.head, own.body, expires, step_ms, now_ns)
    ) is None:
        return None
    stored, messages = decoded
    if stored.stream not in state.streams.reliable:
        start_stream(state, stored.stream, stored.position)
    _add_to_log(state, validator, stored, messages, now_ns)
    state.streams.reliable[stored.stream].accept(stored)
    return stored.stream


def _restore_events(
    state: MeshState, validator: BundleValidator, events: StoredEvents, step_ms: int, now_ns: int
) -> None:
    """Put a stored bundle of this device back into the table of newest obstacle events, but not into the log."""
    decoded = _decode_own(
        state, validator, events.head, events.body, events.expires, step_ms, now_ns
    )
    if decoded is not None:
        (stored, messages), topics = decoded, set(events.topics)
        newest = [
            message
            for message in validator.permitted(stored.header, messages)
            if message.topic in topics
        ]
        state.newest_events.add(stored, newest)


def _decode_own(
    state: MeshState,
    validator: BundleValidator,
    head: bytes,
    stored_body: bytes,
    expires: int | None,
    step_ms: int,
    now_ns: int,
) -> tuple[EncodedBundle, list[Message]] | None:
    """Return an own bundle with a current tag, and its messages; None if the bundle is of no use.

    Without a stored time at which it `expires`, its lifetime counts from its stamp.
    """
    try:
        header = decode_header(head)
        # The body may be empty if the bundle has expired.
        messages = decode_body(header, stored_body) if stored_body else []
    except InvalidBundleError:
        state.counters["store_damaged"] += 1
        return None
    body, authenticator = stored_body, state.authenticator
    if header.origin != state.device:
        if _is_tag_refused(state, header, head, body):
            return None
    elif authenticator is not None and not authenticator.is_current(header):
        if body and not header.tag_kind:
            header, body = _without_forbidden(validator, header, body)
        header, head = with_tag(header, body or stored_body, authenticator)
    expires_ns = None if body else now_ns
    if header.lifetime_ms and body:
        if expires is None:
            expires = header.clock + (header.lifetime_ms << LOGICAL_BITS)
        left_ms = state.clock.ahead_ms(expires, now_ns) + step_ms
        expires_ns = now_ns + min(left_ms, header.lifetime_ms) * MS
    return EncodedBundle(header, head, body, expires_ns, 0), messages


def _without_forbidden(
    validator: BundleValidator, header: Header, body: bytes
) -> tuple[Header, bytes]:
    """Remove what this device may not sign from a bundle that predates its identity. An emptied bundle expires."""
    messages = validator.permitted(header, decode_body(header, body))
    if len(messages) == header.messages:
        return header, body
    if not messages:
        return header._replace(lifetime_ms=1), b""
    body, compressed = encode_body(messages)
    header = header._replace(messages=len(messages), body_bytes=len(body), compressed=compressed)
    return header, body


class HistoryLoader:
    """Delivers the messages in the restored log to this device's programs, as history.

    Decoded, the bundles would take ten times the memory. So only a few are decoded and delivered in each turn, while
    the device is already running. Each bundle was decoded once before it entered the log, so decoding cannot fail here.

    Args:
        state: The mesh's state, with its log restored.
        delivery: Delivers the messages.
        validator: Checks the permissions of the origins.
    """

    def __init__(
        self, state: MeshState, delivery: BundleDelivery, validator: BundleValidator
    ) -> None:
        self._delivery = delivery
        self._validator = validator
        self._bundles = state.log.all()
        self.pending = len(state.log) > 0
        """Whether messages remain, for this turn or a later one."""

    def deliver_some(self, now_ns: int) -> None:
        """Deliver the next unexpired bundles, until the turn's limit of REPLAY_MESSAGES_MAX is reached."""
        left = REPLAY_MESSAGES_MAX
        while left > 0:
            stored = next(self._bundles, None)
            if stored is None:
                self.pending = False
                return
            if stored.body and stored.remaining_ms(now_ns):
                messages = decode_body(stored.header, stored.body)
                if is_hidden(messages[0]):
                    continue  # retained values are stored whole; other large messages are not restored
                left -= len(messages)
                stored.messages = self._validator.permitted(stored.header, messages)
                self._delivery.deliver_bundle(stored, now_ns, rebuild=True)
