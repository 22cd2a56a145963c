"""Checks leaves by their outcome: the same seed runs with and without them, and delays and losses are compared.

Every robot and one camera publish readings, users' messages at QoS 0 and 1, and flooded events. The checker sees only
when each message reaches each of these devices. The run without leaves has the same links and faults.
"""

from __future__ import annotations

from collections import Counter
from itertools import combinations
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq_broker.mesh.forwarding import tree, uplink_plan
from flockmq_broker.mesh.forwarding.attachments import Attachments
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.link.link_role import WIRED, WIRELESS
from sim.faults.plants import PlantedBug
from sim.network import Network
from sim.path import PathConditions
from sim.randomness import stream
from sim.watcher import Watcher

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_broker.mesh.events import DeliveryEvent

__all__ = ["FLEETS", "PLANTS", "Comparison"]


class Fleet(NamedTuple):
    """The numbers of robots on Wi-Fi, of wired cameras in their hall, and of wired PCs in a distant office."""

    robots: int
    cameras: int
    pcs: int


FLEETS: Final = {
    "swarm": Fleet(5, 0, 0),
    "swarm and pc": Fleet(5, 0, 1),
    "swarm and office": Fleet(5, 0, 2),
    "swarm and camera": Fleet(5, 1, 1),
    "small hall": Fleet(3, 3, 0),
    "large swarm and office": Fleet(9, 0, 3),
    "hall": Fleet(6, 5, 1),
    "large hall": Fleet(12, 10, 2),
}
KINDS: Final[dict[str, dict[str, Any]]] = {
    "reading": {"priority": 3, "lifetime_ms": 3_000},
    "message": {},
    "order": {"qos": 1},
    "event": {"qos": 1, "priority": 1, "lifetime_ms": 10_000},
}
PHASES_MS: Final = {"start": 1_500, "calm": 1_000, "fault": 3_000, "return": 2_000}
"""During `fault` one device hangs, which is a wired neighbour of a robot if there is one."""
ABOUT_AS_QUICK_MS: Final = 10
FAILOVER_MS: Final = 500
"""What a failed uplink may add to a message that is not flooded: a command's usual `age_max_ms`."""
PLANTS: Final = {
    "blind-to-delay": PlantedBug(
        "all links seem short", "", uplink_plan, "_rtt_ms", lambda _: lambda _: 0
    ),
    "no-repeats": PlantedBug(
        "a spare repeats nothing", "", tree, "_repeat_withheld", lambda _: lambda *_: None
    ),
    "no-probes": PlantedBug(
        "silence goes unnoticed", "", Attachments, "_due_ns", lambda _: lambda *_: None
    ),
}


class _Delivery(NamedTuple):
    phase: str
    kind: str
    origin: str
    sent_ns: int
    receiver: str


class _Run(Watcher):
    """One fleet under one seed. Links have constant delays, so that two runs differ only by their leaves."""

    def __init__(self, fleet: Fleet, seed: int, *, has_leaves: bool) -> None:
        random = self._random = stream(seed, "swarm")
        names = [f"d{number:02}" for number in random.sample(range(99), sum(fleet))]
        robots, wired = names[: fleet.robots], names[fleet.robots :]
        cameras, pcs = wired[: fleet.cameras], wired[fleet.cameras :]
        edges = [*self._links_among(robots), *self._links_among(wired)]
        for robot in robots:
            edges += [(robot, each) for each in random.sample(cameras, min(len(cameras), 2)) + pcs]
        media = dict.fromkeys(robots, WIRELESS) | dict.fromkeys(wired, WIRED)
        self.delays_ms: dict[_Delivery, float] = {}
        network = self._network = Network(
            names, edges, seed, recording=False, watchers=[self], media=media if has_leaves else {}
        )
        office_ms = random.choice((12, 30, 100))
        for one, other in edges:
            delay_ms = random.uniform(0.2, 0.5) + office_ms * ((one in pcs) != (other in pcs))
            delay_ms += sum(random.uniform(1, 3) for each in (one, other) if each in robots)
            for path in (network.path(one, other), network.path(other, one)):
                path.conditions = PathConditions(delay_ms, 0)
        victim = random.choice([b for a, b in edges if a in robots and b in wired] or robots)
        self._users = [each for each in robots + cameras[:1] if each != victim]
        for name in self._users:
            network.devices[name].running.muting.readers.append(lambda _: True)
        network.run(300)
        self._publish("start")
        before = self._radio_frames(robots)
        self._publish("calm")
        self.calm_frames = self._radio_frames(robots) - before
        self._publish("fault", victim)
        network.restart(victim)
        self._publish("return")
        network.run(1_500)

    def _links_among(self, names: list[str]) -> list[tuple[str, str]]:
        """Return a ring with random chords: about five links for each device."""
        return [
            (names[one], names[other])
            for one, other in combinations(range(len(names)), 2)
            if other - one in {1, len(names) - 1} or self._random.random() < 5 / len(names)
        ]

    def _radio_frames(self, robots: list[str]) -> int:
        paths = [path for each in self._network.devices.values() for path in each.paths.values()]
        return sum(each.sent_frames for each in paths if {each.source, each.target} & {*robots})

    def _publish(self, phase: str, victim: str = "") -> None:
        """Publish 20 messages a second at each user. The victim hangs once the earlier phase has arrived."""
        network, random = self._network, self._random
        if victim:
            network.after(
                random.uniform(250, 350), lambda _: network.kill(victim, silent=True), None
            )
        for _ in range(PHASES_MS[phase] // 50):
            for name in self._users:
                (kind,) = random.choices(list(KINDS), (10, 7, 2, 1))
                network.publish(name, kind, f"{phase} {network.now_ns}".encode(), **KINDS[kind])
                network.run(50 / len(self._users))

    def delivered(self, now_ns: int, device: str, event: DeliveryEvent) -> None:
        for message in event.messages if device in self._users else ():
            phase, sent_ns = message.payload.decode().split()
            delivery = _Delivery(phase, message.topic, event.origin, int(sent_ns), device)
            self.delays_ms[delivery] = (now_ns - delivery.sent_ns) / MS


class Comparison:
    """The two runs of one fleet and seed."""

    def __init__(self, fleet: Fleet, seed: int) -> None:
        self._fleet = fleet
        self.with_leaves = _Run(fleet, seed, has_leaves=True)
        self.without = _Run(fleet, seed, has_leaves=False)

    def violations(self) -> Iterator[str]:
        """Yield what leaves have cost in time or messages."""
        found: Counter[str] = Counter()
        for delivery, without_ms in self.without.delays_ms.items():
            with_ms = self.with_leaves.delays_ms.get(delivery)
            if with_ms is None:
                found[f"{delivery.phase}: {delivery.kind} lost"] += 1
            elif with_ms > without_ms + self._allowed_ms(delivery):
                found[f"{delivery.phase}: {delivery.kind} late"] += 1
        yield from (f"{what} {count} times" for what, count in sorted(found.items()))

    def _allowed_ms(self, delivery: _Delivery) -> float:
        if delivery.kind == "event" or self._fleet.cameras < 2:
            return 0
        return FAILOVER_MS if delivery.phase == "fault" else ABOUT_AS_QUICK_MS
