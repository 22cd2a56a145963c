"""Decides which reliable bundles stay in the log, and which of them go to the disk.

The log (`log.py`) is in memory. This device's own bundles are always stored too, and those of other devices only if the
relay log is on disk. `lifecycle/restore.py` reads them back.

Other devices may hold a bundle in memory only, and a night empties all memories. So an own bundle stays on disk until
every known device has it, or the log evicts it. Only a neighbour's digests prove what a device has. An origin that is
not linked to all others therefore keeps its whole share of the log. Digests do not show holes, so it also keeps a
stream while a device searches for bundles of it. Each link begins with that search, before the first digest.

Obstacle events may last an hour, but a world needs only the newest of each obstacle, which `newest_events.py` keeps. So
all but the last of them also leave the log once every device has them. Otherwise each start would replay the hour.

A program has no disk, so the device that it links to stores its bundles by the same rule. They are part of the commit
that stores their stream's position, and no frame waits for them.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import chain
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.events import OwnBundle, ProgramBundle, RelayedBundle
from flockmq_broker.mesh.limits import MS, OWN_STORED_BUNDLES, OWN_STORED_BYTES, STREAMS_MAX
from flockmq_broker.mesh.tables.departures import is_unnamed_program
from flockmq_broker.mesh.tables.newest_events import EVENTS_LANE
from flockmq_broker.mesh.wire.bundle import START, URGENT_PRIORITY

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from flockmq_broker.mesh.events import MeshChanges, RestoredState
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.tables.log import EncodedBundle
    from flockmq_broker.mesh.wire.bundle import Position, Stream
    from flockmq_broker.mesh.wire.control import BundleRequest, Hello

_SEARCHED_MS: Final = 3_600_000
"""For how long a search keeps a stream on disk. It is not repeated while answers arrive, and a link of 80 kbit/s
carries a whole log in this time."""
_REVIEW_MS: Final = 60_000
"""The interval at which the stored bundles of programs, and long logs of obstacle events, are reviewed. Bundles are
deleted once all devices have had them at two reviews in a row. That leaves a device time to sync its disk, or its link
time to fail after a power cut."""
LOG_EVENT_BUNDLES: Final = OWN_STORED_BUNDLES
"""Unexpired bundles of one origin's obstacle events that stay in the log although all devices have them."""


@dataclass(slots=True)
class _ProgramStream:
    """A stream of a program that has bundles on this device's disk."""

    last: Position = START
    """The highest stored position."""
    reached: Position = START
    """The position that all devices had reached at the last review."""
    released: Position = START
    """No bundle up to this position is stored."""


