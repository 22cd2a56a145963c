"""Publishes a random workload: reliable and best-effort, retained or not, with or without a lifetime, of all sizes.

The workload has its own random stream. A publish that the mesh refuses (`MeshFullError`) is counted and not repeated.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from flockmq_broker.mesh.events import MeshFullError
from flockmq_broker.mesh.limits import MS
from sim.publishing import grouped
from sim.randomness import stream
from sim.watcher import PublishedMessage

if TYPE_CHECKING:
    from sim.ledger import Ledger
    from sim.network import Network

__all__ = ["Workload"]


BULK: Final = 0.98
"""Random draws at or above this threshold select a long message, which is never part of a burst."""
LARGE_FROM: Final = 140_000
"""Long messages of at least this size are doubled, so that they are too long for one bundle."""


class Workload:
    """Publishes at exponential intervals while it is active.

    Args:
        network: The network to publish in.
        ledger: Provides the payloads, which start with a serial number.
        seed: The seed of the run.
        rate: Publishes per second in the whole fleet.
        burst: The maximum number of messages in one turn.
        plain: Publish only reliable messages of about 100 bytes.
    """

    def __init__(
        self,
        network: Network,
        ledger: Ledger,
        seed: int,
        *,
        rate: float,
        burst: int = 1,
        plain: bool = False,
    ) -> None:
        self._network = network
        self._ledger = ledger
        self._random = stream(seed, "workload")
        self._rate = rate
        self._burst = burst
        self._plain = plain
        self._active = False
        self._names = list(network.devices)
        self.refused = 0
        self._next()

    def start(self) -> None:
        """Start or continue publishing."""
        self._active = True

    def stop(self) -> None:
        """Pause publishing."""
        self._active = False

    def publish(self, name: str, topic: str, size_bytes: int = 0, **options: Any) -> bool:
        """Publish in a device's present turn. Returns False if the mesh refused.

        Args:
            name: The device.
            topic: The topic.
            size_bytes: Minimum size of the payload; negative for a deletion.
            options: Those of `grouped`.
        """
        network, ledger = self._network, self._ledger
        payload = b"" if size_bytes < 0 else ledger.payload(size_bytes)
        mesh = network.devices[name].running
        rank = options.get("rank", 0)
        if not payload and (present := mesh.retained.get(topic)) is not None:
            rank = present.rank
        try:
            clock = mesh.publish(topic, payload, network.now_ns, **grouped(**options))
        except MeshFullError:
            self.refused += 1
            return False
        message = PublishedMessage(
            ledger.next_serial,
            name,
            network.now_ns,
            topic,
            options.get("qos", 0),
            options.get("retained", False),
            options.get("priority", 2),
            options.get("lifetime_ms", 0),
            clock,
            rank,
            not payload,
            to=options.get("to", ""),
        )
        for watcher in network.watchers:
            watcher.published(network.now_ns, message)
        return True

    def _next(self) -> None:
        delay_ns = int(self._random.expovariate(self._rate) * 1000 * MS)
        self._network.at(self._network.now_ns + delay_ns, self._publish_random)

    def _publish_random(self, _: None) -> None:
        name = self._random.choice(self._names)
        kind = self._random.random()
        count = self._random.randint(1, self._burst)
        if self._active and self._network.devices[name].mesh is not None:
            for _index in range(1 if kind >= BULK else count):
                self._publish_kind(name, kind)
            self._network.turn(name)
        self._next()

    def _publish_kind(self, name: str, kind: float) -> None:
        random = self._random
        size = random.randint(0, 150)
        priority = random.randint(0, 4)
        number = random.randint(0, 5)
        if self._plain:
            self.publish(name, f"t/{name}", 100, qos=1)
        elif kind < 0.45:
            self.publish(name, f"t/{name}", size, qos=1, priority=priority)
        elif kind < 0.55:
            lifetime_ms = random.choice([50, 500, 5_000])
            self.publish(name, f"e/{name}", size, qos=1, priority=1, lifetime_ms=lifetime_ms)
        elif kind < 0.75:
            delete = random.random() < 0.4
            rank = random.choice([0, 0, 0, 1])
            self.publish(
                name, f"r/{number}", -1 if delete else size, qos=1, retained=True, rank=rank
            )
        elif kind < 0.77:
            to = random.choice([other for other in self._names if other != name])
            self.publish(name, f"c/{to}/{name}", size, qos=1, lifetime_ms=2_000, to=to)
        elif kind < 0.8:
            self.publish(name, f"r/{name}/{number}", size, qos=0, retained=True, priority=3)
        elif kind < BULK:
            self.publish(name, f"f/{name}/{number}", size, priority=3, lifetime_ms=3_000)
        elif (size := random.randint(40_000, 200_000)) < LARGE_FROM:
            self.publish(name, f"t/{name}", size, qos=1, priority=4)
        elif number % 2:
            self.publish(name, f"t/{name}", 2 * size, qos=1, priority=4)
        else:
            self.publish(name, f"r/{number}", 2 * size, qos=1, retained=True)
