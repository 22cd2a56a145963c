"""A swarm of rovers that are short of CPU time: how much they send, compared with the same swarm on quick boards.

All rovers are linked. Each sends heartbeats, a count, the moves of an obstacle, and three sampled topics that nobody
reads. The checker sees only the frames on the links.
"""

from __future__ import annotations

from collections import deque
from itertools import combinations
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.link.link_role import NEUTRAL
from sim.network import Network
from sim.publishing import grouped

if TYPE_CHECKING:
    from sim.device import Device
    from sim.path import Path

__all__ = ["Load", "LoadedSwarm"]

HEADER_BYTES: Final = 105
"""What IP, TCP, TLS and MQTT add to a frame."""
STEP_MS: Final = 100
RUNNING_MS: Final = 500
"""The mean time between two pauses of a device."""
SAMPLED_MS: Final = {"inference": 2_000, "sensor": 2_000, "tracks": 1_500}


class Load(NamedTuple):
    """What slows the rovers down."""

    latency_ms: tuple[float, float] = (1, 2)
    """The minimum and the mean."""
    pause_ms: tuple[float, float] = (0, 0)
    """The shortest and the longest time for which other processes take a device's CPU."""
    frame_ms: float = 0
    """The CPU time for a received frame. Other frames wait meanwhile."""


class LoadedSwarm(Network):
    """Rovers that are under a load from their start, so that their trees and mutes must form under it."""

    def __init__(self, size: int, load: Load, seed: int) -> None:
        names = [f"r{number}" for number in range(size)]
        self.load = load
        self._unread: dict[str, deque[tuple[Path, int, bytes]]] = {name: deque() for name in names}
        self._paused: dict[str, int] = {}
        """By device: when its pause ends."""
        self._reading: set[str] = set()
        super().__init__(
            names,
            combinations(names, 2),
            seed,
            latency_ms=load.latency_ms,
            recording=False,
            media=dict.fromkeys(names, NEUTRAL),
        )
        for name in names:
            for kind, interval_ms in SAMPLED_MS.items():
                self.devices[name].running.sample(f"flock/v1/s/{kind}/{name}", interval_ms)
            self.after(self.random.uniform(500, 600), self._step, (name, self.random.randrange(10)))
            self._resume(name)

    def measure_kb_s(self, duration_ms: int) -> float:
        """Run, and return the traffic of the whole swarm."""
        frames, frame_bytes = self.frames, self.frame_bytes
        self.run(duration_ms)
        return (
            self.frame_bytes - frame_bytes + HEADER_BYTES * (self.frames - frames)
        ) / duration_ms

    def turn(self, name: str) -> None:
        """End a turn of a device, unless it is paused."""
        if name not in self._paused:
            super().turn(name)

    def _timer(self, what: tuple[Device, int, int]) -> None:
        if what[0].name in self._paused:
            self.at(self._paused[what[0].name] + MS, self._timer, what)
        else:
            super()._timer(what)

    def _pause(self, name: str) -> None:
        self._paused[name] = self.now_ns + int(self.random.uniform(*self.load.pause_ms) * MS)
        self.at(self._paused[name], self._resume, name)

    def _resume(self, name: str) -> None:
        self._paused.pop(name, None)
        self.turn(name)
        if name not in self._reading:
            self._read(name)
        self.after(self.random.expovariate(1 / RUNNING_MS), self._pause, name)

    def _receive(self, path: Path, frame: bytes) -> None:
        self._unread[path.target].append((path, path.session, frame))
        if path.target not in self._reading:
            self._read(path.target)

    def _read(self, name: str) -> None:
        self._reading.discard(name)
        while self._unread[name] and name not in self._paused:
            path, session, frame = self._unread[name].popleft()
            if session == path.session:
                super()._receive(path, frame)
                self._reading.add(name)
                self.at(self.now_ns + int(self.load.frame_ms * MS), self._read, name)
                return

    def _step(self, what: tuple[str, int]) -> None:
        name, step = what

        def send(kind: str, size_bytes: int, **options: Any) -> None:
            topic, payload = f"flock/v1/s/{kind}/{name}", self.random.randbytes(size_bytes)
            self.devices[name].running.publish(topic, payload, self.now_ns, **grouped(**options))

        send("inference", 110, priority=3, lifetime_ms=1_000)
        if step % 2 == 0:
            send("sensor", 60, priority=3, lifetime_ms=3_000)
            send("tracks", 100, priority=2, lifetime_ms=1_499)
        if step % 5 == 0:
            send(
                "obstacle", 130, qos=1, priority=1, lifetime_ms=5_000, floods=False, is_update=True
            )
        if step % 10 == 3:
            send("count", 60, qos=1, retained=True)
        if step % 10 == 7:
            send("heartbeat", 70, priority=3, lifetime_ms=3_000)
        self.turn(name)
        self.after(STEP_MS, self._step, (name, step + 1))
