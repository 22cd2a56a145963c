"""Sending by interest on the simulated network: readers come and go while links and devices fail.

Each round has a fault and a change of readers, a time to settle, and a calm time in which the promises are checked.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final

from flockmq_broker.mesh.forwarding.muting import Muting
from flockmq_broker.mesh.forwarding.tree import BroadcastTrees
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.link.peer_mutes import PeerMutes
from flockmq_broker.mesh.tables.sampler import Sampler
from sim import graphs
from sim.faults.plants import PlantedBug
from sim.network import Network
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["PLANTS", "InterestRun"]

PERIOD_MS: Final = 100
SAMPLE_MS: Final = 2_000
SETTLE_MS: Final = {"none": 100, "cut": 500, "loss": 3_000, "stall": 3_000, "restart": 3_000}
"""By fault: how long after its end a reader may still miss a message."""


def _returns(value: object) -> Any:
    return lambda _: lambda *_, **__: value


PLANTS: Final = {
    "selfish-relay": PlantedBug(
        "a relay mutes what its children read",
        "",
        BroadcastTrees,
        "is_child",
        _returns(value=False),
    ),
    "slow-unmute": PlantedBug(
        "a mute ends only with the next timer", "", Muting, "_unmute", _returns(None)
    ),
    "deaf-to-grafts": PlantedBug(
        "a new child's interest waits for a timer", "", Muting, "follow_trees", _returns(None)
    ),
    "no-samples": PlantedBug(
        "every message may be skipped", "", Sampler, "may_skip", _returns(value=True)
    ),
    "no-last-value": PlantedBug(
        "a pause repeats nothing", "", Sampler, "next_ns", lambda _: lambda it: it.skipped.clear()
    ),
    "ignores-mutes": PlantedBug(
        "muted topics are sent in full", "", PeerMutes, "covers", _returns(value=False)
    ),
}


class InterestRun:
    """One seed. Each origin publishes numbers on a topic with its own name, and unflooded events at QoS 1."""

    def __init__(self, seed: int, devices: int = 10, origins: int = 3) -> None:
        self._random, self._names = stream(seed, "interest"), graphs.names(devices)
        self._origins = self._names[:origins]
        self._network = Network(
            self._names, graphs.random_graph(self._names, 4, self._random), seed
        )
        self._reads: dict[str, set[str]] = {name: set() for name in self._names}
        self._number = self._events = 0
        for name in self._names:
            self._set_up(name)

    def violations(self, rounds: int = 5) -> Iterator[str]:
        """Run, and yield each broken promise."""
        self._publish(5_000)
        for fault in self._random.sample(list(SETTLE_MS) * rounds, rounds):
            self._disturb(fault)
            self._publish(SETTLE_MS[fault])
            first = self._number + 1
            self._publish(4_000)
            yield from (f"after {fault}: {each}" for each in self._check_calm(first))
        self._network.run(1_000)
        yield from self._check_end()
        for reads in self._reads.values():
            reads.clear()
        self._publish(10_000)
        first = self._number + 1
        self._publish(2 * SAMPLE_MS)
        for (name, origin), numbers in self._received().items():
            if name != origin and sum(each >= first for each in numbers) > 3:
                yield f"{name} gets more than samples of {origin}, which nobody reads"

    def _set_up(self, name: str) -> None:
        mesh = self._network.devices[name].running
        mesh.muting.readers.append(self._reads[name].__contains__)
        mesh.sample(name, SAMPLE_MS)

    def _publish(self, for_ms: int) -> None:
        network = self._network
        for _ in range(for_ms // PERIOD_MS):
            self._number += 1
            for name in self._origins:
                network.publish(name, name, b"%d" % self._number, lifetime_ms=2_500)
                if self._number % 10 == 0:
                    self._events += 1
                    network.publish(
                        name, "event", b"", qos=1, priority=1, lifetime_ms=60_000, floods=False
                    )
                    network.publish(name, "heartbeat", b"", priority=3, lifetime_ms=3_000)
            network.run(PERIOD_MS)

    def _disturb(self, fault: str) -> None:
        network, random = self._network, self._random
        edge = random.choice(network.edges)
        if fault == "loss":
            network.loss = 0.3
        elif fault == "stall":
            network.clog(*edge, network.now_ns + 1_500 * MS)
        elif fault == "restart":
            name = random.choice(self._names[len(self._origins) :])
            network.kill(name, silent=random.random() < 0.5)
            self._publish(500)
            network.restart(name)
            self._set_up(name)
        elif fault == "cut":
            network.heal()
            self._publish(5_000)
            network.partition([edge])
            return
        for name, reads in self._reads.items():
            reads.clear()
            reads.update(each for each in self._origins if random.random() < 0.2)
            network.devices[name].running.muting.needs_review = True
            network.turn(name)
        if fault != "none":
            self._publish(1_500)
            network.loss = 0

    def _received(self) -> dict[tuple[str, str], list[int]]:
        numbers = defaultdict(list)
        for name, device in self._network.devices.items():
            for origin, _, topic, payload, _ in device.received:
                if topic == origin:
                    numbers[name, origin].append(int(payload))
        return numbers

    def _check_calm(self, first: int) -> Iterator[str]:
        for (name, origin), numbers in self._received().items():
            got = [first - 1, *(each for each in numbers if each >= first), self._number + 1]
            step = max(later - earlier for earlier, later in pairwise(got))
            if step > (1 if origin in self._reads[name] else SAMPLE_MS // PERIOD_MS):
                yield f"{name} has missed {step - 1} messages of {origin} in a row"

    def _check_end(self) -> Iterator[str]:
        for (name, origin), numbers in self._received().items():
            if numbers[-1] != self._number or numbers != sorted(set(numbers)):
                yield f"{name} lacks the last value of {origin}, or has got one twice or out of order"
        for name, device in self._network.devices.items():
            events = sum(
                topic == "event" and not rebuild for _, _, topic, _, rebuild in device.received
            )
            if events != self._events or device.gaps or device.violations:
                yield f"{name} has {events} of {self._events} events, {device.gaps}, {device.violations}"
