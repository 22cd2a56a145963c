"""Roles of `placement`: a junction that decides for itself, one that asks a centre, and the centre.

All use the shipped traffic trace and forecaster. A junction that decides for itself is a complete device
(`flockmq.Device`) with its worker process. The centre gets the readings of all junctions, fills the same features
and runs the same model in its own process, which gives it an advantage.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from typing import TYPE_CHECKING, Any, Final

import aiomqtt
import numpy as np

from bench.common.role import BenchRole
from flockmq_agent.apps.traffic import sensor as trace
from flockmq_agent.apps.traffic.features import INPUT_SHAPE
from flockmq_agent.apps.traffic.forecast import Judge, make
from flockmq_agent.contract.messages import Inference, JunctionReading, decode, encode
from flockmq_agent.core.config.device_config import BrokerConfig, Config, ModelConfig, SensorConfig
from flockmq_agent.core.interfaces.observer import Observer
from flockmq_agent.core.interfaces.sensor import SENSOR_NAME, Observation
from flockmq_agent.device import Device
from flockmq_agent.inference.engine.model_kinds import Kind
from flockmq_agent.inference.engine.runtimes.tflite import find_runtime
from flockmq_agent.inference.models.manifest import encode_manifest, manifest_from_draft
from flockmq_agent.inference.models.packages.package_folder import PackageFolder
from flockmq_agent.world.reducer import World
from flockmq_broker.node.node import Delivered
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.signing.model_envelope import write_envelope
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.topics import contract, topic_names

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import FloatArray

__all__ = ["MODEL", "SITE", "AskingJunction", "Centre", "DecidingJunction", "Figures"]

SITE: Final = "city"
MODEL: Final = "forecaster"
VERSION: Final = "1"
PENDING_MAX: Final = 1_024
"""Largest number of observations without an answer: a minute at the speed of this benchmark."""


class Figures(Observer):
    """Records decisions and forecast errors."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        """Reset all figures."""
        self.latencies_ms: list[float] = []
        self.error = self.persistence_error = 0.0
        self.values = 0

    def as_dict(self) -> dict[str, Any]:
        """Return the figures as an answer."""
        return {
            "latencies_ms": self.latencies_ms,
            "error": self.error,
            "persistence_error": self.persistence_error,
            "values": self.values,
        }

    def decided(self, latency_ns: int) -> None:
        """Record an inference."""
        self.latencies_ms.append(latency_ns / 1e6)

    def forecast_judged(self, error: float, persistence_error: float, values: int) -> None:
        """Record the error of a forecast."""
        self.error += error
        self.persistence_error += persistence_error
        self.values += values


class DecidingJunction(BenchRole):
    """A junction that decides for itself."""

    async def open(self, *, junction: str, state: str, speed: float, started_ms: int) -> int:
        """Start the device; return its broker's port."""
        self._figures = Figures()
        self._device = Device(
            Config(
                device=junction,
                site=SITE,
                state=state,
                broker=BrokerConfig(port=0),
                sensor=SensorConfig(options={"speed": speed, "started_ms": started_ms}),
                model=ModelConfig(name=MODEL, unsigned=True),
            ),
            self._figures,
        )
        await self._device.start()
        await self._device.publish_model(_unsigned(VERSION))
        return self._device.node.port

    async def dial(self, *, neighbours: list[list[Any]]) -> None:
        """Dial these neighbours (name, port)."""
        for name, port in neighbours:
            self._device.node.dial(Neighbour(name, "127.0.0.1", port))

    async def clear(self) -> None:
        """Reset the figures."""
        self._figures.clear()

    async def figures(self) -> dict[str, Any]:
        """Return the figures."""
        return self._figures.as_dict()

    async def close(self) -> None:
        """Stop."""
        await self._device.stop()


def _unsigned(version: str) -> bytes:
    """Return a manifest for devices without identities."""
    now_ms = time.time_ns() // 1_000_000
    manifest = manifest_from_draft(
        PackageFolder().package(MODEL, version).draft,
        site=SITE,
        counter=1,
        made_ms=now_ms,
        expires_ms=now_ms + DAY_MS,
    )
    return write_envelope(encode_manifest(manifest))


