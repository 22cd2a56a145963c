"""Simulates sites connected by a backbone broker: real gateways (`gateway/protocol.py`) on a simplified mesh.

Time is virtual. Within a site, a message takes MESH_MS, and retained values are the same everywhere. A broken path to
the broker is noticed after SILENT_MS, as with the pings of a real connection.
"""

from __future__ import annotations

import operator
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

import msgspec

from flockmq.features.sites.gateway.importer import DeviceDelivery
from flockmq.features.sites.gateway.outbox import SiteMessage
from flockmq.features.sites.gateway.protocol import (
    Command,
    Gateway,
    Publish,
    PublishAnnouncement,
    Subscribe,
    Synchronise,
    Unsubscribe,
)
from flockmq.features.sites.gateway.state_cache import LastValueCache
from flockmq.features.sites.messages import SiteSummary, SubscriptionInterest
from flockmq_broker.mesh.limits import MS
from flockmq_broker.topics.topic_names import topic_matcher
from sim.virtual_time import VirtualTime

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from random import Random

__all__ = ["BROKER_MS", "Backbone", "Clock", "SimulatedGateway", "Site", "Timing", "version_of"]

BROKER_MS: Final = 30
"""One-way delay to the broker."""
MESH_MS: Final = 20
TICK_MS: Final = 100
SILENT_MS: Final = 7_000
DIAL_MS_MAX: Final = 3_000
EVENTS_MAX: Final = 1_000_000
"""Events in a virtual second that show an endless exchange. A gateway ticks only ten times a second."""
PACKET_BYTES: Final = 100
"""Headers of MQTT, TLS, TCP and IP for a message that is sent alone, without its topic."""


class Timing(Protocol):
    """The interface of virtual time that the broker and the gateways use."""

    @property
    def now_ns(self) -> int:
        """The current virtual time."""

    @property
    def random(self) -> Random:
        """The source of randomness."""

    def after(self, ms: float, action: Callable[[], None]) -> None:
        """Schedule an action after `ms` virtual milliseconds."""


class Clock:
    """`Timing` on the simulator's virtual time.

    Args:
        random: The source of randomness.
        time: The virtual time of a simulated mesh, if the sites run beside one.
    """

    def __init__(self, random: Random, time: VirtualTime | None = None) -> None:
        self.random = random
        self._time = time or VirtualTime(EVENTS_MAX)

    @property
    def now_ns(self) -> int:
        """The current virtual time."""
        return self._time.now_ns

    def after(self, ms: float, action: Callable[[], None]) -> None:
        """Schedule an action after `ms` virtual milliseconds."""
        self._time.after(ms, operator.call, action)

    def run_until(self, condition: Callable[[], bool], limit_ms: int) -> float | None:
        """Advance time until `condition` holds. Return the elapsed milliseconds, or None after `limit_ms`."""
        start_ns = self.now_ns
        while not condition():
            next_ns = self._time.next_ns
            if next_ns is None or next_ns > start_ns + limit_ms * MS:
                return None
            self._time.run_until(next_ns)
        return (self.now_ns - start_ns) / MS

    def run(self, ms: int) -> None:
        """Advance virtual time by `ms` milliseconds."""
        self._time.run(ms)


