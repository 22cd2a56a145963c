"""`rules`: the time from a reading at one device to the command of a rule at its neighbour, and the cost of a flood.

Both devices are processes, and both ends are MQTT clients on raw sockets. The flood is readings that the rule watches
and that change nothing; its figure is the CPU time of the whole device with the rule.
"""

from __future__ import annotations

import asyncio
import random
import time
from typing import Any, Final

import flockmq
from bench.brokers.raw_client import PACED_READ_BYTES, RawClient
from bench.common.figures import percentile
from bench.common.processes import BenchFailed, Processes
from bench.common.progress import note_position
from bench.common.result import BenchResult
from bench.common.role import BenchRole
from bench.common.waiting import until
from flockmq.features.rules import engine
from flockmq_broker.mqtt import packets

__all__ = ["RuleDevice", "run"]

SITE: Final = "bench"
NAMES: Final = 100
"""Sensors that take turns, since a rule raises one alert a second at most about each."""
FLOOD_PER_S: Final = 4_000
BURSTS_PER_S: Final = 200
RULE: Final = {
    "name": "gas",
    "when": "sensor/+/+/ppm",
    "above": 1_000,
    "publish": [{"topic": "fan/{name}", "on": "ON", "off": "OFF"}],
}


class RuleDevice(BenchRole):
    """A whole device, whose rules act without the wait after a start."""

    async def open(self, **config: Any) -> int:
        """Start, and return the port once the device is linked and its rules act."""
        engine.WAIT_NS = 0  # type: ignore[misc]  # the wait is not what is measured
        self._device = device = flockmq.Device({"site": SITE, "broker": {"port": 0}, **config})
        await device.start()
        if "rule" in config and not await until(self._acts, within_s=60, every_s=0.1):
            raise BenchFailed("the rule does not act")
        return device.node.port

    def _acts(self) -> bool:
        device = self._device
        return bool(device.world.snapshot().peers and device.report()["rules"]["gas"]["acts"])

    async def cpu_s(self) -> float:
        """Return the CPU time of this process."""
        return time.process_time()

    async def close(self) -> None:
        """Stop the device."""
        await self._device.stop()


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure single readings, and then a flood."""
    del only  # one system
    async with Processes() as processes:

        async def start(name: str, **tables: Any) -> Any:
            state = str(processes.directory(name))
            role = f"{__name__}:{RuleDevice.__name__}"
            return await processes.start_role(name, role, device=name, state=state, **tables)

        pump = await start("pump")
        near = [{"name": "pump", "host": "127.0.0.1", "port": pump.opened}]
        hall = await start("hall", rule=[RULE], neighbour=near)
        note_position("part", 1, 2, "latency")
        times = await asyncio.to_thread(
            _latencies_ms, pump.opened, hall.opened, 5 if quick else NAMES
        )
        note_position("part", 2, 2, "flood")
        before_s = await hall.ask("cpu_s")
        sent = await asyncio.to_thread(_flood, pump.opened, 0.2 if quick else 5)
        flood_us = (await hall.ask("cpu_s") - before_s) / sent * 1e6
    result = BenchResult("rules")
    p50_ms = percentile(times, 50)
    result.add("flockmq", p50_ms=p50_ms, p99_ms=percentile(times, 99), flood_us=flood_us)
    result.ratios["command_p50_ms"] = p50_ms
    return result


def _reading(number: int, ppm: int) -> bytes:
    topic = f"flock/v1/{SITE}/sensor/pump/air-{number % NAMES}"
    return packets.encode_publish(topic, b'{"ppm": %d}' % ppm)


def _latencies_ms(pump_port: int, hall_port: int, names: int) -> list[float]:
    """Raise and end an alert about each name, and return the time until each command."""
    sensor, fan, times = RawClient(pump_port, "sensor"), RawClient(hall_port, "fan"), []
    with sensor.raw, fan.raw:
        fan.subscribe(["fan/#"], 0)
        for ppm in (2_000, 0):
            for number in range(names):
                time.sleep(random.uniform(0, 0.2))  # out of step with the devices' timers
                began_ns = time.monotonic_ns()
                sensor.raw.sendall(_reading(number, ppm))
                fan.raw.recv(PACED_READ_BYTES)
                times.append((time.monotonic_ns() - began_ns) / 1e6)
    return times


def _flood(port: int, seconds: float) -> int:
    """Publish harmless readings, and return how many."""
    sensor, each = RawClient(port, "flood"), FLOOD_PER_S // BURSTS_PER_S
    bursts, began_s = int(seconds * BURSTS_PER_S), time.monotonic()
    with sensor.raw:
        for burst in range(bursts):
            sensor.raw.sendall(b"".join(_reading(burst * each + n, n) for n in range(each)))
            time.sleep(max(began_s + (burst + 1) / BURSTS_PER_S - time.monotonic(), 0))
    return bursts * each
