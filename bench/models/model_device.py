"""A complete device of `models`: it reports obstacles, runs inferences, and uses the fleet's model.

Records when each version came into use, the latency of other devices' obstacles, counted from when their sensor was due
to see them, and the outcome of its inferences. Times are of CLOCK_MONOTONIC, which all processes of a machine share. An
obstacle carries its time in its id, so nothing has to be matched later, and a sensor that its device delayed counts as
latency.
"""

from __future__ import annotations

import asyncio
import json
import time
from typing import TYPE_CHECKING, Any, Final
from zlib import crc32

from bench.common.processes import BenchFailed
from bench.common.role import BenchRole
from bench.common.waiting import until
from flockmq.device import Device
from flockmq_agent.contract.messages import JunctionReading
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    ModelConfig,
    SensorConfig,
    TlsConfig,
)
from flockmq_agent.core.interfaces.observer import Observer
from flockmq_agent.core.interfaces.sensor import Observation, Sighting
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.topics.topic_names import inference_topic

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping

    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.world.snapshot import Snapshot
    from flockmq_broker.topics.delivered import Delivered

__all__ = [
    "GREY",
    "MODEL",
    "SITE",
    "ModelDevice",
    "features",
    "first_due_ns",
    "sensor",
]

SITE: Final = "city"
MODEL: Final = "classes"
GREY: Final = 0.5
"""Value of every input."""
_SEEN: Final = "at-"
"""Prefix of an obstacle's id; the time follows."""
_PRESENT: Final = "present"


class ModelDevice(BenchRole):
    """Runs a complete device and reports what it measured."""

    async def open(
        self,
        *,
        device: str,
        state: str,
        identity: str,
        models: str | None,
        rate: float,
        obstacles: bool = True,
    ) -> int:
        """Start without neighbours; return the port that they dial. `models` is a folder of versions."""
        self._recorder = DeviceRecorder()
        self._device = Device(
            Config(
                device=device,
                site=SITE,
                state=state,
                broker=BrokerConfig(port=0),
                tls=TlsConfig(identity=identity, host="127.0.0.1", port=0),
                sensor=SensorConfig(
                    "bench.models.model_device:sensor", {"rate": rate, "obstacles": obstacles}
                ),
                model=ModelConfig(
                    name=MODEL, directory=models, features="bench.models.model_device:features"
                ),
            ),
            self._recorder,
        )
        await self._device.start()
        return self._device.node.link_port

    async def publish(self, *, manifest: str) -> int:
        """Publish a version for the fleet; return the time just before."""
        now_ns = time.monotonic_ns()
        await self._device.publish_model(manifest.encode())
        return now_ns

    async def active(self, *, sha256: str, within_s: float) -> int:
        """Return when this content came into use here.

        Raises:
            BenchFailed: It did not in time.
        """
        if not await until(
            lambda: sha256 in self._recorder.active, within_s=within_s, every_s=0.05
        ):
            status = self._device.report()["models"].get(MODEL, {})
            raise BenchFailed(f"{status.get('state')}: {status.get('reason')}")
        return self._recorder.active[sha256]

    async def forget_versions(self) -> None:
        """Forget which versions have run, so that a return to one can be timed."""
        self._recorder.active.clear()
        self._recorder.first_results.clear()

    async def close(self) -> None:
        """Stop."""
        await self._device.stop()

    async def dial(self, *, neighbours: list[list[Any]]) -> None:
        """Dial these neighbours (name, port)."""
        for name, port in neighbours:
            self._device.node.dial(Neighbour(name, "127.0.0.1", port))

    async def linked(self, *, links: int) -> None:
        """Wait until this many neighbours are connected."""
        node = self._device.node
        await until(lambda: sum(peer.established for peer in node.statistics().mesh.peers) >= links)

    async def record_results(self) -> None:
        """Record from now on when each version gives its first result."""
        node = self._device.node
        topic = inference_topic(site=SITE, device=node.device, name=MODEL)

        def record(batch: list[Delivered]) -> None:
            for message in batch:
                version = json.loads(message.payload)["version"]
                self._recorder.first_results.setdefault(version, time.monotonic_ns())

        node.subscribe(record, prefixes=(topic,))

    async def first_result(self, *, version: str, within_s: float) -> int:
        """Return when a version gave its first result here."""
        results = self._recorder.first_results
        if not await until(lambda: version in results, within_s=within_s, every_s=0.05):
            raise BenchFailed(f"no result: {self._device.report()['worker']['last_failure']}")
        return results[version]

    async def window(self, *, after_ns: int, until_ns: int) -> dict[str, Any]:
        """Return the obstacles seen here between two times, and the latencies of others' obstacles, in ms.

        `is_over` tells whether a later obstacle was seen, too. A busy machine may need a while for that.
        """
        recorder = self._recorder
        decided = [ms for at_ns, ms in recorder.decisions if after_ns <= at_ns < until_ns]
        latencies = [ms for due_ns, ms in recorder.latencies if after_ns <= due_ns < until_ns]
        published = sum(after_ns <= due_ns < until_ns for due_ns in recorder.published)
        return {
            "is_over": any(due_ns >= until_ns for due_ns in recorder.published),
            "published": published,
            "latencies_ms": latencies,
            "decision_latencies_ms": decided,
        }

    async def counted(self) -> dict[str, Any]:
        """Return bytes sent on all links, and inferences without a result."""
        peers = self._device.node.statistics().mesh.peers
        worker = self._device.report()["worker"]
        return {
            "bytes_out": sum(peer.bytes_out for peer in peers),
            "inferences_failed": worker["failed"],
            "inferences_superseded": worker["superseded"] + worker["late"] + worker["stale"],
        }


