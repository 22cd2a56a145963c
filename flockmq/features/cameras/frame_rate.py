"""Finds out whether a camera examines enough frames to count crossings, and what holds it back.

The camera and the model are measured separately, because a slow model keeps up while nothing moves. This module does no
I/O.
"""

from __future__ import annotations

from collections import deque
from statistics import median
from typing import Final

from flockmq_agent.core.problems.finding import ProblemFinding

COUNTING_MIN: Final = 1.5
"""Frames per second below which walkers move too far between two frames to keep their ids. Counting still works well at
two frames a second, which a camera that is polled for snapshots almost reaches (docs/features/counting.md)."""
SAMPLES: Final = 9
"""The number of recent durations of which the median is taken, to ignore an outage or a slow first inference."""


class FrameRate:
    """The frame rate of one camera.

    Args:
        frames_per_s: The configured maximum.
    """

    def __init__(self, frames_per_s: float) -> None:
        self._frames_per_s = frames_per_s
        self._gaps_ns: deque[int] = deque(maxlen=SAMPLES)
        self._model_ns: deque[int] = deque(maxlen=SAMPLES)
        self._captured_ns: int | None = None
        self._decided_ns = 0

    def note_frame(self, captured_ns: int) -> None:
        """Note that the camera has delivered a frame."""
        if self._captured_ns is not None:
            self._gaps_ns.append(captured_ns - self._captured_ns)
        self._captured_ns = captured_ns

    def note_result(self, captured_ns: int, now_ns: int) -> int:
        """Note a result, and return the model's time for it, including the wait for other cameras that share it."""
        self._model_ns.append(now_ns - max(captured_ns, self._decided_ns))
        self._decided_ns = now_ns
        return self._model_ns[-1]

    @property
    def longest_ns(self) -> int:
        """The longest that the model has recently taken for a frame."""
        return max(self._model_ns, default=0)

    def problem(self, name: str) -> ProblemFinding | None:
        """Return the problem of the camera with this name, if its rate is too low for counting."""
        gap_s, model_s = _usual_s(self._gaps_ns), _usual_s(self._model_ns)
        if self._frames_per_s < COUNTING_MIN:
            why, do = (
                f"frames_per_s is {self._frames_per_s:g}",
                "raise it to at least 2, and preferably to 5",
            )
        elif model_s > 1 / COUNTING_MIN:
            why = f"its model takes {model_s:.1f} s for a frame"
            do = "use a smaller model or size, more threads, an Edge TPU or a neighbour's detector"
        elif gap_s > 1 / COUNTING_MIN:
            why = f"it delivers a frame only every {gap_s:.1f} s"
            do = "raise the frame rate in the camera's settings, or use its video stream instead of snapshots"
        else:
            return None
        what = f"{name} examines too few frames to count who crosses its lines"
        return ProblemFinding("frame-rate", what, why, do, about=name)


def _usual_s(durations_ns: deque[int]) -> float:
    """Return the median in seconds; 0 while there are too few durations."""
    return median(durations_ns) / 1e9 if len(durations_ns) == SAMPLES else 0.0
