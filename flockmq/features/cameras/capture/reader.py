"""Reads frames from a camera in a thread, passes the newest to the event loop, and reopens a lost source.

One frame waits at a time, and a newer one replaces it. Frames beyond `frames_per_s` are skipped before they are
decoded. A source that cannot be opened, ends or delivers no frames is closed and reopened, with a back-off that grows
until a frame arrives. A file restarts at its end, and an address that serves a single image is fetched again. If the
driver blocks the thread for HANG_S, another thread replaces it. A blocked thread cannot be killed, so at most
ABANDONED_MAX may exist; the camera is then `away` until one of them returns.

A live source that repeats the same frame also counts as hung, since real frames differ by noise. It is reopened, and is
`away` until a different frame arrives.

`open_source` and the object that it returns are called from only one thread, and may block or raise. `statistics` has
the state and the last problem; each new problem is logged once.
"""

from __future__ import annotations

import asyncio
import threading
import time
import zlib
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Literal, Protocol, TypeAlias

from flockmq.features.cameras.capture.arrivals import Arrivals
from flockmq.features.cameras.capture.stream_lag import StreamLag
from flockmq.features.cameras.frames import Frame, FrameSize, Picture
from flockmq_broker.api.runtime import get_logger, start_task

if TYPE_CHECKING:
    from collections.abc import Callable


logger = get_logger(__name__)

State: TypeAlias = Literal["opening", "delivering", "away"]

PAUSE_S: Final = 0.5
"""Initial back-off before a source is reopened; doubles each time. Covers a short network failure."""
PAUSE_MAX_S: Final = 4.0
"""Maximum back-off, and so the longest wait for a frame after a camera is plugged in. An estimate."""
HANG_S: Final = 45.0
"""Time after which a blocked driver counts as hung: more than twice the timeout for opening a stream (`opencv.py`)."""
FROZEN_S: Final = 60.0
"""Time after which an unchanged stream counts as frozen. Encoders may repeat a frame until the next key frame, which
most send every few seconds. An estimate."""
FROZEN_SINGLE_S: Final = 3_600.0
"""`FROZEN_S` for an address that serves single images, which some cameras renew every few minutes. An estimate."""
WATCH_S: Final = 1.0
"""Interval of the checks for a blocked thread."""
ABANDONED_MAX: Final = 2
"""Maximum abandoned threads. Each holds a stream's memory, tens of MB. An estimate."""
JOIN_S: Final = 1.0
"""How long `close` waits for the thread, which has nothing to save."""


class SourceLost(Exception):
    """A source cannot be opened or delivers no more frames. The message gives the reason and contains no secret."""


class Opened(Protocol):
    """An open source."""

    period_s: float
    """Time between the frames of a recording; 0 for a live source."""
    aspect: float
    """Aspect ratio (width / height) of the frames before they were resized."""
    whole: Picture | None
    """The last frame before it was cropped and resized for the model, BGR. Each source has it if it was opened with a
    `whole_side`; otherwise it is None."""
    stamp_ns: int | None
    """The time of the grabbed frame on a live stream's own clock; None if it has none."""

    def grab(self) -> bool:
        """Wait for the next frame. Return False if there are no more."""

    def picture(self) -> Picture | None:
        """Return the grabbed frame; None if it is damaged."""

    def resize(self, size: FrameSize) -> None:
        """Fit frames to another model from the next `grab` on, without closing the source."""

    def close(self) -> None:
        """Close the source."""


@dataclass(frozen=True, slots=True)
class CaptureStatistics:
    """Counts and state of a capture.

    Attributes:
        state: The current state.
        last_problem: Why the source was last lost; empty if it never was.
        frames: Frames passed on.
        superseded: Frames replaced by a newer one.
        damaged: Frames that could not be decoded.
        opened: How often the source was opened.
        lost: How often the source was lost or could not be opened.
        hung: Threads abandoned because the driver blocked them.
    """

    state: State
    last_problem: str
    frames: int
    superseded: int
    damaged: int
    opened: int
    lost: int
    hung: int