class DeviceRecorder(Observer):
    """Records what a device reports."""

    def __init__(self) -> None:
        self.published: list[int] = []
        """The time at which each published obstacle was due to be seen."""
        self.latencies: list[tuple[int, float]] = []
        """For each obstacle of another device: when it was due, and its latency to this world, in ms."""
        self.decisions: list[tuple[int, float]] = []
        """For each inference: when it finished, and its latency from capture, in ms."""
        self.active: dict[str, int] = {}
        """The time at which each model file came into use, by SHA-256."""
        self.first_results: dict[str, int] = {}
        """The time of each version's first result."""

    def obstacle_published(self, key: str, published_ns: int) -> None:
        """Record when the obstacle was due to be seen."""
        del published_ns  # the sensor may have been delayed before
        due_ns = _due_ns(key)
        if due_ns is not None:
            self.published.append(due_ns)

    def obstacle_applied(self, origin: str, key: str, applied_ns: int, rebuild: bool) -> None:  # noqa: FBT001 - as in Observer
        """Record the obstacle's latency."""
        del origin
        due_ns = _due_ns(key)
        if due_ns is not None and not rebuild:
            self.latencies.append((due_ns, (applied_ns - due_ns) / 1e6))

    def decided(self, latency_ns: int) -> None:
        """Record an inference."""
        self.decisions.append((time.monotonic_ns(), latency_ns / 1e6))

    def model_active(self, name: str, version: str, sha256: str) -> None:
        """Record when the version came into use."""
        del name, version
        self.active.setdefault(sha256, time.monotonic_ns())


def _due_ns(key: str) -> int | None:
    """Return when an obstacle was due to be seen, from its key, or None if it disappeared."""
    _, obstacle, _, state = key.split("/")
    return int(obstacle.removeprefix(_SEEN)) if state == _PRESENT else None


def first_due_ns(device: str, every_ns: int) -> int:
    """Return when a device first observes. The devices are spread over one period."""
    return time.monotonic_ns() + crc32(device.encode()) % 1_000 * every_ns // 1_000


class _Sensor:
    """With `obstacles`, sees a new one in each observation; the previous one is gone."""

    ttl_ms = 60_000

    def __init__(self, device: str, rate: float, *, obstacles: bool = True) -> None:
        self._has_obstacles = obstacles
        self._every_ns = round(1e9 / rate)
        self._device = device

    async def observations(self) -> AsyncIterator[Observation]:
        """Yield an observation at each due time, or later if delayed."""
        due_ns = first_due_ns(self._device, self._every_ns)
        tick_s = 0
        while True:
            await asyncio.sleep(max(0, due_ns - time.monotonic_ns()) / 1e9)
            reading = JunctionReading(float(tick_s), 1, (1, 2, 3, 4), (2, 3, 4, 5), (5.0,) * 4, 1)
            sighting = Sighting(f"{_SEEN}{due_ns}", "vehicle", "north", 10.0)
            yield Observation(due_ns, reading, (sighting,) if self._has_obstacles else ())
            due_ns, tick_s = due_ns + self._every_ns, tick_s + 1


def sensor(device: str, options: Mapping[str, Any]) -> _Sensor:
    """Create the sensor for `[sensor] factory`."""
    return _Sensor(device, **options)


class _Features:
    """Fills a grey image."""

    horizon_s = 1.0

    def note(self, observation: Observation, world: Snapshot) -> None:
        """Do nothing."""

    def fill(self, into: FloatArray) -> None:
        """Fill the image."""
        into[...] = GREY

    def state_age_ns(self) -> int:
        """Return 0, since no state of other devices is used."""
        return 0


def features(device: str, options: Mapping[str, Any]) -> _Features:
    """Create the features for `[model] features`."""
    del device, options
    return _Features()
