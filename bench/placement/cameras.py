"""The roles of `placement`: cameras that have their pictures classified, by a server or by their own device."""

from __future__ import annotations

import abc
import asyncio
import json
import time
from itertools import cycle
from typing import Any, Final

import cv2
import numpy as np

from bench.common.processes import BenchFailed
from bench.common.role import BenchRole
from bench.common.waiting import until
from bench.loop.transports import MqttTransport
from bench.models.mobilenet_file import SIDE
from bench.models.model_device import MODEL, SITE, VersionedDevice
from bench.placement.central import CentralServer, ServerConnection
from bench.radio.namespaces import enter
from flockmq_agent.core.config.device_config import load

__all__ = ["PERIOD_S", "ClassifyingDevice", "PictureServer", "ServerCamera", "picture"]

PERIOD_S: Final = 0.5
TOPIC: Final = "local/camera/picture"
RESULT_S: Final = 30.0
"""A picture without a result after this time counts as lost."""


def picture(seed: int) -> bytes:
    """Return a JPEG file of 640 x 480 with smooth noise, which has about the size of a photo."""
    coarse = np.random.default_rng(seed).integers(0, 256, (36, 48, 3), np.uint8)
    pixels = cv2.resize(coarse, (640, 480), interpolation=cv2.INTER_CUBIC)
    return bytes(cv2.imencode(".jpg", pixels, [cv2.IMWRITE_JPEG_QUALITY, 75])[1].data)


class PictureServer(CentralServer):
    """Answers a JPEG file with its five best classes."""

    def _answer(self, request: bytes) -> dict[int, float]:
        decoded = cv2.imdecode(np.frombuffer(request, np.uint8), cv2.IMREAD_COLOR)
        assert decoded is not None
        pixels: Any = cv2.cvtColor(cv2.resize(decoded, (SIDE, SIDE)), cv2.COLOR_BGR2RGB)
        scores = self._backend.invoke(pixels[np.newaxis]).ravel()
        return {int(each): float(scores[each]) for each in np.argsort(-scores)[:5]}


class _Camera(BenchRole, abc.ABC):
    """Takes pictures at fixed times, from which latencies count. It skips those that are due while it waits."""

    async def start(self, *, offset_s: float) -> None:
        """Take a picture at this offset in each period."""
        self._latencies: list[tuple[float, float]] = []
        self._taking = asyncio.create_task(self._take(offset_s))

    async def latencies(self) -> list[tuple[float, float]]:
        """Wait for the results of all pictures so far. Return the time of each picture, and its latency in ms."""
        now_s, found = time.monotonic(), self._latencies
        if not await until(lambda: bool(found) and found[-1][0] >= now_s, within_s=RESULT_S):
            raise BenchFailed(f"picture {len(found) + 1} got no result")
        return found

    @abc.abstractmethod
    async def _classify(self, jpeg: bytes) -> None:
        """Return when the picture's result has arrived."""

    async def _take(self, offset_s: float) -> None:
        pictures = [picture(seed) for seed in range(8)]
        number = 0
        for jpeg in cycle(pictures):
            number = max(number, int((time.monotonic() - offset_s) / PERIOD_S)) + 1
            due_s = number * PERIOD_S + offset_s
            await asyncio.sleep(due_s - time.monotonic())
            await self._classify(jpeg)
            self._latencies.append((due_s, 1e3 * (time.monotonic() - due_s)))


class ServerCamera(_Camera):
    """Sends its pictures to the central server."""

    async def open(self, *, namespace: str) -> None:
        """Connect."""
        enter(namespace)
        self._server = ServerConnection()
        await self._server.open()

    async def _classify(self, jpeg: bytes) -> None:
        await self._server.ask(jpeg)


class ClassifyingDevice(_Camera, VersionedDevice):
    """A device with the model, and an MQTT client that publishes the pictures and gets their results."""

    async def open(self, *, namespace: str, config: dict[str, Any], models: str | None) -> None:
        """Start. `models` is a folder of versions."""
        enter(namespace)
        model = {
            "name": MODEL,
            "directory": models,
            "inputs": {"picture": {"pictures": TOPIC}},
            "deadline_ms": round(1e3 * RESULT_S),  # so that a late result is measured, not dropped
        }
        await self._start(load(config | {"model": model}))
        self._results: asyncio.Queue[bytes] = asyncio.Queue()
        loop = asyncio.get_running_loop()

        def receive(_topic: str, payload: bytes) -> None:
            loop.call_soon_threadsafe(self._results.put_nowait, payload)

        results = f"flock/v1/{SITE}/inference/{config['device']}"
        self._client = MqttTransport(self._device.node.port, results, receive)

    async def close(self) -> None:
        """Stop."""
        self._client.close()
        await super().close()

    async def _classify(self, jpeg: bytes) -> None:
        assert self._results.empty(), "each picture has one result"
        self._client.publish(TOPIC, jpeg)
        result = json.loads(await self._results.get())
        assert result["best"]
