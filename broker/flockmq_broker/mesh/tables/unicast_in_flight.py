"""Tracks this device's unacknowledged unicast bundles: numbers, limits, round trips and retransmission timers.

A *flight* is a unicast bundle from its publish until the destination acknowledges it or its deadline passes. Bundles
are numbered per destination, over all priorities. The destination recognises duplicates within a window of numbers, so
the oldest flight must not fall out of the window. A publisher that is too far ahead gets `MeshFullError`, as it does if
too many flights or bytes are unacknowledged.

The retransmission timer follows the measured round trip (RFC 6298) and doubles with each time-out. Only bundles that
were sent once are measured, because an acknowledgement does not show which copy it answers. Until such a bundle is
acknowledged, new flights start with the last back-off (Karn and Partridge, 1987).
"""

from __future__ import annotations

import heapq
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.events import MeshFullError
from flockmq_broker.mesh.limits import (
    BUNDLE_BYTES_MAX,
    BUNDLE_MESSAGES_MAX,
    DUPLICATE_WINDOW,
    MS,
    UNICAST_ALL_BYTES_MAX,
    UNICAST_ALL_FLIGHTS_MAX,
    UNICAST_BYTES_MAX,
    UNICAST_DESTINATIONS_MAX,
    UNICAST_FLIGHTS_MAX,
    UNICAST_RESEND_FIRST_MS,
    UNICAST_RESEND_MAX_MS,
    UNICAST_RESEND_MIN_MS,
)
from flockmq_broker.mesh.tables.log import EncodedBundle
from flockmq_broker.mesh.wire.bundle import Header, encode_body, lane_of
from flockmq_broker.mesh.wire.pieces import seems_piece
from flockmq_broker.mesh.wire.tags import with_tag

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_broker.mesh.wire.bundle import Message
    from flockmq_broker.mesh.wire.tags import Authenticator

_RTT_WEIGHT: Final = 8
_DEVIATION_WEIGHT: Final = 4
"""Weights of the previous values in the smoothed round trip and its deviation (RFC 6298)."""
_DEVIATIONS: Final = 4


class Flight:
    """A unicast bundle that is not acknowledged yet."""

    __slots__ = (
        "due_ns",
        "expires_ns",
        "messages",
        "next_hop",
        "number",
        "priority",
        "refused",
        "retries",
        "sends",
        "sent_ns",
        "size_bytes",
        "stored",
        "timeouts",
        "to",
        "tried",
    )

    def __init__(self, to: str, number: int, priority: int, expires_ns: int) -> None:
        self.to = to
        self.number = number
        self.priority = priority
        self.expires_ns = expires_ns
        self.messages: list[Message] = []
        self.size_bytes = 0
        self.stored: EncodedBundle | None = None
        """The encoded bundle. Created when it is first sent, because the incarnation may change until then."""
        self.next_hop = ""
        """The neighbour to which the bundle was last sent; empty if there was none."""
        self.tried: set[str] = set()
        """Neighbours that refused the bundle or did not answer in this round."""
        self.sends = 0
        self.sent_ns = 0
        self.timeouts = 0
        """The number of retransmission time-outs so far; each doubles the next time-out."""
        self.retries = 0
        """How often the bundle was resent to the same neighbour because that neighbour knew another route."""
        self.refused = False
        """Whether the last answer was that there is no route."""
        self.due_ns: int | None = None
        """When the retransmission timer expires; None if it is not running."""

    def has_room(self, size_bytes: int) -> bool:
        """Return whether a message of this size still fits."""
        return (
            self.size_bytes + size_bytes <= BUNDLE_BYTES_MAX
            and len(self.messages) < BUNDLE_MESSAGES_MAX
        )

    def encode(
        self, origin: str, incarnation: int, clock: int, authenticator: Authenticator | None
    ) -> EncodedBundle:
        """Return the encoded bundle, tagged with the current key.

        The first call stamps the bundle with the current time, since it may have waited for a neighbour.
        """
        if self.stored is None:
            body, compressed = encode_body(self.messages)
            header = Header(
                origin,
                lane_of(self.priority, reliable=True),
                incarnation,
                self.number,
                len(self.messages),
                max(self.messages[-1].clock, clock),
                self.messages[0].lifetime_ms,
                len(body),
                to=self.to,
                compressed=compressed,
            )
        elif authenticator is not None and authenticator.has_earlier_key(self.stored.header):
            header, body = self.stored.header, self.stored.body
        else:
            return self.stored
        self.stored = EncodedBundle(
            *with_tag(header, body, authenticator), body, self.expires_ns, 0
        )
        self.stored.is_hidden = seems_piece(body)
        return self.stored


