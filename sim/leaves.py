"""Leaves on the simulated network: robots read the reports of a camera and of each other while their ways fail.

Each round has one fault, during which no robot may wait longer for a report than a command allows, and then a calm
time, in which each value must cross the air once.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import combinations, pairwise
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.forwarding import attachments
from flockmq_broker.mesh.forwarding.attachments import Attachments
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.link.datagram_channel import Channel
from flockmq_broker.mesh.link.link_role import WIRED, WIRELESS
from flockmq_broker.mesh.tables.arrivals import Arrivals
from sim.datagrams import DatagramNetwork, NoCipher
from sim.device import NEVER_NS
from sim.faults.plants import PlantedBug
from sim.randomness import stream
from sim.watcher import Watcher

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_broker.mesh.events import DeliveryEvent

__all__ = ["FAULTS", "PLANTS", "LeafRun"]

FAULTS: Final = ("uplink dies", "udp blocked", "udp lossy", "roam", "backbone splits")
AGE_MAX_MS: Final = 500
ROAM_MS: Final = 150
"""A roam with fast transition (802.11r), and some margin."""
SETTLE_MS: Final = 11_000
"""Datagrams are distrusted for 5 s, and mutes then spread by one link a second."""
CAMERAS: Final = ("c0", "c1", "c2", "c3", "c4")
ROBOTS: Final = ("r0", "r1")
ORIGINS: Final = ("c4", *ROBOTS)
"""The devices that report. c4 is nobody's uplink, so it never dies."""

PLANTS: Final = {
    "trusts-datagrams": PlantedBug(
        "lost datagrams go unnoticed", "", Arrivals, "next_ns", lambda _: lambda _: None
    ),
    "always-twice": PlantedBug(
        "every value takes both ways", "", Arrivals, "needs_no_link", lambda _: lambda *_: False
    ),
    "no-probes": PlantedBug(
        "a dead uplink waits for its time-out",
        "",
        Attachments,
        "_due_ns",
        lambda _: lambda *_: None,
    ),
    "one-backbone": PlantedBug(
        "a split goes unnoticed",
        "",
        attachments,
        "plan_wired",
        lambda real: lambda _, peers: real("c0", peers),
    ),
}


class _Reports(Watcher):
    """The times at which each robot got reports, and at which these were made."""

    def __init__(self) -> None:
        self.times_ns: dict[tuple[str, str], list[tuple[int, int]]] = defaultdict(list)

    def delivered(self, now_ns: int, device: str, event: DeliveryEvent) -> None:
        for message in event.messages if device in ROBOTS and device != event.origin else ():
            if message.topic == event.origin:
                self.times_ns[device, event.origin].append((now_ns, int(message.payload)))

    def oldest_ms(self, now_ns: int) -> dict[tuple[str, str], int]:
        """Return the greatest age that each robot's newest report has reached, and start anew."""
        ages = {}
        for key, times in self.times_ns.items():
            spans = pairwise([*times, (now_ns, 0)])
            ages[key] = (
                max(next_ns - published_ns for (_, published_ns), (next_ns, _) in spans) // MS
            )
            del times[:-1]
        return ages


