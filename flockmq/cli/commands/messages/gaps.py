"""Finds and describes what a recording lacks. This module does no I/O.

The recorder and all readers pass the same lines through a `GapFinder`, so they report the same gaps. Lost messages are
marked in the file. Missing frames follow from the frames' times, and from the device's reports about its camera. A
recording of release 0.14.0 has only those times.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from statistics import median_low
from typing import TYPE_CHECKING, Annotated, Final, Literal, TypeAlias

import msgspec

from flockmq.cli.output.text import count_of, printable
from flockmq_agent.contract.limits import AT_MS_MAX
from flockmq_agent.contract.recording import CAMERA_TOPIC, PICTURE_TOPIC, CameraState

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from flockmq.cli.output.message_line import MessageLine

GAP_TOPIC: Final = "local/flockmq/gap"
"""The topic of a `GapMark`. It exists only in files."""
MARK_TOPICS: Final = frozenset({GAP_TOPIC, CAMERA_TOPIC})
"""The topics of the lines that describe a recording. They are neither counted as messages nor replayed."""
PAUSE_MS: Final = 500
"""The longest pause between frames that is not a gap. A busy device skips a few frames. An estimate."""
PAUSE_INTERVALS: Final = 2.5
"""A slow camera may pause for this many of its usual intervals."""
FIRST_PAUSE_MS: Final = 5_000
"""The longest pause until the usual interval is known. A camera opens within this time. An estimate."""
INTERVALS: Final = 9
"""The number of recent intervals whose median is the usual one."""
SLOWER: Final = 2.5
"""A camera has slowed down once its usual interval has grown by this factor. Dim light often doubles it."""
GAPS_MAX: Final = 1_000
"""The number of gaps that are kept. Further ones are only counted."""
SHOWN_MAX: Final = 10
"""The number of gaps that a summary lists. They fill half a screen."""

_What: TypeAlias = Literal["frames", "rate", "messages"]


class GapMark(msgspec.Struct):
    """Says that messages were lost between `from_ms` and the time of this line."""

    from_ms: Annotated[int, msgspec.Meta(ge=0, le=AT_MS_MAX)]
    why: str


class Gap(msgspec.Struct, frozen=True):
    """A period in which a recording is incomplete, in seconds since its start."""

    what: _What
    """What is affected: all of the camera's frames, only their rate, or messages on any topic."""
    from_s: float
    to_s: float
    why: str

    @property
    def frames(self) -> str:
        """What the period has of the camera's frames."""
        return "too few frames" if self.what == "rate" else "no usable frames"

    def warning(self, path: Path) -> str:
        """Return the gap as a line for the user."""
        lacks = "is missing messages" if self.what == "messages" else f"has {self.frames}"
        return f"warning: {path} {lacks} from {self.from_s:.1f} to {self.to_s:.1f} s: {printable(self.why)}"


