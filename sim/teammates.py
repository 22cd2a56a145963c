"""Teammates on the simulated network: robots send each other their poses as datagrams, while things go wrong.

Each round has one fault, during which no pose may come twice, out of order, or seem newer than it is, and none may
be missing for long, nor may a heartbeat. In the calm time that follows, the links must carry only resource usage.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import combinations, permutations
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.clocks.peer_clock import PeerClock
from flockmq_broker.mesh.delivery.delivery import BundleDelivery
from flockmq_broker.mesh.forwarding.muting import Muting
from flockmq_broker.mesh.forwarding.team import Team
from flockmq_broker.mesh.forwarding.tree import BroadcastTrees
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.link.datagram_channel import Channel
from flockmq_broker.mesh.link.shared_frames import is_heartbeat
from flockmq_broker.mesh.tables.interests import UseLinks
from sim.datagrams import DatagramNetwork, NoCipher
from sim.device import NEVER_NS
from sim.faults.plants import PlantedBug
from sim.randomness import stream
from sim.watcher import Watcher

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_broker.mesh.events import DeliveryEvent

__all__ = ["AGES_MAX_MS", "PLANTS", "TeamRun"]

ROBOTS: Final = ("r0", "r1", "r2", "r3")
PERIOD_MS: Final = 100
AGES_MAX_MS: Final = {
    "clock steps ahead": 150,
    "clock steps back": 150,
    "udp lossy": 650,
    "udp blocked": 650,
    "keys revoked": 650,
    "direct path dies": 650,
    "restart": 650,
    "restart without disk": 650,
}
"""By fault: the age that no robot's newest pose of another may reach. A restart itself takes 300 ms."""
SETTLE_MS: Final = 10_000
"""Datagrams are distrusted for 5 s, and mutes then spread by one link a second."""
SILENCE_MS_MAX: Final = 3_100
"""The longest time between two heartbeats. A device counts as lost after 4 s or more."""
HOUR_MS: Final = 3_600_000

PLANTS: Final = {
    "no-grafts": PlantedBug(
        "no relay takes over", "", BroadcastTrees, "graft_others", lambda _: lambda *_: None
    ),
    "always-bundles": PlantedBug(
        "links carry every pose", "", Muting, "on_datagram", lambda _: lambda *_: None
    ),
    "never-bundles": PlantedBug(
        "links carry only samples", "", Muting, "is_muted_by_all", lambda _: lambda *_: True
    ),
    "no-team": PlantedBug(
        "links carry every heartbeat", "", Team, "carries", lambda _: lambda *_: False
    ),
    "lasting-team": PlantedBug(
        "heartbeats stay on dead datagrams",
        "",
        Team,
        "carries",
        lambda _: lambda _team, _lane, messages, _now_ns: is_heartbeat(messages[0]),
    ),
    "repeats": PlantedBug(
        "a pose comes both ways", "", BundleDelivery, "_is_newest", lambda _: lambda *_: True
    ),
    "dated-on-arrival": PlantedBug(
        "poses seem newer than they are",
        "",
        PeerClock,
        "at_least_ns",
        lambda real: lambda clock, at_ns: real(clock, at_ns) + 5 * MS,
    ),
}


class _Poses(Watcher):
    """Follows the newest pose that each robot has of each other. Its payload is its true time."""

    def __init__(self) -> None:
        self.violations: list[str] = []
        self._newest_ns: dict[tuple[str, str], int] = {}
        self._oldest_ns: dict[tuple[str, str], int] = defaultdict(int)
        self._heartbeat_ns: dict[tuple[str, str], int] = {}

    def delivered(self, now_ns: int, device: str, event: DeliveryEvent) -> None:
        pair = device, event.origin
        for message in event.messages if device != event.origin else ():
            if message.topic == event.origin:
                true_ns, before_ns = int(message.payload), self._newest_ns.get(pair, now_ns)
                if pair in self._newest_ns and true_ns <= before_ns:
                    self.violations.append(f"{device} got no newer pose of {event.origin}")
                if event.published_ns > true_ns + MS:  # bundles count whole milliseconds
                    self.violations.append(f"a pose of {event.origin} seemed too new to {device}")
                self._oldest_ns[pair] = max(self._oldest_ns[pair], now_ns - before_ns)
                self._newest_ns[pair] = true_ns
            elif "/heartbeat/" in message.topic:
                if now_ns - self._heartbeat_ns.get(pair, now_ns) > SILENCE_MS_MAX * MS:
                    self.violations.append(f"{device} has missed heartbeats of {event.origin}")
                self._heartbeat_ns[pair] = now_ns

    def take_oldest_ms(self, now_ns: int) -> int:
        """Return the greatest age that a newest pose has reached, and start anew."""
        ages_ns = [*self._oldest_ns.values(), now_ns - min(self._newest_ns.values())]
        self._oldest_ns.clear()
        return max(ages_ns) // MS


