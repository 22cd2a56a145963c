"""Unicast: sends bundles to one device, and retransmits them until they are acknowledged or their deadline passes.

A bundle takes the reverse of the path on which the destination's own bundles arrive (`routes.py`). The origin numbers
its bundles per destination. A relay forwards bundles without storing them; it only remembers their previous and next
hop. The destination recognises duplicates by number, delivers once, and acknowledges every copy. Bundles on different
paths may arrive out of order. After a restart, a destination may deliver a retransmitted bundle again, since it has no
record of the bundle.

A relay returns NO_ROUTE along the bundle's path if it has no route, if its only route leads back, or if the hop limit
is reached. The devices on that path drop the route. A device that knows another route sets `retry`, and the origin
sends the bundle again. The origin also tries its other neighbours, and starts over after each time-out. If a bundle is
not acknowledged by its deadline, its messages end as `UndeliveredMessage` events.

Neighbours and relays may send false records. This causes bounded work, and at worst delays or loses a bundle. The
origin notices the loss unless an acknowledgement was forged; nothing detects that yet. A device that has published
nothing and is not a neighbour cannot be reached. If the only route to a device fails, the device's next bundle (at the
latest its next heartbeat) shows a new route, and waiting unicast bundles are sent at once.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, NamedTuple

from flockmq_broker.mesh.admission.name_search import BOOT_MIN
from flockmq_broker.mesh.events import UndeliveredMessage
from flockmq_broker.mesh.limits import (
    MS,
    UNICAST_HOPS_MAX,
    UNICAST_LIFETIME_MAX_MS,
    UNICAST_RELAYED_MAX,
    UNICAST_RESEND_FIRST_MS,
    UNICAST_RETRIES_MAX,
    UNICAST_SENDERS_MAX,
)
from flockmq_broker.mesh.link.outbox import id_of
from flockmq_broker.mesh.tables.log import EncodedBundle
from flockmq_broker.mesh.tables.streams import SequenceWindow
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.bundle import (
    INTEGER_MAX,
    InvalidBundleError,
    decode_body,
    is_device_id,
)
from flockmq_broker.mesh.wire.control import Ack, NoRoute, decode_control
from flockmq_broker.mesh.wire.frame import InvalidFrameError
from flockmq_broker.mesh.wire.pieces import PIECES_TOPIC, seems_piece

if TYPE_CHECKING:
    from flockmq_broker.mesh.admission.name_search import NameSearch
    from flockmq_broker.mesh.admission.validator import BundleValidator
    from flockmq_broker.mesh.link.peer import Peer
    from flockmq_broker.mesh.retained.missing_values import MissingValues
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.tables.unicast_in_flight import Flight
    from flockmq_broker.mesh.wire.bundle import UnicastId


class RelayedUnicast(NamedTuple):
    """A unicast bundle that this device has relayed."""

    source: str
    """The neighbour that sent the bundle; answers are returned there."""
    next_hop: str
    hops: int
    expires_ns: int


def check_unicast(to: str, lifetime_ms: int, *, retained: bool) -> None:
    """Raise ValueError if a unicast publish is outside its limits."""
    if not 0 < lifetime_ms <= UNICAST_LIFETIME_MAX_MS:
        raise ValueError(f"unicast needs a deadline of 1 to {UNICAST_LIFETIME_MAX_MS} ms")
    if retained:
        raise ValueError("unicast messages cannot be retained")
    if not is_device_id(to):
        raise ValueError(f"{to!r} is not a valid device name")


class Unicast:
    """Sends, relays and receives unicast bundles."""

    def __init__(
        self,
        state: MeshState,
        validator: BundleValidator,
        name_search: NameSearch,
        missing_values: MissingValues,
    ) -> None:
        self._missing_values = missing_values
        self._name_search = name_search
        self._state = state
        self._validator = validator
        self._windows: OrderedDict[tuple[str, int], SequenceWindow] = OrderedDict()
        """By origin and incarnation: the numbers of unicast bundles that arrived here, to recognise duplicates."""
        self._relayed: OrderedDict[UnicastId, RelayedUnicast] = OrderedDict()
        """Unicast bundles that this device has relayed, so that answers find their way back."""

    # Origin.

    def send_new(self, now_ns: int) -> None:
        """Send the bundles of this turn, and those that waited for a route."""
        for flight in self._state.flights.finish():
            self._dispatch(flight, now_ns)
        for device in self._state.routes.take_new_routes():
            for flight in self._state.flights.unrouted(device):
                flight.tried.clear()
                self._dispatch(flight, now_ns)

    def resend_due(self, now_ns: int) -> None:
        """Repeat the bundles whose timers have expired, and give up those past their deadline."""
        for flight in self._state.flights.due(now_ns):
            if now_ns >= flight.expires_ns:
                self._fail(flight, "unreachable" if flight.refused else "unanswered")
                continue
            if self._is_on_live_link(flight, now_ns):
                self._state.flights.schedule_resend(flight, now_ns)
                continue
            flight.timeouts += 1
            if flight.next_hop:
                flight.refused = False
                flight.tried.add(flight.next_hop)
            if flight.tried.issuperset(self._candidates(flight)):
                flight.tried.clear()
            self._dispatch(flight, now_ns)

    def _is_on_live_link(self, flight: Flight, now_ns: int) -> bool:
        """Return whether a bundle is still on its way to a neighbour that is slow, but has been heard lately."""
        peer = self._state.peers.get(flight.next_hop)
        return (
            peer is not None
            and flight.stored is not None
            and now_ns - peer.last_received_ns < UNICAST_RESEND_FIRST_MS * MS
            and peer.frame_builder.is_on_its_way(id_of(flight.stored), now_ns)
        )

    def reroute_from(self, name: str, now_ns: int) -> None:
        """Reroute the bundles that were sent through a neighbour whose link or queue was dropped."""
        state = self._state
        for flight in state.flights.sent_via(name):
            self._dispatch(flight, now_ns)
        unrouted = [key for key, relayed in self._relayed.items() if relayed.next_hop == name]
        for key in unrouted:
            relayed = self._relayed.pop(key)
            if now_ns < relayed.expires_ns:
                self._reject_upstream(relayed.source, key, retry=True)

    def _candidates(self, flight: Flight) -> list[str]:
        """Return the neighbours to try: known next hops, then all others, since one of them may have a route."""
        peers = self._state.peers
        others = sorted(name for name, peer in peers.items() if peer.accepts_bundles)
        return list(dict.fromkeys((*self._state.routes.next_hops(flight.to), *others)))

    def _dispatch(self, flight: Flight, now_ns: int) -> None:
        state = self._state
        flight.next_hop = next((n for n in self._candidates(flight) if n not in flight.tried), "")
        if flight.next_hop:
            clock = state.clock.read(now_ns)
            stored = flight.encode(
                state.device, state.origin.incarnation, clock, state.authenticator
            )
            state.peers[flight.next_hop].outbox.add(stored)
            state.counters["unicast_resent" if flight.sends else "unicast_sent"] += 1
            flight.sends += 1
            flight.sent_ns = now_ns
        else:
            flight.refused = True
        state.flights.schedule_resend(flight, now_ns)

    def _fail(self, flight: Flight, reason: str) -> None:
        state = self._state
        state.flights.remove(flight)
        state.counters[f"unicast_{reason}"] += 1
        for message in flight.messages:
            if message.topic == PIECES_TOPIC:
                continue  # the requester of the value will ask another device
            state.events.append(UndeliveredMessage(flight.to, message.topic, message.clock, reason))

    # Received records.

    def receive(self, peer: Peer, kind: int, body: bytes, now_ns: int) -> None:
        """Process a UNICAST, ACK or NO_ROUTE record.

        Raises:
            InvalidFrameError: The record is invalid.
        """
        if kind == frame.UNICAST:
            self._receive_bundle(peer, body, now_ns)
            return
        control = decode_control(kind, body)
        assert isinstance(control, Ack | NoRoute)
        key = (control.origin, control.incarnation, control.to, control.number)
        for name in (control.origin, control.to):
            if not is_device_id(name):
                raise InvalidFrameError("unicast answer with an invalid device name")
        if not 0 < control.number < INTEGER_MAX or control.incarnation < 1:
            raise InvalidFrameError("unicast answer with an invalid number or incarnation")
        if control.number >= BOOT_MIN:
            name_taken = isinstance(control, Ack) and control.expired
            self._name_search.on_answer(peer.name, key, name_taken=name_taken)
        elif isinstance(control, Ack):
            self._on_ack(control, key, now_ns)
        else:
            self._on_no_route(peer.name, key, now_ns, retry=control.retry)

    def _receive_bundle(self, peer: Peer, data: bytes, now_ns: int) -> None:
        state = self._state
        header, head, body, remaining_ms, hops = frame.decode_bundle(data, frame.UNICAST)
        if not 0 < header.lifetime_ms <= UNICAST_LIFETIME_MAX_MS:
            raise InvalidFrameError("unicast without a TTL, or with one over the limit")
        validator = self._validator
        if validator.find_fault(peer, frame.UNICAST, data, header, head, body, now_ns):
            return
        if validator.is_expired(header, remaining_ms, now_ns):
            remaining_ms, body = 0, b""
        stored = EncodedBundle(header, head, body, now_ns + remaining_ms * MS, hops + 1)
        if header.sequence >= BOOT_MIN and not header.body_bytes:
            self._name_search.on_query(peer, stored, now_ns)
            return
        # The next holder of the origin's name must exceed this incarnation, or its bundles would count as copies.
        state.streams.note_incarnation(header.origin, header.incarnation)
        if header.origin == state.device:
            state.counters["unicast_looped"] += 1
            self._reject_upstream(peer.name, header.unicast_id, retry=False)
        elif header.to == state.device:
            self._accept(peer, stored, now_ns)
        else:
            self._relay(peer.name, stored, now_ns)

    # Destination.

    def _accept(self, peer: Peer, stored: EncodedBundle, now_ns: int) -> None:
        state, header = self._state, stored.header
        window = self._numbers_seen(header.origin, header.incarnation)
        number = header.sequence
        if not window.reaches(number):
            # An honest origin has no flight with such an old number. If the number was forged, acknowledging it could
            # hide the loss of another bundle.
            state.counters["unicast_stale"] += 1
            return
        is_duplicate = window.has(number)
        expired = not is_duplicate and not stored.body
        if is_duplicate:
            state.counters["unicast_duplicates"] += 1
        elif expired:
            state.counters["expired"] += header.messages
        else:
            self._deliver(peer, stored, now_ns)
            window.add(number)
        state.routes.note_duplicate(header.origin, peer.name)
        peer.send(Ack(*header.unicast_id, expired, 1))

    def _deliver(self, peer: Peer, stored: EncodedBundle, now_ns: int) -> None:
        state, header = self._state, stored.header
        try:
            messages = decode_body(header, stored.body)
        except InvalidBundleError as error:
            raise InvalidFrameError(str(error)) from None
        if any(message.retained for message in messages):
            raise InvalidFrameError("retained message in a unicast bundle")
        messages = self._validator.check_permissions(peer, header, messages, now_ns)
        for message in messages:
            if message.topic == PIECES_TOPIC:
                self._missing_values.receive(header.origin, message, now_ns)
        messages = [message for message in messages if message.topic != PIECES_TOPIC]
        state.deliver(header.origin, header.incarnation, messages)

    def _numbers_seen(self, origin: str, incarnation: int) -> SequenceWindow:
        windows = self._windows
        window = windows.get((origin, incarnation))
        if window is None:
            window = windows[origin, incarnation] = SequenceWindow()
            if len(windows) > UNICAST_SENDERS_MAX:
                windows.popitem(last=False)
        windows.move_to_end((origin, incarnation))
        return window

    # Relay.

    def _relay(self, source: str, stored: EncodedBundle, now_ns: int) -> None:
        state, header = self._state, stored.header
        next_hops = state.routes.next_hops(header.to, exclude=source)
        if not next_hops or stored.hops > UNICAST_HOPS_MAX:
            self._reject_upstream(source, header.unicast_id, retry=False)
            return
        key = header.unicast_id
        before = self._relayed.pop(key, None)
        if before is not None and before.hops < stored.hops and before.source in state.peers:
            source = before.source  # the bundle looped; answers return to where it first entered
        expires_ns = now_ns if stored.expires_ns is None else stored.expires_ns
        self._relayed[key] = RelayedUnicast(source, next_hops[0], stored.hops, expires_ns)
        if len(self._relayed) > UNICAST_RELAYED_MAX:
            self._relayed.popitem(last=False)
        state.routes.note_duplicate(header.origin, source)
        state.counters["unicast_relayed"] += 1
        stored.is_hidden = seems_piece(stored.body)
        peer = state.peers[next_hops[0]]
        if before is None or not peer.frame_builder.is_on_its_way(id_of(stored), now_ns):
            peer.outbox.add(stored)

    def _reject_upstream(self, source: str, key: UnicastId, *, retry: bool) -> None:
        """Send NO_ROUTE to the neighbour from which a bundle came."""
        peer = self._state.peers.get(source)
        if peer is not None:
            self._state.counters["unicast_turned_back"] += 1
            next_hops = self._state.routes.next_hops(key[2], exclude=source) if retry else []
            peer.send(NoRoute(*key, retry=bool(next_hops)))

    # Answers.

    def _on_ack(self, ack: Ack, key: UnicastId, now_ns: int) -> None:
        state = self._state
        if ack.origin != state.device:
            self._forward_ack(ack, key)
            return
        flight = self._own_flight(key)
        if flight is None:
            return  # the acknowledgement of a duplicate
        if ack.expired:
            self._fail(flight, "expired")
            return
        state.counters["unicast_acked"] += 1
        state.flights.acknowledge(flight, now_ns)

    def _forward_ack(self, ack: Ack, key: UnicastId) -> None:
        """Forward an ACK along the bundle's path, or along a route to the origin if that link is gone.

        This happens once for each bundle, so that two relays cannot send copies back and forth.
        """
        state = self._state
        relayed = self._relayed.pop(key, None)
        if relayed is None or not 0 < ack.hops < UNICAST_HOPS_MAX:
            state.counters["unicast_acks_dropped"] += 1
            return
        for name in (relayed.source, *state.routes.next_hops(ack.origin)):
            if name in state.peers:
                state.peers[name].send(Ack(*key, ack.expired, ack.hops + 1))
                return
        state.counters["unicast_acks_dropped"] += 1

    def _on_no_route(self, name: str, key: UnicastId, now_ns: int, *, retry: bool) -> None:
        state = self._state
        if not retry:
            state.routes.drop(key[2], name)
        if key[0] == state.device:
            self._on_refused(name, key, now_ns, retry=retry)
            return
        relayed = self._relayed.get(key)
        if relayed is not None and relayed.next_hop == name:
            del self._relayed[key]
            self._reject_upstream(relayed.source, key, retry=True)

    def _on_refused(self, name: str, key: UnicastId, now_ns: int, *, retry: bool) -> None:
        """Send a refused bundle again: to the same neighbour, to another one, or after a time-out."""
        flight = self._own_flight(key)
        if flight is None or flight.next_hop != name:
            return
        if retry and flight.retries < UNICAST_RETRIES_MAX:
            flight.retries += 1
        else:
            flight.tried.add(name)
            flight.refused = True
        self._dispatch(flight, now_ns)

    def _own_flight(self, key: UnicastId) -> Flight | None:
        """Return this device's unacknowledged unicast bundle that an ACK or NO_ROUTE refers to, or None."""
        flight = self._state.flights.get(key[2], key[3])
        if flight is None or flight.stored is None or flight.stored.header.unicast_id != key:
            return None
        return flight
