"""Decides for each frame which ground its camera sees. A fault ends coverage, but removes no detection.

A sudden fault counts from its first frame, which already lacks the people. A camera without a calibration claims no
ground, and may be meant to pan or to stand in a dark shop. Its fault is only a note, unless a model or a command
requires it (`blindness.py`), and its readings pause only while it is frozen or dark. This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec
import numpy as np

from flockmq.features.cameras.sight.faults import (
    DARK,
    EXAMINE_NS,
    FROZEN,
    PARTLY_HIDDEN,
    RECOVERY_NS,
    STALLED,
    TURNED,
    Fault,
)
from flockmq.features.cameras.sight.known_view import (
    KnownView,
    View,
    background_of,
    is_crowded,
    view_of,
)
from flockmq.features.cameras.sight.repeats import stream_fault
from flockmq.features.cameras.sight.shift import shift_of
from flockmq.features.cameras.sight.thumbnail import (
    TILES,
    Grid,
    Thumbnail,
    tiles_of,
    unmasked,
)
from flockmq_agent.contract.limits import FROZEN_MS
from flockmq_agent.contract.payloads.problem import BAD, NOTE
from flockmq_agent.contract.text.names import short_hash
from flockmq_agent.core.interfaces.sensor import FloorScan, Observation
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_broker.api.runtime import store_newest

if TYPE_CHECKING:
    from collections.abc import Iterable

    import numpy.typing as npt

    from flockmq.features.cameras.floor_view import FloorView
    from flockmq.features.cameras.frames import Frame
    from flockmq.features.cameras.geometry.ground import Flags
    from flockmq.features.cameras.geometry.overlaps import Box
    from flockmq.features.cameras.options import Options

SETTLING_NS: Final = 500_000_000
"""How long a first view must last to be kept. A stream may begin with damaged frames, or with a wrong exposure."""
SUDDEN: Final = 8
"""The mean change of brightness, of 255, at which a picture is examined at once. Noise and walkers cause less."""
UNCALIBRATED_NS: Final = 5_000_000_000
"""`EXAMINE_NS` for a camera without a calibration, whose model mostly rests."""
HIDDEN_S: Final = 2.0
"""How long ground must be hidden to be a problem. A vehicle that passes hides it for less."""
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
        """Why the camera sees no ground at all."""
        self.is_old = False
        """Whether the last frame only repeats a snapshot that is renewed slowly."""
        self._is_frozen = False
        """Whether the last frame is frozen. `fault` may name another of its faults."""
        self._views = views
        self._checked_ns = self._fault_ns = 0
        self._picture_fault: Fault | None = None
        self.configure(options)

    def configure(self, options: Options) -> None:
        """Take other options. A new calibration belongs to the view that the camera has now."""
        self._options = options
        self._shown = unmasked(options.masks)
        calibration = options.floor, options.view_checked
        self._calibration = short_hash(msgspec.json.encode(calibration).decode())
        self._settling: tuple[View, int] | None = None
        self._sample = np.zeros(0, np.int16)
        """Some pixels of the last picture that was examined. Without them, the next one is."""
        self._zones = [tiles_of(zone) for zone in options.zones.values()]
        self.hidden: Flags = np.zeros(TILES, bool)
        """The tiles that something hides."""
        self._is_partly_hidden = False

    @property
    def state(self) -> str:
        """What the camera is, such as `dark`; empty if it sees all of its ground."""
        fault = self.fault or (PARTLY_HIDDEN if self._is_partly_hidden else None)
        return fault.state if fault else ""

    def see(self, frame: Frame, boxes: Iterable[Box]) -> None:
        """Judge a frame that `Blindness` has seen, given the boxes of its detections."""
        now_ns = frame.captured_ns
        sample = frame.picture[4::8, 4::8, 1].astype(np.int16)
        if self._views is None:  # driving moves the pixels, but hardly changes their histogram
            sample = np.sort(sample, axis=None, kind="stable")
        if self._is_due(sample, now_ns):
            thumbnail = Thumbnail(frame.picture, self._shown)
            self._picture_fault = thumbnail.fault() or self._compare(thumbnail, boxes, now_ns)
            self._sample, self._checked_ns = sample, now_ns
        options = self._options
        of_stream = stream_fault(frame, options.repeat_max_ms, options.deadline_ms)
        is_repeated = frame.pause_ms >= FROZEN_MS and not frame.is_stamped
        self._is_frozen = of_stream is FROZEN
        self.is_old = options.is_placed and is_repeated and not self._is_frozen
        if fault := self._picture_fault or of_stream:
            self.fault, self._fault_ns = fault, now_ns
        elif now_ns - self._fault_ns >= RECOVERY_NS:
            self.fault = None

    def stall(self, now_ns: int) -> Observation:
        """Note that frames have stopped, and return the observation that ends the coverage."""
        self.fault = STALLED
        return Observation(now_ns, None, floor=FloorScan(detections=(), is_whole=False))

    def credible(
        self,
        observations: list[Observation],
        floor: FloorView | None,
        *,
        finds_objects: bool = False,
    ) -> list[Observation]:
        """Return the last frame's observations without the ground that it does not show.

        A count says that nobody else is there, so a fault or a hidden zone ends the readings too. A camera
        without a calibration still counts in the dark while it `finds_objects`, such as a person in a lit doorway.
        """
        if floor is None or (scan := observations[0].floor) is None:
            if self._is_frozen or (self.fault is DARK and not finds_objects):
                return [first._replace(reading=None) for first in observations[:1]]
            return observations
        first, *others = observations
        if self.fault is None:
            blind = floor.ground_behind(self.hidden)
            first = first._replace(floor=scan._replace(blind=scan.blind + blind))
            is_zone_hidden = any((self.hidden & zone).any() for zone in self._zones)
            self._is_partly_hidden = bool(blind) or is_zone_hidden
            return [first._replace(reading=None)] if is_zone_hidden else [first, *others]
        scan = scan._replace(is_whole=False)
        if self.fault is TURNED:
            kinds = (detection.kind for detection in scan.detections or () if not detection.is_weak)
            scan = scan._replace(unplaced=(*scan.unplaced, *kinds))
        return [first._replace(reading=None, sightings=first.sightings or None, floor=scan)]

    def problem(self, name: str) -> ProblemFinding | None:
        """Return the problem of the camera with this name, if it has one."""
        fault = self.fault
        if fault is None and self._is_partly_hidden:
            state, why, do = PARTLY_HIDDEN
            what = f"{name} is {state}, so it watches only a part of its area"
            return ProblemFinding("sensor", what, why, do, about=name, after_s=HIDDEN_S)
        if fault is None:
            return None
        effect, level = (
            ("watches no ground", BAD) if self._options.is_placed else ("may miss objects", NOTE)
        )
        what = f"{name} is {fault.state}, so it {effect}"
        return ProblemFinding("sensor", what, fault.why, fault.do, level, about=name)

    def _is_due(self, sample: npt.NDArray[np.int16], now_ns: int) -> bool:
        steady_ns = EXAMINE_NS if self._options.is_placed else UNCALIBRATED_NS
        if now_ns - self._checked_ns >= steady_ns or sample.shape != self._sample.shape:
            return True
        return bool(np.abs(sample - self._sample).mean() >= SUDDEN)

    def _compare(self, thumbnail: Thumbnail, boxes: Iterable[Box], now_ns: int) -> Fault | None:
        """Compare a frame with the calibration's view, or learn that view."""
        if self._views is None or not self._options.is_placed:
            return None
        background = background_of(thumbnail, boxes)
        known_view = self._views.get(self._calibration)
        if not is_crowded(thumbnail, background):
            view = view_of(thumbnail, background)
            if known_view is None:
                self._learn(self._views, view, background, now_ns)
            else:
                known_view.compare(view, background, (now_ns - self._checked_ns) / 1e9)
        if known_view is None:
            return None
        self.hidden = known_view.hidden()
        return known_view.fault

    def _learn(
        self, views: dict[str, KnownView], view: View, background: Grid, now_ns: int
    ) -> None:
        """Keep a view as the calibration's, once it has stayed in place for a moment."""
        if self._settling is None or shift_of(view.edges, self._settling[0].edges * background):
            self._settling = view, now_ns
        elif now_ns - self._settling[1] >= SETTLING_NS:
            store_newest(views, self._calibration, KnownView(view, view), CALIBRATIONS_MAX)