class TeamRun:
    """One seed: four robots that all have links and channels to each other. The faults strike the first."""

    def __init__(self, seed: int) -> None:
        self._random, self._poses = stream(seed, "teammates"), _Poses()
        self._network = DatagramNetwork(
            ROBOTS, list(combinations(ROBOTS, 2)), seed, watchers=[self._poses]
        )
        self._channels = 0
        for robot in ROBOTS:
            self._join(robot)
        self._open_channels(ROBOTS)
        self.oldest_ms: dict[str, int] = {}
        """By fault: the greatest age that a robot's newest pose of another has reached."""

    def violations(self) -> Iterator[str]:
        """Run, and yield each broken promise."""
        network = self._network
        for fault in self._random.sample(list(AGES_MAX_MS), len(AGES_MAX_MS)):
            self._publish(SETTLE_MS)
            before = self._bundles()
            self._publish(5_000)
            # Each robot sends each other its resources once, and a relay may send a second copy.
            if (bundles := self._bundles() - before) > 2 * len(ROBOTS) * (len(ROBOTS) - 1):
                yield f"before {fault}: the links have carried {bundles} bundles"
            self._poses.take_oldest_ms(network.now_ns)
            network.after(self._random.uniform(0, PERIOD_MS), self._begin, fault)
            self._publish(4_000)
            age_ms = self.oldest_ms[fault] = self._poses.take_oldest_ms(network.now_ns)
            if age_ms >= AGES_MAX_MS[fault]:
                yield f"{fault}: a pose became {age_ms} ms old"
            network.air.loss = 0
            network.unreachable.clear()
            self._open_channels(ROBOTS[:1])
        yield from self._poses.violations

    def _join(self, robot: str) -> None:
        mesh = self._network.devices[robot].running
        mesh.sample(robot, 2_000)
        for other in ROBOTS:
            if other != robot:
                mesh.interests.add(other, other, NEVER_NS, UseLinks.AFTER_OUTAGE)

    def _open_channels(self, robots: tuple[str, ...]) -> None:
        for origin, reader in permutations(ROBOTS, 2):
            if origin in robots or reader in robots:
                self._channels += 1
                self._network.open_channel(
                    Channel(reader, self._channels, NoCipher(self._channels)),
                    Channel(origin, self._channels, NoCipher(self._channels)),
                )

    def _publish(self, for_ms: int) -> None:
        network = self._network
        for _ in range(for_ms // PERIOD_MS):
            for name in self._running():
                network.publish(name, name, b"%d" % network.now_ns, lifetime_ms=2_500)
            network.run(PERIOD_MS // 2)
            for kind, period_ms in ("heartbeat", 1_000), ("resources", 5_000):
                for name in self._running() if network.now_ns // MS % period_ms < PERIOD_MS else ():
                    topic = f"flock/v1/yard/{kind}/{name}"
                    network.publish(name, topic, b"", priority=3, lifetime_ms=3_000)
            network.run(PERIOD_MS // 2)

    def _running(self) -> list[str]:
        return [name for name in ROBOTS if self._network.devices[name].mesh is not None]

    def _begin(self, fault: str) -> None:
        network, (robot, other, *_) = self._network, ROBOTS
        if fault.startswith("clock"):
            step_ms = HOUR_MS if fault.endswith("ahead") else -HOUR_MS
            skew_ms = network.devices[robot].wall_skew_ms + step_ms
            network.set_wall_clock(robot, skew_ms=skew_ms, synchronised=True)
        elif fault.startswith("udp"):
            network.air.loss = 0.1 if fault == "udp lossy" else 1
        elif fault == "keys revoked":
            sender = network.devices[robot].running.datagram_sender
            for receiver in list(sender.receivers.values()):
                sender.remove(receiver.channel)
        elif fault == "direct path dies":
            for pair in (robot, other), (other, robot):
                network.unreachable.add(pair)
                network.clog(*pair, network.now_ns + 4_000 * MS)
        else:
            network.kill(robot, disk_lost=fault == "restart without disk")
            network.after(300, self._restart, robot)

    def _restart(self, robot: str) -> None:
        self._network.restart(robot)
        self._join(robot)

    def _bundles(self) -> int:
        return sum(
            peer.bundles_out
            for device in self._network.devices.values()
            for peer in device.running.statistics().peers
        )
