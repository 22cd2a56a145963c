"""The part that lets a device's cameras calibrate themselves on request, and checks those that are calibrated.

It only proposes and reports. No picture or box leaves the device, and the searches run in a thread.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final, Protocol, runtime_checkable

import msgspec

from flockmq.features.cameras.calibration.service import (
    SERVICE,
    CalibrationProgress,
    CalibrationRequest,
)
from flockmq_agent.contract.text.names import UNNAMED
from flockmq_agent.core.parts.base import Part

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq.features.cameras.calibration.watch import CameraWatch
    from flockmq.features.cameras.scene import FrameBoxes
    from flockmq_agent.core.parts.base import PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.core.problems.finding import ProblemFinding
    from flockmq_broker.api.node import Request

POLL_S: Final = 0.2
"""The interval at which frames and reports are recorded, which is a camera's default period."""
IDLE_S: Final = 2.0
"""The interval at which cameras without a calibration are looked at, in case a setting has given them one."""


@runtime_checkable
class SeesBoxes(Protocol):
    """A camera that can be calibrated and checked against the fleet. Optional."""

    def newest_boxes(self) -> FrameBoxes | None:
        """Return the detections of the newest frame; None before the first."""


class CalibrationPart(Part):
    """The calibrations of one device's cameras."""

    def __init__(self, context: PartContext) -> None:
        self._context = context
        self._cameras = {
            name or UNNAMED: sensor
            for name, sensor in context.sensors.items()
            if isinstance(sensor, SeesBoxes)
        }
        self._watches: dict[str, CameraWatch] = {}
        context.calls.serve(SERVICE, self._answer)

    def runs(self) -> PartTasks:
        return {"calibration": self._run}

    def reads(self, topic: str) -> bool:
        return "/tracks/" in topic and any(watch.is_calibrating for watch in self._watches.values())

    def problems(self) -> Iterator[ProblemFinding]:
        for watch in self._watches.values():
            yield from watch.problems()

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(POLL_S if self._watches else IDLE_S)
            for name, camera in self._cameras.items():
                frame = camera.newest_boxes()
                if name in self._watches or (frame and frame.floor):
                    await self._watch(name).poll(frame, time.monotonic_ns())

    def _watch(self, name: str) -> CameraWatch:
        if name not in self._watches:
            from flockmq.features.cameras.calibration.watch import CameraWatch  # noqa: PLC0415 - only cameras on a floor need it

            self._watches[name] = CameraWatch(self._context, name)
        return self._watches[name]

    def _answer(self, request: Request) -> object:
        asked = msgspec.json.decode(request.payload, type=CalibrationRequest)
        name = asked.sensor or (next(iter(self._cameras)) if len(self._cameras) == 1 else "")
        if name in self._cameras:
            progress = self._watch(name).ask(time.monotonic_ns(), start=asked.start)
        else:
            cameras = ", ".join(
                f"{self._context.config.device}/{camera_name}" for camera_name in self._cameras
            )
            progress = CalibrationProgress(
                name, f"specify one of these cameras: {cameras}", is_over=True
            )
        return msgspec.to_builtins(progress)