class LogWriter:
    """Adds bundles to the log, and those that must survive a restart to the changes of this turn."""

    def __init__(self, state: MeshState, restored: RestoredState) -> None:
        self._state = state
        self._keeps_relayed = restored.keeps_relayed
        """Whether the bundles of other devices are stored on disk too."""
        self._all_devices_alive = False
        """Whether all devices of the fleet are known to be present."""
        self._neighbours: dict[str, None] = dict.fromkeys(restored.heard)
        """The devices that this one has met, which need not have published anything."""
        self._searched_until_ns: dict[Stream, int] = {}
        """By stored stream: until when some device counts as having a hole in it."""
        self._programs: dict[Stream, _ProgramStream] = {}
        """The streams of programs that have stored bundles. A stream leaves at the latest when the log has none."""
        for bundle in restored.programs:
            self._note_stored(bundle)
        self._next_review_ns = self._next_events_review_ns = 0
        self._events_reached: dict[Stream, Position] = {}
        """By long stream of obstacle events: the position that all devices had reached at the last review."""
        self._own_dropped = restored.own_held
        """By lane: the position up to which this device had deleted its bundles from the disk before the start."""
        self._unawaited_own = 0
        """How many of the own bundles in `changes` need no immediate disk sync, since no publisher waits for them."""
        self._has_fetched_skips = False
        """Whether a neighbour has sent back skip records of this device's own streams that are not stored yet."""

    def add(self, stored: EncodedBundle) -> None:
        """Add a reliable bundle to the log. Evicting a stream's old bundles raises its low-water mark."""
        state = self._state
        state.log.add(stored)
        if stored.header.origin == state.device:
            return
        if self._all_devices_alive and state.log.is_over_quota(stored.stream):
            # One device must not fill the log.
            state.log.trim(stored.stream, self._position_of_neighbours(stored.stream))
        if self._keeps_relayed:
            expires = self._expiry_of(stored)
            state.changes.relayed.append(RelayedBundle(stored.head, stored.body, expires))
        origin = state.peers.get(stored.header.origin)
        if origin is not None and origin.hello is not None and origin.hello.is_program:
            bundle = ProgramBundle(
                *stored.stream, *stored.position, stored.head, stored.body, self._expiry_of(stored)
            )
            state.changes.programs.append(bundle)
            self._note_stored(bundle)

    def _expiry_of(self, stored: EncodedBundle) -> int:
        return 0 if stored.expires_ns is None else self._state.clock.read(stored.expires_ns)

    def _note_stored(self, bundle: ProgramBundle) -> None:
        kept = self._programs.get(bundle.stream)
        if kept is None:
            kept = self._programs[bundle.stream] = _ProgramStream()
        kept.last = max(kept.last, bundle.position)
        if bundle.position <= kept.released:
            kept.released = START

    def add_own(self, stored: EncodedBundle, *, may_sync_later: bool) -> None:
        """Add a reliable bundle that this device has just finished to the log, and store it."""
        state = self._state
        state.log.add(stored)
        self._unawaited_own += may_sync_later
        state.changes.own.append(
            OwnBundle(stored.header.lane, stored.position, stored.head, stored.body)
        )

    def on_hello(self, hello: Hello) -> None:
        """Note a neighbour for which own bundles are kept. A program has no session that outlasts its link."""
        if not hello.is_program:
            self._neighbours[hello.device] = None
            if len(self._neighbours) > STREAMS_MAX:
                del self._neighbours[next(iter(self._neighbours))]

    def on_search(self, request: BundleRequest, now_ns: int) -> None:
        """Note the own streams, and the stored ones of programs, in which a device has holes."""
        state = self._state
        for origin, lane, *_ in request.ranges:
            stream = (origin, lane)
            is_own = origin == state.device and stream in state.streams.reliable
            if is_own or stream in self._programs:
                self._searched_until_ns[stream] = now_ns + _SEARCHED_MS * MS

    def release_own(self, stream: Stream, replicated: Position, now_ns: int) -> None:
        """Delete the stored bundles of an own stream that nobody needs. A neighbour has them up to `replicated`.

        The newest ones stay anyway, since a power cut can take the last seconds from the neighbours' disks.
        """
        state = self._state
        upto = min(replicated, state.log.tail_start(stream, OWN_STORED_BYTES, OWN_STORED_BUNDLES))
        if upto > START:
            evicted = state.log.low_water_marks.get(stream, START)
            reached = self._position_of_all(self._known_devices(now_ns), stream, upto, now_ns)
            upto = min(upto, max(evicted, reached))
        if upto > START:
            state.changes.own_held[stream[1]] = upto
            if stream[1] == EVENTS_LANE:
                state.newest_events.store_own(upto, state.clock, state.changes)

    def _release_programs(self, now_ns: int) -> None:
        """Delete the stored bundles of programs that every known device has, or that have left the log."""
        state = self._state
        # A device that has not met its fleet yet knows nobody who could lack them.
        is_alone, devices = state.is_alone(), dict.fromkeys(self._known_devices(now_ns))
        for stream, kept in list(self._programs.items()):
            reached = (
                START if is_alone else self._position_of_all(devices, stream, kept.last, now_ns)
            )
            first = state.log.first_position(stream)
            evicted = kept.last if first is None else (first[0], first[1] - 1)
            upto, kept.reached = max(evicted, min(reached, kept.reached)), reached
            if upto > kept.released:
                state.changes.programs_released[stream] = kept.released = upto
            if upto >= kept.last:
                del self._programs[stream]
                self._searched_until_ns.pop(stream, None)

    def _release_events(self, now_ns: int) -> None:
        """Shorten the long logs of obstacle events by the bundles that nobody needs any more.

        A stream stays whole if the disk would keep its bundles, since skips replace only logged ones there.
        """
        state, before, self._events_reached = self._state, self._events_reached, {}
        for stream in state.log.streams_above(EVENTS_LANE, LOG_EVENT_BUNDLES):
            if state.is_alone() or (self._keeps_relayed and stream[0] != state.device):
                continue
            reached = self._position_of_neighbours(stream) if self._all_devices_alive else START
            if stream[0] == state.device:
                reached = self._position_of_all(
                    self._known_devices(now_ns), stream, reached, now_ns
                )
            state.log.shorten(stream, min(reached, before.get(stream, START)), LOG_EVENT_BUNDLES)
            self._events_reached[stream] = reached

    def _position_of_all(
        self, devices: Iterable[str], stream: Stream, upto: Position, now_ns: int
    ) -> Position:
        """Return the position that all devices but its origin have reached in a stream, or `upto` if that is lower."""
        if now_ns < self._searched_until_ns.get(stream, 0):
            return START
        for device in devices:
            if device != stream[0]:
                if (peer := self._state.peers.get(device)) is None:
                    return START
                upto = min(upto, peer.progress.entries.get(stream, (START, START))[0])
        return upto

    def _known_devices(self, now_ns: int) -> Iterator[str]:
        """Yield the other devices for which bundles are kept, some of them more than once."""
        state, streams = self._state, self._state.streams
        origins = (origin for origin, _ in chain(streams.reliable, streams.best_effort))
        for device in chain(self._neighbours, origins):
            if device in state.peers or (
                device != state.device and not self._has_left(device, now_ns)
            ):
                yield device

    def _has_left(self, name: str, now_ns: int) -> bool:
        """Return whether an origin will not return: it is a program, or a device that the fleet no longer lists."""
        state = self._state
        return is_unnamed_program(name) or (
            self._all_devices_alive
            and state.departures.is_long_silent(name, state.clock.read(now_ns))
        )

    def store_fetched(self, stored: EncodedBundle) -> None:
        """Store an urgent bundle or skip record of this device that its disk had lost and a neighbour has sent back.

        Worlds rebuild their obstacles from these bundles, and other devices hold them only in memory. An expired one is
        stored too, since a log offers its history only back to the first gap.
        """
        state = self._state
        lane, position = stored.header.lane, stored.position
        is_own_urgent = stored.header.origin == state.device and lane >> 1 == URGENT_PRIORITY
        if not is_own_urgent or position <= self._own_dropped.get(lane, START):
            return
        if stored.skip is not None:
            self._has_fetched_skips = True
            return
        self._unawaited_own += 1
        state.changes.own.append(OwnBundle(lane, position, stored.head, stored.body))
        if stored.body and stored.expires_ns is not None:  # its stamp is by the lost disk's clock
            state.changes.own_expiries[lane, *position] = state.clock.read(stored.expires_ns)

    def store_skips(self) -> None:
        """Store the skip records, which replace runs of obsolete bundles, of all streams that are kept on disk."""
        state = self._state
        self._has_fetched_skips = False
        state.changes.skips = [
            skip
            for stream, skip in state.log.take_skips()
            if self._keeps_relayed or stream[0] == state.device or stream in self._programs
        ]

    def on_timer(self, now_ns: int) -> None:
        """Store the skip records if they have changed, and review the log and the stored bundles if that is due."""
        if self._state.log.has_skips_to_store or self._has_fetched_skips:
            self.store_skips()
        if self._programs and now_ns >= self._next_review_ns:
            self._next_review_ns = now_ns + _REVIEW_MS * MS
            self._release_programs(now_ns)
        if now_ns >= self._next_events_review_ns:
            self._next_events_review_ns = now_ns + _REVIEW_MS * MS
            self._release_events(now_ns)

    def end_commit(self, changes: MeshChanges) -> bool:
        """Start counting for the next commit. Return whether no publisher waits for an own bundle in `changes`."""
        unawaited, self._unawaited_own = self._unawaited_own, 0
        return unawaited == len(changes.own)

    def set_all_devices_alive(self, *, are_alive: bool) -> None:
        """Set whether every device of the fleet is alive. Only then does the log's quota for each stream apply."""
        self._all_devices_alive = are_alive

    def _position_of_neighbours(self, stream: Stream) -> Position:
        """Return the position that this device and all its neighbours have reached in a stream.

        It is START while a former neighbour is remembered, since its link may return.
        """
        state = self._state
        reliable = state.streams.reliable.get(stream)
        if reliable is None or len(state.former_peers):
            return START
        upto = reliable.position
        for peer in state.peers.values():
            if peer.name != stream[0]:
                upto = min(upto, peer.progress.entries.get(stream, (START, START))[0])
        return upto
