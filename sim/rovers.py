"""A swarm of equal rovers whose agents report obstacles: how soon each rover has them, and how many frames that takes.

Each rover moves an obstacle twice a second, and now and then reports a new one right behind that move. It also counts,
and sends heartbeats. The checker sees only when each event reaches each rover.
"""

from __future__ import annotations

import math
from itertools import combinations
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.forwarding import attachments
from flockmq_broker.mesh.forwarding.forwarder import Forwarder
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.link.link_role import NEUTRAL, WIRED, WIRELESS
from sim.faults.plants import PlantedBug
from sim.network import Network
from sim.randomness import stream
from sim.watcher import Watcher

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from flockmq_broker.mesh.events import DeliveryEvent
    from sim.links import Edge

__all__ = ["GRAPHS", "PLANTS", "Rovers"]

STEP_MS: Final = 500
NEW_SHARE: Final = 0.25
"""The share of the moves that a new obstacle follows."""
SETTLE_MS: Final = 2_500


def _dense(names: list[str], random: Random) -> list[Edge]:
    """Return a ring with as many chords as the topology `nearest` makes."""
    return [
        (names[one], names[other])
        for one, other in combinations(range(len(names)), 2)
        if other - one in {1, len(names) - 1} or random.random() < 7.5 / len(names)
    ]


def _rooms(names: list[str], random: Random) -> list[Edge]:
    """Return two complete graphs that two links join, whatever the names of their ends."""
    names, half = random.sample(names, len(names)), len(names) // 2
    edges = [*combinations(names[:half], 2), *combinations(names[half:], 2)]
    return [*edges, (names[0], names[-1]), (names[1], names[-2])]


def _strip(names: list[str], random: Random) -> list[Edge]:
    """Return a row in a random order of names, in which each device reaches the next three."""
    names = random.sample(names, len(names))
    return [(one, other) for at, one in enumerate(names) for other in names[at + 1 : at + 4]]


def _relays(names: list[str], _: Random) -> list[Edge]:
    return [(names[0], names[1]), *[(relay, leaf) for relay in names[:2] for leaf in names[2:]]]


GRAPHS: Final[dict[str, Callable[[list[str], Random], list[Edge]]]] = {
    "dense": _dense,
    "rooms": _rooms,
    "strip": _strip,
    "relays": _relays,
}
PLANTS: Final = {
    "all-redundant": PlantedBug(
        "no link announces reliable bundles", "", attachments, "is_redundant", lambda _: lambda _: True
    ),
    "flood-alone": PlantedBug(
        "a new obstacle waits for the move before it",
        "", Forwarder, "_push_updates", lambda _: lambda *_: None,
    ),
    "no-lifeline": PlantedBug(
        "a relay does not notice that the other is silent",
        "", attachments.Attachments, "_due_ns", lambda _: lambda *_: None,
    ),
}  # fmt: skip


class Rovers(Watcher):
    """A swarm whose trees have formed. In the graph `relays`, the first two rovers are the relays."""

    def __init__(self, size: int, graph: str, seed: int) -> None:
        self._random = stream(seed, "rovers")
        self.names = [f"r{number:02}" for number in range(size)]
        self.edges = [(min(each), max(each)) for each in GRAPHS[graph](self.names, self._random)]
        media = dict.fromkeys(self.names, NEUTRAL)
        if graph == "relays":
            media = dict.fromkeys(self.names, WIRELESS) | dict.fromkeys(self.names[:2], WIRED)
        self.network = Network(
            self.names, self.edges, seed, latency_ms=(1, 1.5), recording=False, watchers=[self], media=media
        )  # fmt: skip
        self._delays_ms: dict[tuple[str, bytes, str], float] = {}
        """By kind, event and receiver; infinite until it has arrived."""
        self._is_measuring = False
        for name in self.names:
            self.network.after(self._random.uniform(0, STEP_MS), self._step, (name, 0))
        self.network.run(SETTLE_MS)

    def measure(self, duration_ms: int) -> dict[str, list[float]]:
        """Run, and return the sorted delays in ms of the `new` and the `moved` obstacles of that time."""
        self._delays_ms, self._is_measuring = {}, True
        self.network.run(duration_ms)
        self._is_measuring = False
        for _ in range(SETTLE_MS // 100):
            if math.inf in self._delays_ms.values():
                self.network.run(100)
        return {
            kind: sorted(ms for (of, _, _), ms in self._delays_ms.items() if of == kind)
            for kind in ("new", "moved")
        }

    def measure_silence(self, edge: Edge) -> dict[str, list[float]]:
        """Return what `measure` does while one link is silent. Afterwards the link is made anew."""
        for ends in (edge, edge[::-1]):
            self.network.block(*ends, blocked=True)
        delays_ms = self.measure(2 * STEP_MS)
        self.network.disconnect(edge)
        for ends in (edge, edge[::-1]):
            self.network.block(*ends, blocked=False)
        self.network.connect(edge)
        self.network.run(2 * STEP_MS)
        return delays_ms

    def _step(self, what: tuple[str, int]) -> None:
        (name, step), network = what, self.network
        self._report(name, "moved")
        if self._random.random() < NEW_SHARE:
            self._report(name, "new")
        network.after(self._random.uniform(0, STEP_MS), self._keep_books, what)
        network.after(STEP_MS, self._step, (name, step + 1))

    def _keep_books(self, what: tuple[str, int]) -> None:
        name, step = what
        if step % 2:
            self.network.publish(name, f"flock/v1/s/count/{name}/n", b"1", qos=1, retained=True)
        else:
            topic = f"flock/v1/s/heartbeat/{name}"
            self.network.publish(name, topic, b"{}", priority=3, lifetime_ms=3_000)

    def _report(self, name: str, kind: str) -> None:
        payload, is_update = f"{name} {self.network.now_ns}".encode(), kind == "moved"
        for receiver in self.names if self._is_measuring else ():
            if receiver != name:
                self._delays_ms[kind, payload, receiver] = math.inf
        floods = not is_update or self.network.devices[name].running.fleet_size.is_small
        self.network.publish(
            name, kind, payload, qos=1, priority=1, lifetime_ms=5_000, floods=floods, is_update=is_update
        )  # fmt: skip

    def delivered(self, now_ns: int, device: str, event: DeliveryEvent) -> None:
        """Note the delays of obstacles."""
        for message in event.messages:
            if (key := (message.topic, message.payload, device)) in self._delays_ms:
                self._delays_ms[key] = (now_ns - int(message.payload.split()[1])) / MS
