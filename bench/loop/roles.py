"""The processes of the loop's benchmark: a flockmq device, the program that does the same by hand, and the motor.

The hand-written program calls flockmq's tracker and fusion directly, and runs the model in its own process. It does
only what the loop needs: no obstacle events, nothing on disk, no fallback, no signed models, and no isolation from a
runtime that crashes.
"""

from __future__ import annotations

import asyncio
import math
import threading
import time
from typing import TYPE_CHECKING, Any, Final

import msgspec
import numpy as np
from ai_edge_litert.interpreter import Interpreter

from bench.common.role import BenchRole
from bench.loop.scene import ACCELERATIONS, COLUMNS, NEAREST, OBSERVERS, Scanner, model_file
from bench.loop.transports import MqttTransport, ZenohTransport
from flockmq import Device, Floor, Observation
from flockmq.features.floor_tracker.tracker import FloorTracker, TrackerSettings
from flockmq_agent.contract.payloads.floor import TrackReport
from flockmq_agent.core.config.tables.floor import ObserverConfig
from flockmq_agent.sensors.floor.placement import detection_of
from flockmq_agent.world.floor.state import FloorState
from flockmq_agent.world.views.view import View

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Mapping

    from bench.loop.transports import Transport

__all__ = ["COMMAND_TOPIC", "FlockmqDevice", "HandWritten", "Motor", "make"]

COMMAND_TOPIC: Final = "motor/speed"
_SCANNERS: Final[dict[str, Scanner]] = {}
"""The observers of this process, where the factory `make` finds them."""
_decode_report: Final = msgspec.json.Decoder(TrackReport).decode


def _connect(
    at: Mapping[str, int | None], prefix: str, receive: Callable[[str, bytes], None]
) -> Transport:
    """Connect to the MQTT broker at `port`, or else open a zenoh router with `listen` and `connect`."""
    if port := at.get("port"):
        return MqttTransport(port, prefix, receive)
    return ZenohTransport(at.get("listen"), at.get("connect"), prefix, receive)


class _Observers(BenchRole):
    """A process with the observers of one device."""

    def _create_scanners(self, device: str) -> None:
        _SCANNERS.update({name: Scanner(name) for name in OBSERVERS[device]})

    async def begin(self, seconds: float) -> None:
        """Start a round."""
        for scanner in _SCANNERS.values():
            scanner.begin(seconds)

    async def probes(self) -> list[tuple[int, float]]:
        """Return the time and the distance of each newcomer so far."""
        return _SCANNERS["probe"].probes


class _Sensor:
    ttl_ms = 10_000

    def __init__(self, scanner: Scanner) -> None:
        self._scanner = scanner

    async def observations(self) -> AsyncIterator[Observation]:
        async for at_ns, sightings in self._scanner.scans():
            yield Observation(at_ns, None, sightings)


def make(_device: str, options: Mapping[str, Any]) -> _Sensor:
    """Return the sensor of one of this process's observers."""
    return _Sensor(_SCANNERS[options["observer"]])


class FlockmqDevice(_Observers):
    """A device, configured by settings alone."""

    async def open(self, *, config: dict[str, Any]) -> int:
        """Start the device, and return its port."""
        self._create_scanners(config["device"])
        sensors = [
            {"name": each, "factory": f"{__name__}:make", "options": {"observer": each}}
            for each in _SCANNERS
        ]
        self._device = Device({**config, "sensor": sensors})
        await self._device.start()
        return self._device.port

    async def close(self) -> None:
        """Stop the device."""
        await self._device.stop()


class HandWritten(_Observers):
    """The observers of one device, and on the robot its model, on zenoh or MQTT."""

    async def open(self, *, device: str, at: dict[str, int | None], decides: bool) -> None:
        """Connect, and wait for rounds."""
        self._create_scanners(device)
        self._device, self._lock, self._state = device, threading.Lock(), FloorState(View(), View())
        self._model = Interpreter(model_content=model_file()) if decides else None
        if self._model is not None:
            self._model.allocate_tensors()
            self._input = self._model.get_input_details()[0]["index"]
            self._output = self._model.get_output_details()[0]["index"]
        self._transport = _connect(at, "tracks", self._receive)
        self._tasks = [asyncio.create_task(self._observe(each)) for each in _SCANNERS.values()]

    async def close(self) -> None:
        """Disconnect."""
        self._transport.close()

    async def _observe(self, scanner: Scanner) -> None:
        settings, config = (
            TrackerSettings(1, 0.8, needs_witness=False, accelerations_mps2=ACCELERATIONS),
            ObserverConfig(),
        )
        tracker = FloorTracker(self._device, scanner.name, settings, 0)
        async for at_ns, sightings in scanner.scans():
            with self._lock:
                floor = self._floor()
                tracker.see(
                    [detection_of(each, None, config, 1e3) for each in sightings], at_ns, floor
                )
                tracks = tuple(
                    [tracker.reported(each, floor, None) for each in tracker.tracks.values()]
                )
                report = TrackReport(frame="map", ttl_ms=2_500, period_ms=240, tracks=tracks)
                self._transport.publish(
                    f"tracks/{self._device}/{scanner.name}", msgspec.json.encode(report)
                )
                self._take((self._device, scanner.name), report)

    def _receive(self, topic: str, payload: bytes) -> None:
        _, device, sensor = topic.split("/")
        if device != self._device:
            with self._lock:
                self._take((device, sensor), _decode_report(payload))

    def _floor(self) -> Floor:
        self._state.expire_until(time.monotonic_ns())
        return self._state.floors().get("map") or Floor("map")

    def _take(self, observer: tuple[str, str], report: TrackReport) -> None:
        now_ns = time.monotonic_ns()
        self._state.set_report(observer, report, now_ns)
        if self._model is None:
            return
        near = np.zeros((NEAREST, len(COLUMNS)), np.float32)
        for row, each in enumerate(self._floor().nearest(0, 0, NEAREST)):
            x, y = each.position_at(now_ns)
            near[row] = math.hypot(x, y), x, y, each.vx_mps, each.vy_mps
        self._model.set_tensor(self._input, near.reshape(1, -1))
        self._model.invoke()
        self._transport.publish(COMMAND_TOPIC, b"%g" % self._model.get_tensor(self._output)[0, 0])


class Motor(BenchRole):
    """The client of the robot that gets its commands."""

    async def open(self, *, at: dict[str, int | None]) -> None:
        """Subscribe to the commands."""
        self._commands: list[tuple[int, float]] = []
        self._transport = _connect(at, "motor", self._receive)

    async def commands(self) -> list[tuple[int, float]]:
        """Return the time and the value of each command so far."""
        return self._commands.copy()

    async def close(self) -> None:
        """Disconnect."""
        self._transport.close()

    def _receive(self, _topic: str, payload: bytes) -> None:
        self._commands.append((time.monotonic_ns(), float(payload)))