class GapFinder:
    """Finds the gaps of one recording.

    Args:
        start_ms: When the recording began; None for the time of its first line.
        has_pictures: Whether frames were requested. Otherwise they are expected only once there has been one.
    """

    def __init__(self, start_ms: int | None, *, has_pictures: bool) -> None:
        self.gaps: list[Gap] = []
        self.newest: Gap | None = None
        self._count, self._total_s = 0, 0.0
        self._has_started, self._has_pictures = start_ms is not None, has_pictures
        self._start_ms = self._last_ms = start_ms or 0
        self._whole_ms = self._start_ms
        """The time up to which missing frames are accounted for."""
        self._frame_ms: int | None = None
        self._intervals_ms: deque[int] = deque(maxlen=INTERVALS)
        self._best_ms: int = AT_MS_MAX
        """The shortest usual interval so far."""
        self._slow_ms: int | None = None
        """Since when the camera has been slow; None unless it is."""
        self._camera = CameraState()
        self._why = ""
        """The camera's first problem since `_whole_ms`."""

    @property
    def has_reason(self) -> bool:
        """Whether the device has said why frames are missing now."""
        return bool(self._why)

    def see(self, line: MessageLine) -> None:
        """Take the next line. A mark that cannot be read counts as an ordinary message."""
        if not self._has_started:
            self._has_started, self._start_ms, self._whole_ms = True, line.at_ms, line.at_ms
        self._last_ms = line.at_ms
        if line.topic == PICTURE_TOPIC:
            self._see_frame(line.at_ms)
        elif line.topic == CAMERA_TOPIC:
            with suppress(msgspec.DecodeError):
                self._see_camera(msgspec.json.decode(line.payload, type=CameraState), line.at_ms)
        elif line.topic == GAP_TOPIC:
            with suppress(msgspec.DecodeError):
                mark = msgspec.json.decode(line.payload, type=GapMark)
                self._close(mark.from_ms)
                self._add(self._gap("messages", mark.from_ms, line.at_ms, mark.why))
                self._whole_ms = line.at_ms

    def end(self, end_ms: int | None) -> None:
        """Note the end of the recording; None for the time of its last line."""
        self._end_slowness(self._frame_ms or 0)
        # The frames of the last moments are still on their way from a camera with a delay.
        delay_ms = self._camera.keys.get("delay_ms")
        end_ms = self._last_ms if end_ms is None else end_ms
        self._close(end_ms - delay_ms if isinstance(delay_ms, int) else end_ms)

    def missing_frames(self, now_ms: int) -> Gap | None:
        """Return the gap in the frames that lasts until now; None if there is none."""
        if not self._has_pictures or now_ms <= self._whole_ms:
            return None
        if not self._why and not (self._camera.is_regular and self._is_overdue(now_ms)):
            return None
        return self._gap("frames", self._whole_ms, now_ms, self._why or "the device sent none")

    def slow_frames(self, now_ms: int) -> Gap | None:
        """Return the period of a low frame rate that lasts until now; None if there is none."""
        if self._slow_ms is None:
            return None
        why = f"the camera's rate fell far below its earlier {1000 / self._best_ms:.3g} frames a second"
        return self._gap("rate", self._slow_ms, now_ms, why)

    def warnings(self, path: Path) -> Iterator[str]:
        """Yield the lines that tell the user about the gaps."""
        shown = self.gaps[:SHOWN_MAX]
        yield from (gap.warning(path) for gap in shown)
        if more := self._count - len(shown):
            more_s = self._total_s - sum(gap.to_s - gap.from_s for gap in shown)
            yield f"warning: {path} has {count_of(more, 'more gap')}, with {more_s:.1f} s in total"

    def _see_frame(self, at_ms: int) -> None:
        self._has_pictures = True
        if not self._camera.problem:
            self._close(at_ms)
        if self._frame_ms is not None:
            self._intervals_ms.append(at_ms - self._frame_ms)
        self._frame_ms = at_ms
        # Without the camera's interval, times may be those of arrival, and frames may come in bunches.
        if self._camera.interval_ms and len(self._intervals_ms) == INTERVALS:
            self._follow_rate(at_ms)

    def _follow_rate(self, at_ms: int) -> None:
        usual_ms = max(self._camera.interval_ms, median_low(self._intervals_ms))
        if usual_ms <= SLOWER * self._best_ms:
            self._end_slowness(at_ms)
            self._best_ms = min(self._best_ms, usual_ms)
        elif self._slow_ms is None:
            self._slow_ms = at_ms - sum(ms for ms in self._intervals_ms if ms >= usual_ms)

    def _end_slowness(self, at_ms: int) -> None:
        if gap := self.slow_frames(at_ms):
            self._add(gap)
        self._slow_ms = None

    def _see_camera(self, camera: CameraState, at_ms: int) -> None:
        if not camera.is_regular and not (camera.problem and self._why):
            self._camera = camera
            self._close(at_ms)  # no frame need follow, so the reports delimit the gap
        if camera.problem and not self._why:
            self._why = camera.problem
            self._whole_ms = max(self._start_ms, min(self._whole_ms, at_ms - camera.unnoticed_ms))
        self._camera = camera

    def _is_overdue(self, now_ms: int) -> bool:
        known = self._intervals_ms
        usual_ms = max(self._camera.interval_ms, median_low(known or [0]))
        pause_ms = max(PAUSE_MS if known else FIRST_PAUSE_MS, PAUSE_INTERVALS * usual_ms)
        return now_ms - self._whole_ms > pause_ms

    def _close(self, at_ms: int) -> None:
        if gap := self.missing_frames(at_ms):
            self._add(gap)
        self._whole_ms, self._why = at_ms, self._camera.problem

    def _gap(self, what: _What, from_ms: int, to_ms: int, why: str) -> Gap:
        return Gap(what, (from_ms - self._start_ms) / 1000, (to_ms - self._start_ms) / 1000, why)

    def _add(self, gap: Gap) -> None:
        self.newest = gap
        self._count += 1
        self._total_s += gap.to_s - gap.from_s
        if len(self.gaps) < GAPS_MAX:
            self.gaps.append(gap)