class Backbone:
    """A simulated backbone broker with retained values.

    Args:
        clock: The virtual clock.
        delay_ms: One-way delay to the broker.
    """

    def __init__(self, clock: Timing, delay_ms: float = BROKER_MS) -> None:
        self.clock = clock
        self.delay_ms = delay_ms
        self.is_up = True
        self.retained: dict[str, bytes] = {}
        self.received_bytes = 0
        self._members: dict[SimulatedGateway, None] = {}
        self._filters: dict[str, dict[tuple[str, SimulatedGateway], Callable[[str], object]]] = {}
        """The subscriptions, indexed by the site level of their filter, which may be `+`."""

    def connect(self, member: SimulatedGateway) -> None:
        """Start a session."""
        self._members[member] = None

    def disconnect(self, member: SimulatedGateway) -> None:
        """End a session."""
        if member in self._members:
            del self._members[member]
            for known in self._filters.values():
                for key in [key for key in known if key[1] is member]:
                    del known[key]

    def start(self) -> None:
        """Accept connections."""
        self.is_up = True

    def replace(self, retained: Mapping[str, bytes] | None = None, *, is_up: bool = True) -> None:
        """Replace the broker with an empty one, or one restored from `retained`.

        With `is_up` false, it starts later.
        """
        self.is_up = is_up
        members = list(self._members)
        self._members.clear()
        self._filters.clear()
        self.retained = dict(retained or {})
        for member in members:
            member.lose_connection()

    def subscribe(self, member: SimulatedGateway, filters: list[str]) -> None:
        """Add subscriptions, and send the retained values."""
        if member not in self._members:
            return
        for each in filters:
            matches = topic_matcher(each)
            self._filters.setdefault(each.split("/")[2], {})[each, member] = matches
            start = each.partition("+")[0].partition("#")[0]
            for topic, payload in self.retained.items():
                if topic.startswith(start) and matches(topic):
                    self._send(member, SiteMessage(topic, payload))

    def unsubscribe(self, member: SimulatedGateway, filters: list[str]) -> None:
        """Remove subscriptions."""
        for each in filters:
            self._filters.get(each.split("/")[2], {}).pop((each, member), None)

    def publish(self, member: SimulatedGateway, message: SiteMessage, *, retained: bool) -> None:
        """Forward a message to all matching subscribers, and retain it if requested."""
        if member not in self._members:
            return
        topic = message.topic
        self.received_bytes += message.size_bytes
        if retained and message.payload:
            self.retained[topic] = message.payload
        elif retained:
            self.retained.pop(topic, None)
        receivers: dict[SimulatedGateway, None] = {}
        for site in (topic.split("/")[2], "+"):
            for (_, other), matches in self._filters.get(site, {}).items():
                if matches(topic):
                    receivers[other] = None
        for other in receivers:
            self._send(other, message)

    def _send(self, member: SimulatedGateway, message: SiteMessage) -> None:
        self.clock.after(self.delay_ms, lambda: member.on_backbone(message))


class Site:
    """A simplified mesh of one site: the state that all its devices share."""

    def __init__(self, clock: Timing, name: str) -> None:
        self.clock = clock
        self.name = name
        self.state: dict[str, bytes] = {}
        """Retained values by topic, deleted ones with an empty payload."""
        self.clocks: dict[str, int] = {}
        """The write time of each retained value."""
        self.obstacles: dict[str, bytes] = {}
        """The newest event of each obstacle by topic, including obstacles that have disappeared."""
        self.interests: dict[str, SubscriptionInterest] = {}
        self.received: dict[str, dict[str, bytes]] = {}
        """By device: the values that it has received from remote sites."""
        self.latest: dict[str, LastValueCache] = {}
        """By device: the filter that drops outdated messages from remote sites."""
        self.members: dict[str, SimulatedGateway] = {}
        self.away: set[str] = set()
        """Devices on the other side of a partition."""
        self.revoked: set[str] = set()
        self.hears: Callable[[str, SiteMessage], None] = lambda _, __: None
        """Called with a device and each new message that the device receives from a remote site."""

    def split(self, *devices: str) -> Site:
        """Partition the site, and return the side that holds `devices`."""
        part = Site(self.clock, self.name)
        self.away, part.away = set(devices), {*self.members, *self.interests} - set(devices)
        part.state, part.received, part.hears = dict(self.state), self.received, self.hears
        part.clocks, part.latest = dict(self.clocks), self.latest
        part.obstacles = dict(self.obstacles)
        for name in devices:
            if name in self.interests:
                part.interests[name] = self.interests.pop(name)
            if name in self.members:
                part.members[name] = self.members.pop(name)
                part.members[name].site = part
        return part

    def join(self, part: Site) -> None:
        """Heal a partition, and merge the state of the other side."""
        for member in part.members.values():
            member.site = self
        self.members.update(part.members)
        self.interests.update(part.interests)
        for topic, clock in part.clocks.items():
            if clock > self.clocks.get(topic, 0):
                self.state[topic], self.clocks[topic] = part.state[topic], clock
        for topic, event in part.obstacles.items():
            if version_of(event) > version_of(self.obstacles.get(topic, b"{}")):
                self.obstacles[topic] = event
        self.away.clear()

    def write(self, topic: str, payload: bytes) -> None:
        """Publish a retained value in this site."""
        clock = max(self.clock.now_ns, self.clocks.get(topic, 0) + 1)
        self.state[topic], self.clocks[topic] = payload, clock
        self.pass_on(topic, payload, clock)

    def report(self, topic: str, event: bytes) -> None:
        """Publish an event of an obstacle in this site."""
        self.obstacles[topic] = event
        self.pass_on(topic, event)

    def pass_on(self, topic: str, payload: bytes, clock: int = 0) -> None:
        """Deliver a message, such as a reading, to all gateways of this site."""
        for member in self.members.values():
            self.clock.after(MESH_MS, partial(member.on_mesh, topic, payload, clock))

    def want(self, device: str, *filters: str) -> None:
        """Replace a device's subscription interests, and drop its received state that no longer matches."""
        before = self.interests.get(device, SubscriptionInterest((), "0"))
        self.interests[device] = SubscriptionInterest(filters, f"{int(before.since) + 1}")
        if device in self.latest:
            self.latest[device].keep_only(list(filters))
            matchers = [topic_matcher(each) for each in filters]
            received = self.received[device]
            for topic in [each for each in received if not any(m(each) for m in matchers)]:
                del received[topic]


