"""Builds this device's own bundles: one open bundle per lane, finished at the end of each turn.

Bundles are numbered per lane within an incarnation, and finished early if they grow too large. The first bundle of a
stream in an incarnation names the stream's previous position, so that receivers can close the old incarnation.

Latest values that no link needs are collected in the same way, but get no number, header or tag.

The pieces of a large message are finished over several turns, so that other lanes need not wait for all of them. Later
messages of the same lane wait behind the large message. If a new incarnation begins meanwhile, the message restarts
from its first piece, since receivers only join pieces of the same incarnation.

The incarnation must be stored before the first bundle is sent. If a neighbour knows a higher incarnation, this device
has lost its disk. `restart_above` then renumbers the bundles that no neighbour has (`mesh/lifecycle/incarnations.py`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS, is_will
from flockmq_broker.mesh.limits import (
    BEST_EFFORT_PIECES_MS,
    BUNDLE_BYTES_MAX,
    BUNDLE_MESSAGES_MAX,
    BUNDLE_OPEN_MS,
    LIFETIME_MS_MAX,
    MS,
    PIECE_AGE_MS,
    PIECES_PAUSE_MS,
    PIECES_TURN_MAX,
    TIMELY_MESSAGE_BYTES_MAX,
)
from flockmq_broker.mesh.tables.counting import CLIENTS_TOPIC, counted_stamp, uncounted_stamp
from flockmq_broker.mesh.tables.log import EncodedBundle
from flockmq_broker.mesh.tables.sampler import Sampler
from flockmq_broker.mesh.wire.bundle import (
    FLAG_RETAINED,
    QOS_SHIFT,
    RELIABLE,
    START,
    TELEMETRY_PRIORITY,
    Header,
    Message,
    Position,
    encode_body,
    encode_header,
    lane_of,
)
from flockmq_broker.mesh.wire.fanout import FULL_FANOUT, LIMITED_FANOUT, UPDATE, marked_stamp
from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.mesh.wire.pieces import (
    PIECES_TOPIC,
    cut_piece,
    is_large,
    pieces_of,
    placeholder,
    read_piece,
    start_digest,
)
from flockmq_broker.mesh.wire.tags import with_tag
from flockmq_broker.mesh.wire.traffic_classes import is_timely_lifetime
from flockmq_broker.mesh.wire.values import LatestValues

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.clocks.clock import HybridClock
    from flockmq_broker.mesh.tables.streams import ReliableStream
    from flockmq_broker.mesh.wire.bundle import Stream
    from flockmq_broker.mesh.wire.tags import Authenticator

_TELEMETRY_LANE: Final = TELEMETRY_PRIORITY << 1


class FinishedBundle(NamedTuple):
    """A numbered and encoded bundle of this device, ready to be sent."""

    stored: EncodedBundle
    messages: list[Message]
    """The messages to deliver to local subscribers."""
    following: int = 0
    """How many pieces of the same large message follow."""
    may_sync_later: bool = False
    """Whether nobody waits for an acknowledgement of its messages."""
    values: LatestValues | None = None
    """The new latest values among its messages, which datagrams may carry too."""


class Unbundled(NamedTuple):
    """Own latest values that no link needs, and that so have no number, header or tag."""

    lane: int
    values: LatestValues
    messages: list[Message]
    """The messages to deliver to local subscribers."""
    is_for_all: bool
    """Whether every device is to get them, and not only those that read them."""


class _OpenBundle:
    """A bundle that is still collecting the messages that this device publishes on one lane."""

    __slots__ = (
        "age_ms",
        "clock",
        "delivered",
        "is_counted",
        "lifetime_ms",
        "mark",
        "may_sync_later",
        "messages",
        "opened_ns",
        "size",
        "turn",
    )

    def __init__(self) -> None:
        self.messages: list[Message] = []
        self.size = 0
        self.lifetime_ms = 0
        self.opened_ns = 0
        """When the lifetime of the oldest message began; 0 if it begins when the bundle is finished."""
        self.age_ms = 0
        """How much of the lifetime counts as elapsed when the bundle is finished."""
        self.clock = 0
        """The bundle's creation stamp, if its message has an earlier stamp."""
        self.delivered = self.messages
        """The messages to deliver to local subscribers."""
        self.is_counted = True
        """Whether the bundle's messages are included in the counts of missing messages; see `tables/counting.py`."""
        self.mark = FULL_FANOUT
        """The forwarding mode: FULL_FANOUT, or LIMITED_FANOUT or UPDATE for a bundle that takes fewer links
        (`wire/fanout.py`)."""
        self.may_sync_later = False
        self.turn = 0
        """The turn in which the bundle was published, if it waits behind a large message."""


