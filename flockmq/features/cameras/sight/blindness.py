"""The rule that says when a camera is blind: silent, too slow, frozen, dark, late, or without its detector.

It is the same for a detector's camera and for a model's pictures. Each frame is judged as it arrives, so a slow model
does not delay the verdict. A detector's camera adds the finer faults of `check.py`, such as a covered lens. These would
be wrong for other models, whose pictures may be tiny or show a bare floor.

Blindness by itself ends no reading and no result. It counts only for the models and commands that require the camera.
"""

from __future__ import annotations

import asyncio
import math
import time
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.features.cameras.capture.arrivals import Arrivals
from flockmq.features.cameras.sight.faults import (
    DARK,
    EXAMINE_NS,
    NO_DETECTOR,
    RECOVERY_NS,
    SILENT,
    TOO_SLOW,
    Fault,
)
from flockmq.features.cameras.sight.repeats import Repeats, stream_fault
from flockmq.features.cameras.sight.thumbnail import CAPTION, DIM, Thumbnail, unmasked

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from flockmq.features.cameras.frames import Frame
    from flockmq_agent.core.interfaces.images import Points

CHECK_S: Final = 0.25
"""The longest time between two checks, and so until a lost source is noticed."""
GRACE_S: Final = 0.05
"""How long a check waits if it runs late itself. The process has then stood still, and a picture may be waiting."""
RESULT_NS: Final = 650_000_000
"""How long a detector may take for a frame. At five frames a second, that ends 0.85 s after the previous one."""
SLOWER: Final = 3
"""A slow detector may take this many times as long as it recently has, since other programs may share its core."""


class Blindness:
    """Whether one camera is blind. It is, until its first picture is confirmed.

    Args:
        on_change: Called after the state of `fault` has changed.
        fault: What the camera lacks until then.
        arrivals: Knows the rate to which the camera may slow down.
    """

    def __init__(
        self, on_change: Callable[[], None], fault: Fault = SILENT, arrivals: Arrivals | None = None
    ) -> None:
        self.fault: Fault | None = fault
        self.arrivals = arrivals or Arrivals()
        """The source notes its pictures here."""
        self._on_change = on_change
        self._lack: Fault | None = fault
        """What is overdue: a picture or a result."""
        self._result_due_ns = math.inf
        self._of_picture: Fault | None = None
        self._of_detector: Fault | None = None
        self._repeats = Repeats()
        self._fault_ns = self._examined_ns = 0
        self._is_dark = False
        self.configure(deadline_ms=0, frozen_ms=None)

    def configure(
        self,
        *,
        deadline_ms: int,
        frozen_ms: int | None,
        masks: Sequence[Points] = (),
        patience_ms: int = 0,
    ) -> None:
        """Take the camera's keys of these names. For `patience_ms`, the camera may send nothing."""
        self._deadline_ms, self._frozen_ms = deadline_ms, frozen_ms
        self._shown = unmasked(masks)
        self._patience_ns = patience_ms * 1_000_000

    def see(self, frame: Frame) -> Frame:
        """Judge a masked frame that has just arrived, and return it with its `pause_ms`."""
        frame = frame._replace(pause_ms=self._repeats.pause_ms(frame))
        of_stream = stream_fault(frame, self._frozen_ms, self._deadline_ms)
        if fault := DARK if self._looks_dark(frame) else of_stream:
            self._of_picture, self._fault_ns = fault, frame.captured_ns
        elif frame.captured_ns - self._fault_ns >= RECOVERY_NS:
            self._of_picture = None
        self._update()
        return frame

    def expect_result(self, recent_ns: int = 0) -> None:
        """Note that the detector has work, or has failed at it.

        Args:
            recent_ns: The longest that it has recently taken for a frame. A failure is not excused by slowness.
        """
        due_ns = time.monotonic_ns() + max(RESULT_NS, SLOWER * recent_ns)
        self._result_due_ns = min(self._result_due_ns, due_ns)

    def confirm(self, fault: Fault | None = None) -> None:
        """Note that a picture is ready for the model, or that the detector has examined one and found this fault."""
        self._of_detector, self._result_due_ns = fault, math.inf
        if self._lack and not self._overdue():
            self._lack = None
        self._update()

    async def run(self) -> None:
        """Notice overdue pictures and results, until cancelled. The camera is silent from then on."""
        try:
            while True:
                now_ns = time.monotonic_ns()
                due_ns = min(self.arrivals.due_ns(self._patience_ns), self._result_due_ns)
                wait_s = min((due_ns - now_ns) / 1e9, CHECK_S) if not self._lack else CHECK_S
                await asyncio.sleep(wait_s := max(wait_s, 0.001))
                if (time.monotonic_ns() - now_ns) / 1e9 > wait_s + GRACE_S and self._overdue():
                    await asyncio.sleep(GRACE_S)
                self._lack = self._overdue() or self._lack
                self._update()
        finally:
            self.arrivals.note_loss()
            self._lack = SILENT
            self._update()

    def _overdue(self) -> Fault | None:
        now_ns = time.monotonic_ns()
        if now_ns >= self.arrivals.due_ns(self._patience_ns):
            return SILENT
        return NO_DETECTOR if now_ns >= self._result_due_ns else None

    def _looks_dark(self, frame: Frame) -> bool:
        """Return whether a frame is dark. Only a dim one is examined, since that takes a millisecond."""
        height = len(frame.picture)
        caption = round(CAPTION * height)
        sample = frame.picture[caption : height - caption : 8, ::8]
        outliers = sample.size // 50  # such as a lamp
        if np.count_nonzero(sample >= DIM) > outliers:
            self._is_dark, self._examined_ns = False, 0
        elif frame.captured_ns - self._examined_ns >= EXAMINE_NS:
            self._is_dark = Thumbnail(frame.picture, self._shown).fault() is DARK
            self._examined_ns = frame.captured_ns
        return self._is_dark

    def _update(self) -> None:
        before = self.fault and self.fault.state
        self.fault = self._slowness() or self._lack or self._of_picture or self._of_detector
        if (self.fault and self.fault.state) != before:
            self._on_change()

    def _slowness(self) -> Fault | None:
        """Return the fault of a camera that has slowed down. It is steady, so that a robot does not move in jerks."""
        if not self.arrivals.is_too_slow(time.monotonic_ns(), self._patience_ns):
            return None
        return TOO_SLOW._replace(why=TOO_SLOW.why.format(self.arrivals.interval_ns / 1e9))