class SimulatedGateway:
    """A gateway, with its connection and its view of the mesh (`SiteView`).

    Args:
        site: The gateway's site.
        name: The gateway's device name.
        broker: The backbone broker.
        bytes_s_max: Maximum export rate to other sites, in bytes per second.
    """

    tick_ms = TICK_MS

    def __init__(
        self, site: Site, name: str, broker: Backbone, *, bytes_s_max: float = 1e9
    ) -> None:
        self.site = site
        self.name = name
        self.is_alive = True
        self.has_path = True
        """Whether packets reach the broker."""
        self._clock, self._broker = site.clock, broker
        self._is_connected = False
        self._waiting: list[Callable[[], None]] | None = None
        """Actions deferred until the end of a pause; None while the device runs."""
        self.sent_bytes = self.received_bytes = 0
        """Traffic to and from the broker, headers included."""
        site.members[name] = self
        self.gateway = Gateway(
            name,
            site.name,
            self,
            f"{name}-{self._clock.now_ns}",
            bytes_s_max=bytes_s_max,
            now_ns=self._clock.now_ns,
        )
        self._clock.after(self._clock.random.uniform(0, self.tick_ms), self._tick)
        self._clock.after(broker.delay_ms, self._dial)

    # The `SiteView` that the gateway reads.

    def current(self, topic_filter: str) -> list[SiteMessage]:
        """See `SiteView`."""
        clocks, matches = self.site.clocks, topic_matcher(topic_filter)
        return [
            SiteMessage(topic, payload, clocks.get(topic, 0))
            for topic, payload in (*self.site.state.items(), *self.site.obstacles.items())
            if matches(topic)
        ]

    def wanted(self) -> dict[str, SubscriptionInterest]:
        """See `SiteView`."""
        return self.site.interests

    def summary(self) -> SiteSummary:
        """See `SiteView`."""
        away = tuple(sorted(self.site.away))
        devices = {"up": len(self.site.members), "lost": len(away)} if away else {}
        at_ms = self._clock.now_ns // MS
        return SiteSummary(by=self.name, at_ms=at_ms, devices=devices, missing=away)

    def knows(self, device: str) -> bool:
        """See `SiteView`."""
        return device in self.site.members or device in self.site.away

    def is_revoked(self, device: str) -> bool:
        """See `SiteView`."""
        return device in self.site.revoked

    # Faults.

    def stop(self) -> None:
        """Shut down cleanly."""
        self._do(self.gateway.leave())
        self.is_alive = self._is_connected = False
        self._clock.after(self._broker.delay_ms, lambda: self._broker.disconnect(self))

    def kill(self) -> None:
        """End at once, as after `kill -9`; the kernel closes the connection."""
        self.is_alive = self._is_connected = False
        self._broker.disconnect(self)

    def pause(self) -> None:
        """Stop running for a while, as a suspended machine does."""
        if self._waiting is None:
            self._waiting = []

    def resume(self) -> None:
        """Resume, and first handle everything that arrived during the pause."""
        waiting, self._waiting = self._waiting or [], None
        for action in waiting:
            action()

    def _waits(self, action: Callable[[], None]) -> bool:
        """Defer an action if the device is paused. Return whether it was deferred."""
        if self._waiting is not None:
            self._waiting.append(action)
        return self._waiting is not None

    def _is_behind(self) -> bool:
        if self._is_connected and self.gateway.is_behind(self._clock.now_ns):
            self._broker.disconnect(self)
            self.lose_connection()
            return True
        return False

    def cut_off(self) -> None:
        """Let the path to the broker hang."""
        self.has_path = False
        self._clock.after(SILENT_MS, self._notice_silence)

    def find_path(self) -> None:
        """Restore the path to the broker. The old connection is lost, with everything sent meanwhile."""
        if not self.has_path:
            self._notice_silence()
            self.has_path = True

    def _notice_silence(self) -> None:
        if not self.has_path:
            self._broker.disconnect(self)
            self.lose_connection()

    def lose_connection(self) -> None:
        """Handle a closed connection, and dial again."""
        if self.is_alive and self._is_connected:
            self._is_connected = False
            self.gateway.disconnected(self._clock.now_ns)
            self._clock.after(self._clock.random.uniform(100, DIAL_MS_MAX), self._dial)

    def _dial(self) -> None:
        if not self.is_alive or self._is_connected:
            return
        if not self.has_path or not self._broker.is_up:
            self._clock.after(DIAL_MS_MAX, self._dial)
            return
        self._broker.connect(self)
        self._is_connected = True
        self.gateway.connected(self._clock.now_ns)
        self._act()

    # Events.

    def _tick(self) -> None:
        if self.is_alive and not self._waits(self._tick):
            self._is_behind()
            self.gateway.tick(self._clock.now_ns)
            self._act()
            self._clock.after(self.tick_ms, self._tick)

    def on_backbone(self, message: SiteMessage) -> None:
        """Handle a message from the broker."""
        if self._waits(partial(self.on_backbone, message)) or self._is_behind():
            return
        if self.is_alive and self._is_connected and self.has_path:
            self.received_bytes += _wire_bytes(message)
            self.gateway.on_backbone(message, self._clock.now_ns)
            self._act()

    def on_mesh(self, topic: str, payload: bytes, clock: int = 0) -> None:
        """Handle a message from the mesh."""
        if self.is_alive and not self._waits(partial(self.on_mesh, topic, payload, clock)):
            self.gateway.on_mesh(topic, payload, self._clock.now_ns, clock)
            self._act()

    def on_announcement(self, sender: str, payload: bytes) -> None:
        """Handle an announcement from another gateway."""
        if self.is_alive and not self._waits(partial(self.on_announcement, sender, payload)):
            self.gateway.on_announcement(sender, payload, self._clock.now_ns)
            self._act()

    def _act(self) -> None:
        self._do(self.gateway.take(self._clock.now_ns, 1e9))

    def _do(self, commands: list[Command]) -> None:
        for command in commands:
            self._do_one(command)

    def _do_one(self, command: Command) -> None:
        broker, after = self._broker, self._clock.after
        match command:
            case PublishAnnouncement(payload):
                self._announce_role(payload)
            case DeviceDelivery(device, messages):
                self._hand(device, messages)
            case _ if not self.has_path:
                pass
            case Subscribe(filters):
                after(broker.delay_ms, lambda: broker.subscribe(self, filters))
            case Unsubscribe(filters):
                after(broker.delay_ms, lambda: broker.unsubscribe(self, filters))
            case Publish(message, retained):
                self.sent_bytes += _wire_bytes(message)
                after(broker.delay_ms, lambda: broker.publish(self, message, retained=retained))
            case Synchronise():
                # The broker's answer follows everything that it has sent before.
                after(broker.delay_ms, lambda: after(broker.delay_ms, self._synchronised))

    def _announce_role(self, payload: bytes) -> None:
        """Publish an announcement in the mesh."""
        for other in self.site.members.values():
            self._clock.after(MESH_MS, partial(other.on_announcement, self.name, payload))

    def _hand(self, device: str, messages: list[SiteMessage]) -> None:
        """Deliver messages to a subscribing device, and call `_handed` when it has confirmed them."""
        arrived = device not in self.site.away
        if arrived:
            received = self.site.received.setdefault(device, {})
            latest = self.site.latest.setdefault(device, LastValueCache())
            for message in messages:
                if latest.put(message, self._clock.now_ns):
                    received[message.topic] = message.payload
                    self.site.hears(device, message)
        self._clock.after(2 * MESH_MS, lambda: self._handed(device, arrived=arrived))

    def _handed(self, device: str, *, arrived: bool = True) -> None:
        if self.is_alive and not self._waits(partial(self._handed, device, arrived=arrived)):
            self.gateway.importer.on_delivery_result(device, self._clock.now_ns, arrived=arrived)
            self._act()

    def _synchronised(self) -> None:
        if self._waits(self._synchronised):
            return
        if self.is_alive and self._is_connected and self.has_path:
            self.gateway.synchronised(self._clock.now_ns)
            self._act()


def version_of(event: bytes) -> int:
    """Return the version of an obstacle's event."""
    return int(msgspec.json.decode(event).get("version", 0))


def _wire_bytes(message: SiteMessage) -> int:
    return len(message.topic) + len(message.payload) + PACKET_BYTES
