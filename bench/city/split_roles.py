"""The machines of one real junction: three devices that each run a stage, or a client and its central server.

Capture number n is due at n / FORECASTS_PER_S on the monotonic clock, which all processes share.
"""

from __future__ import annotations

import asyncio
import json
import time
from itertools import count
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from bench.city.junction import FORECASTS_PER_S
from bench.city.split_model import frame_at, frames, queues_at, run_whole
from bench.common.processes import BenchFailed, run_flockmq
from bench.common.role import BenchRole
from bench.common.waiting import until
from bench.models.model_device import SITE
from bench.placement.central import CentralServer, ServerConnection
from bench.radio.namespaces import enter
from flockmq.device import Device
from flockmq.features.junctions.features import APPROACHES
from flockmq_agent.core.config.device_config import load

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from flockmq_broker.topics.delivered import Delivered

__all__ = [
    "PICTURES",
    "Camera",
    "Forecast",
    "ForecastServer",
    "Light",
    "ServerClient",
    "StageDevice",
]

FORECAST_S: Final = 60.0
PICTURES: Final = "local/camera/picture"


class Forecast(NamedTuple):
    """A result, as it has reached the junction."""

    taken_s: float
    """When the camera has handed the frame over, which is just after it was due."""
    at_s: float
    values: list[float]
    queues: list[list[int]]
    """The values that the light's input had between the capture and the result."""


class _Source(BenchRole):
    """Captures frames."""

    async def captures(self) -> list[tuple[float, int]]:
        """Return the time and the number of each capture so far."""
        return self._taken

    async def _captures(self) -> AsyncIterator[int]:
        """Yield the number of each capture when it is due."""
        self._taken: list[tuple[float, int]] = []
        await asyncio.to_thread(frames)
        for number in count(int(time.monotonic() * FORECASTS_PER_S) + 1):
            await asyncio.sleep(number / FORECASTS_PER_S - time.monotonic())
            self._taken.append((time.monotonic(), number))
            yield number


class _Receiver(BenchRole):
    """Records forecasts."""

    def __init__(self) -> None:
        self._forecasts: list[Forecast] = []

    async def forecasts(self) -> list[Forecast]:
        """Wait for the forecast of a capture that is not yet due, and return all so far."""
        now_s, found = time.monotonic(), self._forecasts
        if not await until(lambda: bool(found) and found[-1].taken_s > now_s, within_s=FORECAST_S):
            raise BenchFailed(f"no forecast within {FORECAST_S:g} s")
        return found


class StageDevice(BenchRole):
    """A device that runs a stage."""

    async def open(self, *, namespace: str, config: dict[str, Any]) -> None:
        """Start."""
        enter(namespace)
        self._device = Device(load(config))
        await self._device.start()

    async def publish_model(self, *, package: str, identity: str) -> None:
        """Upload and publish a version."""
        await run_flockmq("model", "publish", package, "--identity", identity)

    async def close(self) -> None:
        """Stop."""
        await self._device.stop()


class Camera(StageDevice, _Source):
    """The device with the first stage. It publishes its frames on a topic of its own device."""

    async def open(self, *, namespace: str, config: dict[str, Any]) -> None:
        """Start."""
        await super().open(namespace=namespace, config=config)
        self._capturing = asyncio.create_task(self._capture())

    async def _capture(self) -> None:
        async for number in self._captures():
            self._device.node.publish_nowait(PICTURES, frame_at(number))


class Light(StageDevice, _Receiver):
    """The device with the last stage. It measures its queues once a second."""

    async def open(self, *, namespace: str, config: dict[str, Any]) -> None:
        """Start."""
        await super().open(namespace=namespace, config=config)
        self._queues: list[tuple[float, list[int]]] = []
        self._device.node.subscribe(self._on_messages)
        self._measuring = asyncio.create_task(self._measure())

    async def _measure(self) -> None:
        for second in count(int(time.monotonic())):
            reading = json.dumps({"queues": queues_at(second)}).encode()
            self._device.node.publish_nowait(f"flock/v1/{SITE}/sensor/light/loops", reading)
            await asyncio.sleep(1)

    def _on_messages(self, batch: list[Delivered]) -> None:
        now_s = time.monotonic()
        for message in batch:
            if message.topic.endswith("/sensor/light/loops"):
                self._queues.append((now_s, json.loads(message.payload)["queues"]))
            elif "/inference/light/" in message.topic:
                result = json.loads(message.payload)
                taken_s, (values,) = result["tick_s"], result["outputs"]["expected"]
                changes = sum(at_s > taken_s for at_s, _ in self._queues)
                queues = [each for _, each in self._queues[-changes - 1 :]]
                self._forecasts.append(Forecast(taken_s, now_s, values, queues))


class ForecastServer(CentralServer):
    """Runs the whole model. A request has a byte for each queue, and then the JPEG frame."""

    def _answer(self, request: bytes) -> list[float]:
        return run_whole(self._backend, request[APPROACHES:], list(request[:APPROACHES]))


class ServerClient(_Source, _Receiver):
    """Stands for both camera and light: it sends their inputs to the server, and gets the forecast."""

    async def open(self, *, namespace: str) -> None:
        """Start."""
        enter(namespace)
        self._server = ServerConnection()
        await self._server.open()
        self._capturing = asyncio.create_task(self._capture())

    async def _capture(self) -> None:
        async with asyncio.TaskGroup() as requests:
            async for number in self._captures():
                requests.create_task(self._ask(number, time.monotonic()))

    async def _ask(self, number: int, taken_s: float) -> None:
        queues = queues_at(number // FORECASTS_PER_S)
        values = await self._server.ask(bytes(queues) + frame_at(number))
        self._forecasts.append(Forecast(taken_s, time.monotonic(), values, [queues]))
