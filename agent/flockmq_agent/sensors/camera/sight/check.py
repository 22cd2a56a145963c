"""Decides for each frame whether its camera sees, and takes back what a blind one claims. This module does no I/O.

A sudden fault counts from its first frame, which already lacks the people. A camera without a calibration claims no
ground, and may be meant to pan or to stand in a dark shop. Its readings go on, and its fault is only a note.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec
import numpy as np

from flockmq_agent.contract.payloads.problem import BAD, NOTE
from flockmq_agent.contract.text.names import short_hash
from flockmq_agent.core.interfaces.sensor import FloorScan, Observation
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.sensors.camera.sight.faults import FROZEN, LATE, STALLED, Fault
from flockmq_agent.sensors.camera.sight.known_view import (
    KnownView,
    background_of,
    is_crowded,
    view_of,
)
from flockmq_agent.sensors.camera.sight.repeats import Repeats
from flockmq_agent.sensors.camera.sight.thumbnail import Thumbnail, unmasked

if TYPE_CHECKING:
    from collections.abc import Iterable

    import numpy.typing as npt

    from flockmq_agent.sensors.camera.capture.reader import Frame
    from flockmq_agent.sensors.camera.detection.detections import Box
    from flockmq_agent.sensors.camera.options import Options

__all__ = ["SightCheck"]

RECOVERY_NS: Final = 500_000_000
"""How long a fault outlasts its last frame, so that a flickering light does not start and stop a robot."""
SETTLING_NS: Final = 500_000_000
"""How long a first view must last to be kept. A stream may begin with damaged frames, or with a wrong exposure."""
EXAMINE_NS: Final = 500_000_000
"""The time between two examinations of a steady picture, each of which takes over a millisecond."""
SUDDEN: Final = 8
"""The mean change of brightness, of 255, at which a picture is examined at once. Noise and walkers cause less."""
UNCALIBRATED_NS: Final = 5_000_000_000
"""The time between two examinations for a camera without a calibration, whose model mostly rests."""
CALIBRATIONS_MAX: Final = 4
"""Calibrations whose views are kept, so that a return to an outdated one is noticed. An estimate."""


class SightCheck:
    """The sight of one camera.

    Args:
        options: The camera's options.
        views: The known views by calibration, which this object updates; None if the camera moves.
    """

    def __init__(self, options: Options, views: dict[str, KnownView] | None) -> None:
        self.fault: Fault | None = None
        self.is_old = False
        """Whether the last frame only repeats a snapshot that is renewed slowly."""
        self._views = views
        self._repeats = Repeats()
        self._checked_ns = self._fault_ns = 0
        self._sample = np.zeros(0, np.int16)
        """Some pixels of the last picture that was examined."""
        self._picture_fault: Fault | None = None
        self.configure(options)

    def configure(self, options: Options) -> None:
        """Take other options. A new calibration belongs to the view that the camera has now."""
        self._options = options
        self._shown = unmasked(options.masks)
        calibration = options.floor, options.view_checked
        self._calibration = short_hash(msgspec.json.encode(calibration).decode())
        self._settling: tuple[KnownView, int] | None = None

    def see(self, frame: Frame, boxes: Iterable[Box]) -> None:
        """Judge a masked frame, given the boxes of its detections."""
        now_ns = frame.captured_ns
        sample = frame.picture[4::8, 4::8, 1].astype(np.int16)
        if self._views is None:  # driving moves the pixels, but hardly changes their histogram
            sample = np.sort(sample, axis=None, kind="stable")
        if self._is_due(sample, now_ns):
            thumbnail = Thumbnail(frame.picture, self._shown)
            self._picture_fault = thumbnail.fault() or self._compare(thumbnail, boxes, now_ns)
            self._sample, self._checked_ns = sample, now_ns
        fault = self._picture_fault
        frozen_ns = self._options.frozen_ms * 1_000_000
        worth = self._repeats.judge(frame, frozen_ns) if self._options.floor else "fresh"
        self.is_old = worth == "old"
        if worth == "frozen":
            fault = fault._replace(misplaces=True) if fault else FROZEN
        if fault is None and frame.lag_ns > self._options.deadline_ms * 1_000_000:
            fault = LATE
        if fault is not None:
            self.fault, self._fault_ns = fault, now_ns
        elif now_ns - self._fault_ns >= RECOVERY_NS:
            self.fault = None

    def stall(self, now_ns: int) -> Observation:
        """Note that frames have stopped, and return the observation that ends the coverage."""
        self.fault = STALLED
        return Observation(now_ns, None, floor=FloorScan(detections=(), is_whole=False))

    def credible(self, observations: list[Observation]) -> list[Observation]:
        """Return the last frame's observations. With a fault they cover no ground, and have no readings."""
        if self.fault is None or not observations or observations[0].floor is None:
            return observations
        scan = observations[0].floor._replace(is_whole=False)
        first = observations[0]._replace(reading=None, floor=scan)
        if self.fault.misplaces or not scan.detections:
            first = first._replace(sightings=None, floor=scan._replace(detections=()))
        return [first]

    def problem(self, name: str) -> ProblemFinding | None:
        """Return the problem of the camera with this name, if it has one."""
        if self.fault is None:
            return None
        effect, level = (
            ("watches no ground", BAD) if self._options.floor else ("may miss objects", NOTE)
        )
        what = f"{name} is {self.fault.state}, so it {effect}"
        return ProblemFinding("sensor", what, self.fault.why, self.fault.do, level, about=name)

    def _is_due(self, sample: npt.NDArray[np.int16], now_ns: int) -> bool:
        if not self._options.floor:
            return now_ns - self._checked_ns >= UNCALIBRATED_NS
        if now_ns - self._checked_ns >= EXAMINE_NS or sample.shape != self._sample.shape:
            return True
        return bool(np.abs(sample - self._sample).mean() >= SUDDEN)

    def _compare(self, thumbnail: Thumbnail, boxes: Iterable[Box], now_ns: int) -> Fault | None:
        """Compare a frame with the calibration's view, or learn that view."""
        if self._views is None or not self._options.floor:
            return None
        background, passed_s = background_of(thumbnail, boxes), (now_ns - self._checked_ns) / 1e9
        if known := self._views.get(self._calibration):
            return known.compare(thumbnail, background, passed_s)
        view = view_of(thumbnail, background)
        present = KnownView(view, view)
        if self._settling is None or self._settling[0].compare(thumbnail, background, passed_s):
            self._settling = present, now_ns
        elif now_ns - self._settling[1] >= SETTLING_NS and not is_crowded(thumbnail, background):
            self._views[self._calibration] = present
            if len(self._views) > CALIBRATIONS_MAX:
                del self._views[next(iter(self._views))]
        return None
