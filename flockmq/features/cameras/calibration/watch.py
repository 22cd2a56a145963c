"""Records the traffic of one camera, and decides when it is compared: for a calibration, or else for a check."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from flockmq.features.cameras.calibration.proposal import lack_of, propose
from flockmq.features.cameras.calibration.service import CalibrationProgress
from flockmq.features.cameras.calibration.traffic import Traffic
from flockmq.features.cameras.calibration.turns import WINDOW_S, TurnCheck
from flockmq.features.cameras.floor_view import heights_of
from flockmq_agent.contract.payloads.floor import kind_name
from flockmq_agent.contract.text.names import UNNAMED
from flockmq_agent.core.config.tables.floor import FloorConfig, ObserverConfig
from flockmq_agent.core.problems.finding import ProblemFinding

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq.features.cameras.floor_view import FloorView
    from flockmq.features.cameras.scene import FrameBoxes
    from flockmq_agent.core.parts.context import PartContext

ROUND_S: Final = 30
"""The traffic before the first search, and between two. Ten seconds of unrelated walks may fit by chance."""
CALIBRATION_S_MAX: Final = 180
"""When a calibration gives up. That is time to walk to the camera, and through its view several times."""
FRAME_AGE_S_MAX: Final = 10
"""A camera whose newest frame is older has stopped: twice the longest `delay_ms`."""
ABANDONED_S: Final = 30
"""A calibration ends if nobody asks for it for this long: three times the deadline of a call."""


class CameraWatch:
    """The calibration and the check of the camera `name`."""

    def __init__(self, context: PartContext, name: str) -> None:
        self._world, self._device, self._name = context.world, context.config.device, name
        self._floor = context.config.floor or FloorConfig()
        self._renames = self._floor.observers.get(name, ObserverConfig()).renames
        self._progress = CalibrationProgress(
            name, "no calibration is running; start it again", is_over=True
        )
        self._traffic: Traffic | None = None
        """Begins with the first frame that has a box."""
        self._started_ns = self._asked_ns = 0
        self._rounds = 0
        self._view: FloorView | None = None
        """The calibration in force."""
        self._turns: TurnCheck | None = None
        self._turn_deg = 0.0

    @property
    def is_calibrating(self) -> bool:
        """Whether a calibration runs."""
        return not self._progress.is_over

    def ask(self, now_ns: int, *, start: bool) -> CalibrationProgress:
        """Return the progress of the calibration, after starting it if that is wanted."""
        if self._floor.pose_reading:
            text = "a camera on a robot cannot calibrate itself; measure its floor points from the robot"
            return CalibrationProgress(self._name, text, is_over=True)
        self._asked_ns = now_ns
        if start:
            self._traffic, self._started_ns, self._rounds = None, now_ns, 0
            self._progress = CalibrationProgress(
                self._name, "walk a wide figure of eight through the camera's view"
            )
        return self._progress

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield questionable floor points, and a turn."""
        name = self._name
        if self._view and self._view.warning:
            why, _, do = self._view.warning.partition("; ")
            yield ProblemFinding(
                "calibration",
                f"the camera {name} is badly calibrated",
                f"its floor {why}",
                do,
                about=name,
            )
        if self._turn_deg:
            yield ProblemFinding(
                "camera-turned",
                f"the camera {name} has turned by about {self._turn_deg:.0f}°",
                "it disagrees with the other observers about where objects are",
                f"turn it back, or run: flockmq fleet calibrate {self._device}/{name}",
                about=name,
            )

    async def poll(self, frame: FrameBoxes | None, now_ns: int) -> None:
        """Record the newest frame and reports, and compare them if that is due."""
        if self.is_calibrating:
            await self._calibrate(frame, now_ns)
        elif frame is not None:
            await self._check(frame, now_ns)

    async def _calibrate(self, frame: FrameBoxes | None, now_ns: int) -> None:
        text, proposal = self._progress.text, None
        if frame is None or now_ns - frame.captured_ns > FRAME_AGE_S_MAX * 1e9:
            text = "the camera delivers no frames; see flockmq status"
        elif (traffic := self._record(frame, now_ns)) is None:
            text = lack_of(Traffic(now_ns))
        elif now_ns - traffic.start_ns >= (self._rounds + 1) * ROUND_S * 1e9:
            self._rounds += 1
            outcome = await asyncio.to_thread(propose, traffic, frame.options, frame.aspect)
            if traffic is not self._traffic:  # somebody has started again
                return
            text, proposal = str(outcome), None if isinstance(outcome, str) else outcome
        elif not self._rounds:
            text = (
                lack_of(traffic)
                or "the camera and the other observers see somebody; keep walking, with turns"
            )
        seconds = (now_ns - self._started_ns) // 10**9
        is_over = (
            bool(proposal)
            or seconds >= CALIBRATION_S_MAX
            or now_ns - self._asked_ns > ABANDONED_S * 1e9
        )
        self._progress = replace(
            self._progress, text=text, seconds=seconds, is_over=is_over, proposal=proposal
        )
        if is_over:
            self._traffic = None

    async def _check(self, frame: FrameBoxes, now_ns: int) -> None:
        view = frame.floor
        # Equal points give the same camera, so a setting that only changes a zone keeps what was found.
        if (view and view.camera) is not (self._view and self._view.camera):
            self._traffic, self._turn_deg = None, 0.0
            self._turns = (
                TurnCheck(view.camera, frame.aspect, heights_of(frame.options)) if view else None
            )
        self._view = view
        if self._turns is None or self._floor.pose_reading:
            return
        traffic = self._record(frame, now_ns)
        if traffic and now_ns - traffic.start_ns >= WINDOW_S * 1e9:
            self._traffic = None
            angle = await asyncio.to_thread(self._turns.turn_deg, traffic)
            if angle is not None:
                self._turn_deg = angle

    def _record(self, frame: FrameBoxes, now_ns: int) -> Traffic | None:
        boxes = [
            (self._renames.get(name := kind_name(kind), name), box)
            for kind, score, box in frame.detections
            if score >= frame.options.score_min
        ]
        if self._traffic is None and not boxes:
            return None
        traffic = self._traffic = self._traffic or Traffic(now_ns)
        traffic.add_frame(frame.captured_ns, boxes)
        for observer in self._world.floor(self._floor.frame).observers:
            if (observer.device, observer.sensor or UNNAMED) != (self._device, self._name):
                traffic.add_report(observer)
        return traffic