class _LargeMessage:
    """A large message that is being published in pieces, over several turns."""

    __slots__ = ("clock", "digest", "lifetime_ms", "message", "next_piece", "size", "turn")

    def __init__(self, message: Message, lifetime_ms: int, clock: int) -> None:
        self.message = message
        self.lifetime_ms = lifetime_ms
        self.clock = clock
        """The newest stamp of this device when the message was published."""
        self.digest = start_digest(message.properties)
        """Running digest of the pieces so far, if neighbours need it as a proof. Hashing the whole message at once
        would take 3 ms (measured)."""
        self.next_piece = 0
        """The index of the next piece."""
        self.size = len(message.payload)
        self.turn = 0
        """The turn in which the message was published, while it is unfinished."""


def _may_join(bundle: _OpenBundle, lane: int, lifetime_ms: int, published_ns: int) -> bool:
    """Return whether an expiring message may join an open bundle: it must be of its traffic class and about as old."""
    return (
        is_timely_lifetime(lane, lifetime_ms) is is_timely_lifetime(lane, bundle.lifetime_ms)
        and 0 <= published_ns - bundle.opened_ns <= BUNDLE_OPEN_MS * MS
    )


class BundleBuilder:
    """Numbers and finishes the bundles of one device."""

    __slots__ = (
        "_authenticator",
        "_clock",
        "_next",
        "_pauses",
        "device",
        "full",
        "incarnation",
        "lost",
        "open",
        "piece_due_ns",
        "sampler",
        "sheddable",
    )

    def __init__(
        self,
        device: str,
        incarnation: int,
        clock: HybridClock,
        authenticator: Authenticator | None = None,
    ) -> None:
        self.device = device
        self._clock = clock
        self._authenticator = authenticator
        self.incarnation = incarnation
        self.lost = False
        """Whether there were earlier incarnations whose last positions are unknown."""
        self.open: dict[int, _OpenBundle] = {}
        """The open bundle of each lane."""
        self.full: list[tuple[int, _OpenBundle | _LargeMessage]] = []
        """Full bundles and large messages, the oldest first. They are finished before the open bundles."""
        self._next: dict[int, int] = {}
        self.piece_due_ns = 0
        """When further pieces of large messages may be finished."""
        self._pauses = True
        """Whether to pause between the pieces of large messages. False while the device shuts down."""
        self.sampler = Sampler()
        self.sheddable: set[int] = set()
        """The clocks of this turn's updates that a later one may replace, because the device lags."""

    @property
    def unfinished_turn(self) -> int:
        """The first turn with a message that is not completely bundled yet; 0 if there is none."""
        return self.full[0][1].turn if self.full else 0

    @property
    def unfinished_bytes(self) -> int:
        """The size of all messages that are not complete yet."""
        return sum([bundle.size for _, bundle in self.full])

    def last_position(self, lane: int) -> Position:
        """Return the position of a lane's last bundle in this incarnation."""
        return (self.incarnation, self._next.get(lane, 1) - 1)

    def add(
        self,
        lane: int,
        message: Message,
        size: int,
        published_ns: int = 0,
        *,
        mark: int = FULL_FANOUT,
        may_sync_later: bool = False,
    ) -> None:
        """Add a message of about `size` bytes to its lane's open bundle. `published_ns` is when its lifetime began.

        Messages that expire never share a bundle with messages that do not, nor do counted messages with uncounted
        ones. A retained value that needs a proof gets a bundle of its own, because the bundle is sent along with the
        value from then on. So does a value stamped ahead of the clock, because its stamp becomes the bundle's stamp.
        An update joins a flooded bundle, since the flood would take it along anyway.
        """
        if size > BUNDLE_BYTES_MAX and is_large(message.payload):
            self._add_large(lane_of(lane >> 1, reliable=True), message)
            return
        bundle = self.open.get(lane)
        lifetime_ms = message.lifetime_ms
        # After the clock was set back, a notice's stamp may look like a will's. Under a marked header it would be one.
        is_counted = message.topic != CLIENTS_TOPIC or not lane & RELIABLE or is_will(message.clock)
        alone = message.flags & FLAG_RETAINED != 0 and (
            message.clock > self._clock.last
            or (self._authenticator is not None and self._authenticator.requires_signature(lane))
        )
        if size > TIMELY_MESSAGE_BYTES_MAX and lifetime_ms and not lane & RELIABLE:
            alone = True  # a picture must not share the class of a reading
        if (
            bundle is None
            or alone
            or bundle.size + size > BUNDLE_BYTES_MAX
            or len(bundle.messages) >= BUNDLE_MESSAGES_MAX
            or (lifetime_ms > 0) is not (bundle.lifetime_ms > 0)
            or (mark != bundle.mark and LIMITED_FANOUT in (mark, bundle.mark))
            or is_counted is not bundle.is_counted
            or (
                (bundle.opened_ns or published_ns)
                and not _may_join(bundle, lane, lifetime_ms, published_ns)
            )
        ):
            if bundle is not None:
                self.full.append((lane, bundle))
            bundle = self.open[lane] = _OpenBundle()
            bundle.is_counted, bundle.mark = is_counted, mark
            bundle.opened_ns, bundle.may_sync_later = published_ns, may_sync_later
        else:
            if not may_sync_later:
                bundle.may_sync_later = False
            if mark != bundle.mark:
                bundle.mark = FULL_FANOUT
        bundle.messages.append(message)
        bundle.size += size
        if lifetime_ms > bundle.lifetime_ms:  # noqa: PLR1730 - `max` costs each message 0.25 us more
            bundle.lifetime_ms = lifetime_ms
        if alone:
            self.full.append((lane, self.open.pop(lane)))

    def allow_shedding(self, clock: int) -> None:
        """Let a later update of this turn replace the one with this clock."""
        self.sheddable.add(clock)

    def drop_superseded_updates(self) -> None:
        """Drop each `sheddable` message if a later update on its topic is about to be sent too."""
        sheddable, self.sheddable = self.sheddable, set()
        updated: set[str] = set()
        for _, bundle in reversed([*self.full, *self.open.items()]):
            if isinstance(bundle, _OpenBundle) and bundle.mark == UPDATE:
                kept: list[Message] = []
                for message in reversed(bundle.messages):
                    if message.topic not in updated or message.clock not in sheddable:
                        kept.append(message)
                    updated.add(message.topic)
                bundle.messages[:] = reversed(kept)
        self.full = [
            (lane, bundle)
            for lane, bundle in self.full
            if isinstance(bundle, _LargeMessage) or bundle.messages
        ]

    def repeat_samples(self, now_ns: int) -> None:
        """Resend the last message of each downsampled topic that is due, in a bundle that keeps its age."""
        for sample in self.sampler.take_due(now_ns):
            if (before := self.open.pop(sample.lane, None)) is not None:
                self.full.append((sample.lane, before))
            bundle = _OpenBundle()
            bundle.messages.append(sample.message)
            bundle.delivered = []
            bundle.lifetime_ms, bundle.opened_ns = sample.message.lifetime_ms, sample.published_ns
            self.full.append((sample.lane, bundle))

    def add_will(self, lane: int, will: Message, published: Message) -> None:
        """Add a will in a bundle of its own, stamped like `published`, since the will's stamp may be far older."""
        self._add_alone(lane, will, published.clock).delivered = [published]

    def add_backdated(self, lane: int, message: Message, *, may_sync_later: bool) -> None:
        """Add a small value with a stamp from the past, in a bundle of its own that has the present stamp."""
        self._add_alone(lane, message, self._clock.last).may_sync_later = may_sync_later

    def _add_alone(self, lane: int, message: Message, clock: int) -> _OpenBundle:
        if (before := self.open.pop(lane, None)) is not None:
            self.full.append((lane, before))
        bundle = _OpenBundle()
        bundle.messages.append(message)
        bundle.lifetime_ms, bundle.clock = message.lifetime_ms, clock
        self.full.append((lane, bundle))
        return bundle

    def _add_large(self, lane: int, message: Message) -> None:
        """Queue a large message to be sent in pieces. If it is retained, a placeholder without payload follows them."""
        lifetime_ms = message.lifetime_ms
        if not lifetime_ms:
            is_best_effort = not message.qos and not message.retained
            lifetime_ms = BEST_EFFORT_PIECES_MS if is_best_effort else LIFETIME_MS_MAX
        if (before := self.open.pop(lane, None)) is not None:
            self.full.append((lane, before))
        self.full.append((lane, _LargeMessage(message, lifetime_ms, self._clock.last)))

    def add_hidden(
        self, lane: int, topic: str, payload: bytes, lifetime_ms: int, clock: int
    ) -> None:
        """Add a mesh-internal message, which all devices forward and none delivers. `clock` is a current stamp."""
        if (before := self.open.pop(lane, None)) is not None:
            self.full.append((lane, before))
        self.full.append((lane, self._internal_bundle(topic, payload, lifetime_ms, clock)))

    def _internal_bundle(
        self, topic: str, payload: bytes, lifetime_ms: int, clock: int
    ) -> _OpenBundle:
        """Return a bundle that devices relay but never deliver: its message is backdated so that it has expired."""
        # Never backdate to before the boot: if the clock was behind, only stamps since the boot are corrected
        # (`retained/restamp.py`).
        earliest = max(min(self._clock.since, clock), 1)
        clock = counted_stamp(max(clock - (PIECE_AGE_MS << LOGICAL_BITS), earliest))
        bundle = _OpenBundle()
        bundle.is_counted = False
        bundle.messages.append(Message(clock, 1 << QOS_SHIFT, 1, 0, topic, payload))
        bundle.lifetime_ms = min(lifetime_ms + PIECE_AGE_MS, LIFETIME_MS_MAX)
        bundle.age_ms = PIECE_AGE_MS
        bundle.delivered = []
        return bundle

    def finish(
        self,
        streams: dict[Stream, ReliableStream],
        now_ns: int,
        turn: int,
        needs_bundle: Callable[[list[Message]], bool],
        team_carries: Callable[[int, list[Message], int], bool],
    ) -> list[FinishedBundle | Unbundled]:
        """Finish all open bundles, but only a few pieces of large messages.

        The first bundle of a reliable stream names the stream's last position, which is looked up in `streams`. `turn`
        is the number of this turn, for `unfinished_turn`. Values between two samples get no bundle unless
        `needs_bundle` says so, and other latest values get none if `team_carries` them.
        """
        telemetry = self.open.get(_TELEMETRY_LANE)
        if telemetry is not None and telemetry.mark == FULL_FANOUT and self.sampler.skipped:
            # Samples join a heartbeat's frame. Track reports do not: their many readers would get each one twice.
            self.sampler.hurry_along(_TELEMETRY_LANE, now_ns)
            self.repeat_samples(now_ns)
        bundles = self.full
        bundles += self.open.items()
        self.full, self.open = [], {}
        finished: list[FinishedBundle | Unbundled] = []
        blocked_lanes: set[int] = set()  # lanes in which a large message is not complete
        pieces_left = PIECES_TURN_MAX if now_ns >= self.piece_due_ns or not self._pauses else 0
        for lane, bundle in bundles:
            if lane in blocked_lanes:
                self.full.append((lane, bundle))
            elif isinstance(bundle, _LargeMessage):
                pieces = self._finish_pieces(lane, bundle, pieces_left, streams, now_ns)
                finished += pieces
                if pieces:
                    pieces_left -= len(pieces)
                    self.piece_due_ns = now_ns + PIECES_PAUSE_MS * MS
                if not pieces or pieces[-1].following:
                    self.full.append((lane, bundle))
                    blocked_lanes.add(lane)
            elif lane & RELIABLE or not bundle.opened_ns:  # no latest values
                finished.append(self._finish(lane, bundle, streams, now_ns))
            elif bundle.mark == LIMITED_FANOUT and not needs_bundle(bundle.messages):
                finished.append(self._unbundled(lane, bundle, is_for_all=False))
            elif bundle.mark == FULL_FANOUT and team_carries(lane, bundle.messages, now_ns):
                finished.append(self._unbundled(lane, bundle, is_for_all=True))
            else:
                finished.append(self._finish(lane, bundle, streams, now_ns))
        for _, bundle in self.full:
            bundle.turn = bundle.turn or turn
        return finished

    def _unbundled(self, lane: int, bundle: _OpenBundle, *, is_for_all: bool) -> Unbundled:
        values = LatestValues(self.incarnation, bundle.messages, bundle.opened_ns)
        return Unbundled(lane, values, bundle.delivered, is_for_all)

    def _finish_pieces(
        self,
        lane: int,
        large: _LargeMessage,
        at_most: int,
        streams: dict[Stream, ReliableStream],
        now_ns: int,
    ) -> list[FinishedBundle]:
        """Finish the next pieces of a large message. If it is retained, its placeholder follows the last one."""
        message, total = large.message, pieces_of(large.message)
        authenticator = self._authenticator
        signed = authenticator is not None and authenticator.requires_signature(lane)
        finished: list[FinishedBundle] = []
        while len(finished) < at_most and large.next_piece < total:
            payload = cut_piece(message, large.next_piece)
            bundle = self._internal_bundle(PIECES_TOPIC, payload, large.lifetime_ms, large.clock)
            if message.retained and signed:
                if not large.next_piece:
                    large.digest = start_digest(message.properties)
                else:
                    large.digest.update(read_piece(payload).data)
            large.next_piece += 1
            bundle.is_counted = large.next_piece == total
            piece = self._finish(lane, bundle, streams, now_ns)
            finished.append(piece._replace(following=total - large.next_piece))
        if large.next_piece == total and finished:
            if message.retained:
                last = _OpenBundle()
                last.messages.append(placeholder(message, large.digest.digest() if signed else b""))
                finished.append(self._finish(lane, last, streams, now_ns))
            finished[-1] = finished[-1]._replace(messages=[message])
        return finished

    def _finish(
        self, lane: int, bundle: _OpenBundle, streams: dict[Stream, ReliableStream], now_ns: int
    ) -> FinishedBundle:
        messages = bundle.messages
        sequence = self._next.get(lane, 1)
        self._next[lane] = sequence + 1
        first, before = sequence == 1 and lane & RELIABLE != 0, START
        if first and (stream := streams.get((self.device, lane))) is not None:
            before = stream.position
        body, compressed = encode_body(messages)
        lifetime_ms = bundle.lifetime_ms
        clock = max(messages[-1].clock, bundle.clock)
        if lifetime_ms:
            clock = marked_stamp(clock, bundle.mark)
        header = Header(
            self.device,
            lane,
            self.incarnation,
            sequence,
            len(messages),
            clock if bundle.is_counted else uncounted_stamp(clock),
            lifetime_ms,
            len(body),
            before if first and before > START else None,
            first and self.lost and before == START,
            () if lane & RELIABLE else tuple({text_hash(m.topic): None for m in messages}),
            compressed=compressed,
        )
        published_ns = bundle.opened_ns or now_ns
        expires_ns = published_ns + (lifetime_ms - bundle.age_ms) * MS if lifetime_ms else None
        if self._authenticator is None:
            stored = EncodedBundle(header, encode_header(header), body, expires_ns, 0)
        else:
            stored = EncodedBundle(
                *with_tag(header, body, self._authenticator), body, expires_ns, 0
            )
        stored.is_hidden = bundle.age_ms > 0
        values = None
        if bundle.opened_ns and not lane & RELIABLE:
            new = [message for message in bundle.delivered if not message.flags & FLAG_RETAINED]
            values = LatestValues(self.incarnation, new, published_ns)
        return FinishedBundle(stored, bundle.delivered, 0, bundle.may_sync_later, values)

    def stop_pacing(self) -> None:
        """Finish large messages without pauses from now on."""
        self._pauses = False

    def start_incarnation(self, incarnation: int) -> None:
        """Continue in a higher incarnation."""
        self.incarnation = incarnation
        self._next = {}
        self.sampler.skipped.clear()  # receivers would take a repetition for news
        for _, bundle in self.full:
            if isinstance(bundle, _LargeMessage):
                bundle.next_piece = 0

    def restart_above(
        self, incarnation: int, unreplicated: list[EncodedBundle]
    ) -> list[EncodedBundle]:
        """Raise the incarnation, and return `unreplicated` renumbered in the new one, in the same order per lane."""
        self.start_incarnation(incarnation)
        self.lost = True
        renumbered = []
        for stored in unreplicated:
            lane = stored.header.lane
            sequence = self._next.get(lane, 1)
            self._next[lane] = sequence + 1
            closes = stored.header.previous if sequence == 1 else START
            header = stored.header._replace(
                incarnation=incarnation,
                sequence=sequence,
                closes=closes if closes > START else None,
                closes_lost=sequence == 1 and closes == START,
            )
            head = with_tag(header, stored.body, self._authenticator)
            renumbered.append(EncodedBundle(*head, stored.body, stored.expires_ns, 0))
        return renumbered