class _Destination:
    """The unacknowledged unicast bundles to one device, and the round-trip time to it."""

    __slots__ = ("backoff", "deviation_ns", "flights", "next_number", "rtt_ns", "size_bytes")

    def __init__(self, next_number: int) -> None:
        self.next_number = next_number
        self.flights: dict[int, Flight] = {}
        self.size_bytes = 0
        self.rtt_ns: int | None = None
        self.deviation_ns = 0
        self.backoff = 0
        """The number of time-outs before the last acknowledgement; 0 if that bundle was sent once."""

    def resend_ns(self) -> int:
        """Return the first retransmission time-out."""
        if self.rtt_ns is None:
            return UNICAST_RESEND_FIRST_MS * MS
        return max(self.rtt_ns + _DEVIATIONS * self.deviation_ns, UNICAST_RESEND_MIN_MS * MS)

    def measure(self, rtt_ns: int) -> None:
        if self.rtt_ns is None:
            self.rtt_ns, self.deviation_ns = rtt_ns, rtt_ns // 2
            return
        error_ns = abs(self.rtt_ns - rtt_ns)
        self.deviation_ns += (error_ns - self.deviation_ns) // _DEVIATION_WEIGHT
        self.rtt_ns += (rtt_ns - self.rtt_ns) // _RTT_WEIGHT