class LeafRun:
    """One seed: five linked cameras, and two robots that each have links to two of them and to the other robot."""

    def __init__(self, seed: int, *, has_datagrams: bool = True) -> None:
        random = self._random = stream(seed, "leaves")
        self._period_ms, self._has_datagrams = random.choice((100, 200)), has_datagrams
        self._reports, self._orders = _Reports(), 0
        edges = [*combinations(CAMERAS, 2), ("r0", "r1")]
        edges += [(each, robot) for robot in ROBOTS for each in random.sample(CAMERAS[:-1], 2)]
        media = dict.fromkeys(CAMERAS, WIRED) | dict.fromkeys(ROBOTS, WIRELESS)
        network = self._network = DatagramNetwork(
            media, edges, seed, media=media, watchers=[self._reports]
        )
        for origin in ORIGINS:
            network.devices[origin].running.sample(origin, 2_000)
            for robot in [each for each in ROBOTS if each != origin]:
                network.devices[robot].running.interests.add(origin, origin, NEVER_NS)
                if has_datagrams:
                    number, cipher = ROBOTS.index(robot), NoCipher(0)
                    network.open_channel(
                        Channel(robot, number, cipher), Channel(origin, number, cipher)
                    )
        self.oldest_ms: dict[str, int] = {}
        """By fault: the greatest age that a robot's newest report has reached."""

    def violations(self, faults: tuple[str, ...] = FAULTS) -> Iterator[str]:
        """Run, and yield each broken promise."""
        network = self._network
        self._publish(6_000)
        for fault in self._random.sample(faults, len(faults)):
            yield from (f"before {fault}: {each}" for each in self._check_calm())
            self._reports.oldest_ms(network.now_ns)
            yield from self._disturb(fault)
            ages = self._reports.oldest_ms(network.now_ns)
            self.oldest_ms[fault] = max(ages.values())
            for (robot, origin), age_ms in ages.items() if fault != "backbone splits" else ():
                if age_ms >= AGE_MAX_MS:
                    yield f"{fault}: the report of {origin} became {age_ms} ms old at {robot}"
            self._publish(SETTLE_MS)
        network.run(3_000)
        for robot in ROBOTS:
            device = network.devices[robot]
            orders = [int(each[3]) for each in device.received if each[2] == "order"]
            if sorted(orders) != list(range(self._orders)) or device.gaps or device.violations:
                yield f"{robot} has {len(orders)} of {self._orders} orders, {device.gaps}"

    def _publish(self, for_ms: int) -> None:
        network = self._network
        for _ in range(for_ms // self._period_ms):
            for name in ORIGINS:
                network.publish(name, name, b"%d" % network.now_ns, lifetime_ms=2_500)
                if network.now_ns // MS % 1_000 < self._period_ms:
                    network.publish(name, "heartbeat", b"", priority=3, lifetime_ms=3_000)
            if self._random.random() < 0.3:
                network.publish(self._random.choice(ORIGINS), "order", b"%d" % self._orders, qos=1)
                self._orders += 1
            network.run(self._period_ms)

    def _links(self, robot: str, use: str) -> list[str]:
        peers = self._network.devices[robot].running.statistics().peers
        return [peer.name for peer in peers if peer.use == use]

    def _disturb(self, fault: str) -> Iterator[str]:
        network, random = self._network, self._random
        network.after(random.uniform(0, self._period_ms), self._begin, fault)
        uplink, spares = self._links("r0", "uplink")[0], self._links("r0", "spare")
        self._publish(4_000)
        if fault == "backbone splits":
            network.publish("c4", "across", b"%d" % network.now_ns)
            across = b"%d" % network.now_ns
            self._publish(200)
            if any(across not in network.payloads(each) for each in (uplink, *spares)):
                yield "a leaf that is the only way between two parts does not relay"
        network.air.loss = 0
        network.heal()
        if network.devices[uplink].mesh is None:
            network.restart(uplink)

    def _begin(self, fault: str) -> None:
        network, uplink = self._network, self._links("r0", "uplink")[0]
        if fault == "uplink dies":
            network.kill(uplink, silent=True)
        elif fault == "backbone splits":
            network.partition([each for each in combinations(CAMERAS, 2) if uplink in each])
        else:
            network.air.loss = 0.1 if fault == "udp lossy" else 1
        if fault == "roam":
            network.after(ROAM_MS, lambda _: setattr(network.air, "loss", 0), None)
            for edge in [each for each in network.edges if "r0" in each]:
                network.clog(*edge, network.now_ns + ROAM_MS * MS)
                network.clog(*edge[::-1], network.now_ns + ROAM_MS * MS)

    def _check_calm(self) -> Iterator[str]:
        """Check for two seconds that robots relay nothing, and that values with a channel take no link."""
        for robot in ROBOTS:
            if (len(self._links(robot, "uplink")), len(self._links(robot, "spare"))) != (1, 2):
                yield f"{robot} is no leaf"
        before, orders = self._bundles(), self._orders
        self._publish(2_000)
        reports = 4 if self._has_datagrams else 2 + 2_000 // self._period_ms
        for (source, target), count in self._bundles().items():
            robot, other = (source, target) if source in ROBOTS else (target, source)
            origins = 1 if source == robot else 2
            most = origins * (reports + 2) + self._orders - orders + 1
            if count - before[source, target] > most * (other in self._links(robot, "uplink")):
                yield f"{source} has sent {count - before[source, target]} bundles to {target}"

    def _bundles(self) -> dict[tuple[str, str], int]:
        return {
            (name, peer.name): peer.bundles_out
            for name, device in self._network.devices.items()
            for peer in device.running.statistics().peers
            if name in ROBOTS or peer.name in ROBOTS
        }