class Capture:
    """Captures frames from one source. Call `start` and `close` in the same event loop.

    Args:
        name: Name of the source in the log, without secrets.
        open_source: Opens the source; raises SourceLost.
        frames_per_s: Maximum frames per second to pass on.
        take: Called in the event loop with each frame.
        arrivals: Gets the time of each frame, also of those that are skipped, and each loss.
        hang_s: See HANG_S.
    """

    def __init__(
        self,
        name: str,
        open_source: Callable[[], Opened],
        frames_per_s: float,
        take: Callable[[Frame], None],
        *,
        arrivals: Arrivals | None = None,
        hang_s: float = HANG_S,
    ) -> None:
        self.arrivals = arrivals or Arrivals()
        self.size: FrameSize | None = None
        """Set this to get frames of another size than the source was opened with."""
        self._name = name
        self._open_source = open_source
        self._gap_ns = int(1e9 / frames_per_s)
        self._take = take
        self._hang_ns = int(hang_s * 1e9)
        self._loop = asyncio.get_running_loop()
        self._lock = threading.Lock()
        self._newest: Frame | None = None
        self._abandoned: list[_CaptureThread] = []
        self._watching: asyncio.Task[None] | None = None
        self._state: State = "opening"
        self._last_problem = ""
        self._picture, self._picture_ns = 0, 0
        """The checksum and arrival time of the newest frame that differed from its predecessor."""
        self._is_stream = False
        """Whether the source has delivered several frames in a row."""
        self._frames = self._superseded = self._damaged = 0
        self._opened = self._lost = self._hung = 0
        self._reader = _CaptureThread(self)

    def start(self) -> None:
        """Start reading."""
        self._reader.start()
        self._watching = start_task(self._watch(), "camera watchdog")

    async def close(self) -> None:
        """Stop passing on frames, and wait briefly for the thread."""
        if self._watching is not None:
            self._watching.cancel()
        self._reader.ended.set()
        await asyncio.to_thread(self._reader.join, JOIN_S)

    def statistics(self) -> CaptureStatistics:
        """Return the counts so far."""
        return CaptureStatistics(
            state=self._state,
            last_problem=self._last_problem,
            frames=self._frames,
            superseded=self._superseded,
            damaged=self._damaged,
            opened=self._opened,
            lost=self._lost,
            hung=self._hung,
        )

    # These methods run in the event loop.

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(min(WATCH_S, self._hang_ns / 4e9))
            self._abandoned = [reader for reader in self._abandoned if reader.is_alive()]
            since_ns = self._reader.waits_since_ns
            hangs = since_ns is not None and time.monotonic_ns() - since_ns > self._hang_ns
            replaces = hangs and len(self._abandoned) < ABANDONED_MAX
            if replaces:
                self._hung += 1
                self._abandoned.append(self._reader)
                self._reader.ended.set()
            if replaces or (hangs and self._state != "away"):
                self.lost(
                    self._reader, f"its driver has not answered for {self._hang_ns / 1e9:g} s"
                )
            if replaces:
                self._reader = _CaptureThread(self)
                self._reader.start()

    def _deliver(self) -> None:
        with self._lock:
            frame, self._newest = self._newest, None
        if frame is not None and not self._reader.ended.is_set():
            self._frames += 1
            self._take(frame)

    # These methods run in the capture thread.

    def offer(self, reader: _CaptureThread, frame: Frame) -> None:
        """Pass a new frame to the event loop; called by the thread."""
        if reader.ended.is_set():
            return
        if self._state != "delivering":
            self._state = "delivering"
            logger.info("camera %s delivers frames", self._name)
        with self._lock:
            waits, self._newest = self._newest is not None, frame
        if waits:
            self._superseded += 1
            return
        try:
            self._loop.call_soon_threadsafe(self._deliver)
        except RuntimeError:
            reader.ended.set()  # the event loop is closed, so the device is stopping

    def opened(self) -> None:
        """Count that the source was opened."""
        self._opened += 1

    def damaged(self) -> None:
        """Count a frame that could not be decoded."""
        self._damaged += 1

    def frozen(self, picture: Picture, now_ns: int, number: int) -> str:
        """Return a problem text if the frames have not changed for too long; otherwise an empty string.

        Args:
            picture: The newest frame of a live source.
            now_ns: When the frame arrived.
            number: The frame's number since the source was opened.
        """
        self._is_stream = self._is_stream or number > 1
        checksum = zlib.crc32(picture[::4].tobytes())  # every fourth row has enough noise
        if checksum != self._picture or not self._picture_ns:
            self._picture, self._picture_ns = checksum, now_ns
        limit_s = FROZEN_S if self._is_stream else FROZEN_SINGLE_S
        if now_ns - self._picture_ns < limit_s * 1e9:
            return ""
        return f"its image has not changed for {limit_s:.0f} s, so it has hung or sees nothing"

    def lost(self, reader: _CaptureThread, problem: str) -> None:
        """Note that the source was lost or could not be opened; called by the thread and by the event loop."""
        if reader is not self._reader:
            return
        if self._state != "away" or problem != self._last_problem:
            logger.warning("camera %s is silent: %s; trying again", self._name, problem)
        self._state, self._last_problem = "away", problem
        self._lost += 1
        self.arrivals.note_loss()

    def open_source(self) -> Opened:
        """Open the source. Raises SourceLost."""
        return self._open_source()

    def is_due(self, before_ns: int, now_ns: int) -> bool:
        """Return whether enough time has passed since the last frame that was passed on."""
        return now_ns - before_ns >= self._gap_ns

    def planned_ns(self, before_ns: int, now_ns: int) -> int:
        """Return the nominal time, for rate limiting, of a frame that is passed on now.

        The time is earlier than now if the frame is slightly late. Otherwise a camera with exactly the configured rate
        would lose every other frame.
        """
        return max(before_ns + self._gap_ns, now_ns - self._gap_ns // 2)


class _CaptureThread(threading.Thread):
    """Reads one source. A daemon thread, so that a blocked driver does not keep the process alive."""

    def __init__(self, capture: Capture) -> None:
        super().__init__(name="camera", daemon=True)
        self._capture = capture
        self.ended = threading.Event()
        self.waits_since_ns: int | None = None
        """When the current driver call began; None if no call is in progress."""
        self._delivered = False

    def run(self) -> None:
        """Read, and reopen a lost source, until `ended` is set."""
        pause_s = PAUSE_S
        while not self.ended.is_set():
            self._delivered = False
            try:
                problem = self._read()
            except SourceLost as error:
                problem = str(error)
            except Exception as error:  # noqa: BLE001 - drivers may raise anything
                problem = (
                    f"its driver raised {type(error).__name__}"  # the text may contain the address
                )
            self.waits_since_ns = None
            if self.ended.is_set():
                return
            if problem:
                self._capture.lost(self, problem)
            pause_s = PAUSE_S if self._delivered else min(2 * pause_s, PAUSE_MAX_S)
            self.ended.wait(pause_s)

    def _read(self) -> str:
        """Read until the source ends. Return the problem; empty after a recording or a single image."""
        self.waits_since_ns = time.monotonic_ns()
        source = self._capture.open_source()
        self._capture.opened()
        before_ns: int | None = None
        grabbed, lag = 0, StreamLag()
        size: FrameSize | None = None
        picture: Picture | None = None
        try:
            while not self.ended.is_set():
                self.waits_since_ns = began_ns = time.monotonic_ns()
                wanted = self._capture.size
                # A program's own source may be older than `resize`. The camera then resizes its frames.
                if wanted is not None and wanted != size and hasattr(source, "resize"):
                    size = wanted
                    source.resize(size)
                if not source.grab():
                    break
                grabbed += 1
                now_ns = time.monotonic_ns()
                lag.note(source.stamp_ns, now_ns)
                if lag.is_stuck:
                    return "its stream lags and does not catch up; lower its bit rate"
                if before_ns is None or self._capture.is_due(before_ns, now_ns):
                    before_ns = (
                        now_ns if before_ns is None else self._capture.planned_ns(before_ns, now_ns)
                    )
                    picture = source.picture()
                    if picture is None:
                        self._capture.damaged()
                    elif not source.period_s and (
                        problem := self._capture.frozen(picture, now_ns, grabbed)
                    ):
                        return problem
                    else:
                        self._delivered = True
                        timing = lag.lag_ns, not source.period_s, source.stamp_ns is not None
                        frame = Frame(picture, now_ns, source.aspect, source.whole, *timing, size)
                        self._capture.arrivals.note(now_ns, is_live=frame.is_live)
                        self._capture.offer(self, frame)
                elif picture is not None:  # a skipped frame counts, unless the last one was damaged
                    self._capture.arrivals.note(now_ns, is_live=not source.period_s)
                self.waits_since_ns = None
                self._keep_pace(source.period_s, began_ns)
        finally:
            source.close()
        if not self._delivered:
            return "it delivers no frames"
        return "" if source.period_s or grabbed == 1 else "it has stopped delivering frames"

    def _keep_pace(self, period_s: float, began_ns: int) -> None:
        """Read a recording at its own speed."""
        wait_s = period_s - (time.monotonic_ns() - began_ns) / 1e9
        if period_s and wait_s > 0:
            self.ended.wait(wait_s)