class Flights:
    """All unicast bundles of this device that are not acknowledged yet."""

    __slots__ = (
        "_count",
        "_destinations",
        "_heap",
        "_highest_evicted",
        "_open",
        "_serial",
        "opened",
        "size_bytes",
    )

    def __init__(self) -> None:
        self._destinations: dict[str, _Destination] = {}
        self._highest_evicted = 0
        """The highest number used for any evicted destination, so that no number is used twice."""
        self._open: dict[tuple[str, int, int], Flight] = {}
        """By destination, priority and lifetime: the unicast bundle to which this turn's next message is added."""
        self.opened: list[Flight] = []
        """The unicast bundles that were created in this turn."""
        self._heap: list[tuple[int, int, Flight]] = []
        """Heap of retransmission timers. An entry is obsolete if its flight's `due_ns` has changed since."""
        self._serial = 0
        """Tie-breaker for timers that expire at the same time."""
        self._count = 0
        self.size_bytes = 0

    def __len__(self) -> int:
        return self._count

    def add(self, to: str, priority: int, message: Message, size_bytes: int, now_ns: int) -> None:
        """Add a message of about `size_bytes` to this turn's bundle for its destination, priority and lifetime.

        Raises:
            MeshFullError: Too much is unacknowledged, for this destination or in total.
        """
        key = (to, priority, message.lifetime_ms)
        flight = self._open.get(key)
        opens = flight is None or not flight.has_room(size_bytes)
        self._check_capacity(to, size_bytes, opens=opens)
        if flight is None or opens:
            destination = self._destination(to)
            number = destination.next_number
            destination.next_number += 1
            flight = Flight(to, number, priority, now_ns + message.lifetime_ms * MS)
            destination.flights[number] = self._open[key] = flight
            self.opened.append(flight)
            self._count += 1
        flight.messages.append(message)
        flight.size_bytes += size_bytes
        self._destinations[to].size_bytes += size_bytes
        self.size_bytes += size_bytes

    def finish(self) -> list[Flight]:
        """End the turn, and return the unicast bundles that were created in it."""
        opened, self.opened = self.opened, []
        self._open.clear()
        return opened

    def get(self, to: str, number: int) -> Flight | None:
        """Return a unicast bundle by destination and number; None if it was acknowledged or given up."""
        destination = self._destinations.get(to)
        return destination.flights.get(number) if destination is not None else None

    def unrouted(self, to: str) -> list[Flight]:
        """Return the unicast bundles to a device that wait for a neighbour with a route."""
        destination = self._destinations.get(to)
        flights = destination.flights.values() if destination is not None else ()
        return [flight for flight in flights if not flight.next_hop]

    def sent_via(self, name: str) -> list[Flight]:
        """Return the unacknowledged unicast bundles that were last sent to this neighbour."""
        return [flight for flight in self.in_flight() if flight.next_hop == name]

    def in_flight(self) -> Iterator[Flight]:
        """Iterate over all unacknowledged unicast bundles."""
        for destination in self._destinations.values():
            yield from destination.flights.values()

    def acknowledge(self, flight: Flight, now_ns: int) -> None:
        """Stop tracking a unicast bundle that was acknowledged, and update the round-trip time to its destination."""
        destination = self._destinations[flight.to]
        if flight.sends == 1:
            destination.measure(now_ns - flight.sent_ns)
            destination.backoff = 0
        else:
            destination.backoff = flight.timeouts
        self.remove(flight)

    def remove(self, flight: Flight) -> None:
        """Stop tracking a unicast bundle, and cancel its retransmission timer."""
        destination = self._destinations[flight.to]
        del destination.flights[flight.number]
        destination.size_bytes -= flight.size_bytes
        self.size_bytes -= flight.size_bytes
        self._count -= 1
        flight.due_ns = None

    def schedule_resend(self, flight: Flight, now_ns: int) -> None:
        """Start a unicast bundle's retransmission timer, which expires at its deadline at the latest."""
        destination = self._destinations[flight.to]
        timeout_ns = destination.resend_ns() << min(max(flight.timeouts, destination.backoff), 16)
        flight.due_ns = min(now_ns + min(timeout_ns, UNICAST_RESEND_MAX_MS * MS), flight.expires_ns)
        self._serial += 1
        heapq.heappush(self._heap, (flight.due_ns, self._serial, flight))

    def next_ns(self) -> int | None:
        """Return when the next timer expires, or None."""
        heap = self._heap
        while heap and heap[0][2].due_ns != heap[0][0]:
            heapq.heappop(heap)
        return heap[0][0] if heap else None

    def due(self, now_ns: int) -> list[Flight]:
        """Return the unicast bundles whose retransmission timers have expired, and clear these timers."""
        flights = []
        while (at_ns := self.next_ns()) is not None and at_ns <= now_ns:
            flight = heapq.heappop(self._heap)[2]
            flight.due_ns = None
            flights.append(flight)
        return flights

    def _check_capacity(self, to: str, size_bytes: int, *, opens: bool) -> None:
        if self.size_bytes + size_bytes > UNICAST_ALL_BYTES_MAX or (
            opens and self._count >= UNICAST_ALL_FLIGHTS_MAX
        ):
            raise MeshFullError("too many unicast messages are unacknowledged; retry later")
        destination = self._destinations.get(to)
        if destination is None:
            return
        oldest = next(iter(destination.flights), destination.next_number)
        if destination.size_bytes + size_bytes > UNICAST_BYTES_MAX or (
            opens
            and (
                len(destination.flights) >= UNICAST_FLIGHTS_MAX
                or destination.next_number - oldest >= DUPLICATE_WINDOW
            )
        ):
            raise MeshFullError(f"too many messages to {to} are unacknowledged; retry later")

    def _destination(self, to: str) -> _Destination:
        destination = self._destinations.get(to)
        if destination is None:
            if len(self._destinations) >= UNICAST_DESTINATIONS_MAX:
                self._evict_idle_destination()
            destination = self._destinations[to] = _Destination(self._highest_evicted + 1)
        return destination

    def _evict_idle_destination(self) -> None:
        """Remove the oldest destination without unacknowledged bundles."""
        name = next(name for name, other in self._destinations.items() if not other.flights)
        self._highest_evicted = max(
            self._highest_evicted, self._destinations.pop(name).next_number - 1
        )
