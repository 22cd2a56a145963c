"""Rovers with the workload of `bench rovers`, some of which get only a share of the CPU time that they have needed.

All rovers are linked. Each moves an obstacle twice a second, reports a new one every two seconds, counts, and sends
heartbeats and three sampled topics. The checker sees only the frames, and when each obstacle reaches each rover.
"""

from __future__ import annotations

import math
from collections import deque
from functools import partial
from itertools import combinations
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.link.link_role import NEUTRAL
from sim.overload import HEADER_BYTES, SAMPLED_MS, STEP_MS
from sim.publishing import grouped
from sim.slow_devices import SlowDevices
from sim.watcher import Watcher

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_broker.mesh.events import DeliveryEvent

__all__ = ["Period", "ThrottledRovers"]

RESTING_VALUES: Final = 12
"""The retained values of a rover that do not change, such as its status and its links."""


class Report(NamedTuple):
    """One report of an obstacle."""

    rover: str
    obstacle: str
    sent_ns: int


_Delays = dict[tuple[Report, str], float]


class Period(NamedTuple):
    """What was sent in some time."""

    kb_s: float
    frames_s: float
    delays_ms: _Delays
    """By report of an obstacle, and receiver. A delay is infinite until the report arrives, also after the period."""

    def p99_ms(self, among: Iterable[str] = ()) -> float:
        """Return the 99th percentile of all delays, or of those between the named rovers."""
        names = set(among)
        delays_ms = sorted(
            ms
            for (report, receiver), ms in self.delays_ms.items()
            if not names or {report.rover, receiver} <= names
        )
        return delays_ms[len(delays_ms) * 99 // 100]


class ThrottledRovers(Watcher):
    """A swarm whose rovers have a whole core each at first."""

    def __init__(self, size: int, seed: int) -> None:
        self.names = names = [f"r{number}" for number in range(size)]
        self._delays_ms: _Delays | None = None
        """Those of the period that is being measured."""
        self._awaited: dict[tuple[str, str], deque[tuple[Report, _Delays]]] = {}
        """By topic and receiver: the reports on their way, each with the delays of its period."""
        self._needed: dict[str, float] = {}
        """By rover: the share of a core that it used in the last period."""
        self.network = network = SlowDevices(
            names, combinations(names, 2), seed,
            latency_ms=(1, 2), recording=False, watchers=[self], media=dict.fromkeys(names, NEUTRAL),
        )  # fmt: skip
        for name in names:
            for kind, interval_ms in SAMPLED_MS.items():
                network.devices[name].running.sample(f"flock/v1/s/{kind}/{name}", interval_ms)
            for number in range(RESTING_VALUES):
                network.publish(name, f"resting/{name}/{number}", b"1", qos=1, retained=True)
            start_ms = network.random.uniform(500, 600)
            network.after(start_ms, self._step, (name, network.random.randrange(20)))

    def measure(self, duration_ms: int) -> Period:
        """Run, and return the traffic of the whole swarm and the delays of its obstacles."""
        network = self.network
        delays_ms = self._delays_ms = {}
        frames, frame_bytes = network.frames, network.frame_bytes
        cpu_ms = {name: network.cpu_ms(name) for name in self.names}
        network.run(duration_ms)
        self._delays_ms, frames = None, network.frames - frames
        self._needed = {
            name: (network.cpu_ms(name) - ms) / duration_ms for name, ms in cpu_ms.items()
        }
        kb_s = (network.frame_bytes - frame_bytes + HEADER_BYTES * frames) / duration_ms
        return Period(kb_s, 1_000 * frames / duration_ms, delays_ms)

    def throttle(self, names: Iterable[str], share: float) -> None:
        """Give rovers this share of the CPU time that they used in the last period."""
        for name in names:
            self.network.throttle(name, share * self._needed[name])

    def release(self) -> None:
        """Give each rover a whole core again."""
        for name in self.names:
            self.network.throttle(name, 1)

    def _step(self, what: tuple[str, int]) -> None:
        (name, step), network = what, self.network

        def send(kind: str, payload: bytes, **options: Any) -> None:
            network.call_soon(name, partial(self._publish, name, kind, payload, options))

        noise = network.random.randbytes
        send("inference", noise(110), priority=3, lifetime_ms=1_000)
        if step % 2 == 0:
            send("sensor", noise(60), priority=3, lifetime_ms=3_000)
            send("tracks", noise(100), priority=2, lifetime_ms=1_499)
        if step % 5 == 0:
            is_move = step % 20 > 0
            report = Report(name, "moving" if is_move else str(step), network.now_ns)
            self._expect(report)
            send(
                f"obstacle/{report.obstacle}", b"%d " % network.now_ns + noise(110),
                qos=1, priority=1, lifetime_ms=5_000, is_update=is_move,
                floods=not is_move or network.devices[name].running.fleet_size.is_small,
            )  # fmt: skip
        if step % 6 == 3:
            send("count", noise(200), qos=1, retained=True)
        if step % 10 == 7:
            send("heartbeat", noise(70), priority=3, lifetime_ms=3_000)
        network.after(STEP_MS * network.random.uniform(0.9, 1.1), self._step, (name, step + 1))

    def _publish(self, name: str, kind: str, payload: bytes, options: dict[str, Any]) -> None:
        mesh, topic = self.network.devices[name].running, f"flock/v1/s/{kind}/{name}"
        mesh.publish(topic, payload, self.network.now_ns, **grouped(**options))

    def _expect(self, report: Report) -> None:
        if self._delays_ms is not None:
            for receiver in self.names:
                if receiver != report.rover:
                    self._delays_ms[report, receiver] = math.inf
                    key = f"flock/v1/s/obstacle/{report.obstacle}/{report.rover}", receiver
                    self._awaited.setdefault(key, deque()).append((report, self._delays_ms))

    def delivered(self, now_ns: int, device: str, event: DeliveryEvent) -> None:
        """Note the delays of obstacles. A report has arrived when it or a later one of its obstacle has."""
        for message in event.messages:
            awaited = self._awaited.get((message.topic, device))
            while awaited and awaited[0][0].sent_ns <= int(message.payload.split()[0]):
                report, delays_ms = awaited.popleft()
                delays_ms[report, device] = (now_ns - report.sent_ns) / MS