class AskingJunction(BenchRole):
    """A junction that sends its readings to a centre and acts on the answers."""

    async def open(self, *, junction: str, speed: float, started_ms: int, port: int) -> None:
        """Start."""
        self._figures = Figures()
        self._judge = Judge(make(junction, {}).horizon_s)
        self._junction = junction
        self._sensor = trace.make(junction, {"speed": speed, "started_ms": started_ms})
        self._captured: deque[Observation] = deque(maxlen=PENDING_MAX)
        self._task = asyncio.create_task(self._run(port))

    async def clear(self) -> None:
        """Reset the figures."""
        self._figures.clear()

    async def figures(self) -> dict[str, Any]:
        """Return the figures."""
        return self._figures.as_dict()

    async def close(self) -> None:
        """Stop."""
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)

    async def _run(self, port: int) -> None:
        async with aiomqtt.Client("127.0.0.1", port, identifier=self._junction) as client:
            answers = topic_names.inference_topic(site=SITE, device=self._junction, name=MODEL)
            await client.subscribe(answers, qos=0)
            await asyncio.gather(self._send(client), self._act(client))

    async def _send(self, client: aiomqtt.Client) -> None:
        topic = topic_names.sensor_topic(site=SITE, device=self._junction, name=SENSOR_NAME)
        async for observation in self._sensor.observations():
            reading = observation.reading
            judged = self._judge.came(reading.tick_s, reading.standing)
            if judged is not None:
                self._figures.forecast_judged(*judged)
            self._captured.append(observation)
            await client.publish(topic, encode(reading), qos=0)

    async def _act(self, client: aiomqtt.Client) -> None:
        async for message in client.messages:
            assert isinstance(message.payload, bytes)
            decision = decode("inference", message.payload)
            assert isinstance(decision, Inference)
            for observation in self._captured:
                if observation.reading.tick_s == decision.tick_s:
                    self._figures.decided(time.monotonic_ns() - observation.captured_ns)
                    standing = observation.reading.standing
                    self._judge.forecast(decision.tick_s, standing, decision.forecast)


class Centre(BenchRole):
    """Decides for all junctions."""

    async def open(self, *, junctions: list[str], port: int) -> None:
        """Start."""
        package = PackageFolder().package(MODEL, VERSION)
        self._version = package.draft.version
        self._backend = find_runtime().load(package.read(Kind.TFLITE), 1)
        self._features = {junction: make(junction, {}) for junction in junctions}
        self._world = World(SITE, "centre")
        self._input: FloatArray = np.zeros(INPUT_SHAPE, dtype=np.float32)
        self._clock = 0
        ready = asyncio.Event()
        self._task = asyncio.create_task(self._run(port, ready))
        await ready.wait()

    async def close(self) -> None:
        """Stop."""
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)

    async def _run(self, port: int, ready: asyncio.Event) -> None:
        async with aiomqtt.Client("127.0.0.1", port, identifier="centre") as client:
            await client.subscribe(f"flock/v1/{SITE}/sensor/+/+", qos=0)
            ready.set()
            async for message in client.messages:
                assert isinstance(message.payload, bytes)
                answer = self._decide(str(message.topic), message.payload)
                if answer is not None:
                    await client.publish(*answer, qos=0)

    def _decide(self, topic: str, payload: bytes) -> tuple[str, bytes] | None:
        now_ns = time.monotonic_ns()
        self._clock += 1
        junction = contract.parse(topic)["device"]
        message = Delivered(
            junction, 1, self._clock, 0, topic, payload, retained=False, rebuild=False
        )
        self._world.apply(message, now_ns)
        reading = decode("sensor", payload)
        features = self._features.get(junction)
        if features is None:
            return None
        assert isinstance(reading, JunctionReading)
        features.note(Observation(now_ns, reading, ()), self._world.snapshot())
        features.fill(self._input)
        forecast = self._backend.invoke(self._input).reshape(-1)
        decision = Inference(
            name=MODEL,
            version=self._version,
            tick_s=reading.tick_s,
            horizon_s=features.horizon_s,
            forecast=tuple(float(value) for value in forecast),
            latency_ms=(time.monotonic_ns() - now_ns) / 1e6,
            state_age_ms=0.0,
            at_ms=time.time_ns() // 1_000_000,
        )
        return topic_names.inference_topic(site=SITE, device=junction, name=MODEL), encode(decision)
