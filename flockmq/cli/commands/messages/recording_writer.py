"""Writes a new recording, and tells the user about its gaps while it grows."""

from __future__ import annotations

import math
from contextlib import ExitStack, suppress
from itertools import count
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.cli.commands.messages.gaps import MARK_TOPICS, Gap, GapFinder
from flockmq.cli.commands.messages.recording import (
    FORMAT,
    JPEG_VERSION,
    VERSION,
    RecordingHeader,
)
from flockmq.cli.output.progress import waiting
from flockmq.cli.output.text import count_of, print_line, printable
from flockmq_agent.contract.recording import PICTURE_TOPIC

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq.cli.output.message_line import MessageLine
    from flockmq_agent.contract.recording import PictureRequest

HEADER_BYTES: Final = 140
"""The header is padded to this length, so that it can be replaced by the longer one of a finished recording."""
UNEXPLAINED_S: Final = 2.0
"""How long frames are missing before the user is told, unless the device gives the reason earlier."""
REPEAT_S: Final = 10.0
"""Further gaps with the same reason are reported this rarely. The summary has them all."""


class RecordingWriter:
    """A new recording. The constructor and all methods raise OSError; the constructor then leaves no new file."""

    def __init__(
        self, path: Path, start_ms: int, request: PictureRequest | None, messages_max: int | None
    ) -> None:
        self.path, self._messages_max = path, messages_max
        version = JPEG_VERSION if request and request.jpeg else VERSION
        self._header = RecordingHeader(FORMAT, version, start_ms, pictures=request is not None)
        self._finder = GapFinder(start_ms, has_pictures=request is not None)
        self.start_ms = self.last_ms = start_ms
        self.messages = self.pictures = self._lines = 0
        self._told: dict[str, float] = {}
        """By reason: the end of the last gap that the user was told of."""
        self._lasting: Gap | None = None
        """The gap in the frames that the user was told of, until it ends."""
        self._progress = ExitStack()
        self._file = path.open("xb")
        try:
            self._write_header()
        except OSError:
            self._discard()
            raise
        self._show_progress()

    @property
    def is_full(self) -> bool:
        """Whether the recording has as many messages as the user has asked for."""
        return self.messages == self._messages_max

    @property
    def has_gaps(self) -> bool:
        """Whether messages or frames are missing."""
        return bool(self._finder.gaps)

    def write(self, line: MessageLine) -> None:
        """Append a line, unless the recording is full. No line is earlier than the one before it."""
        if self.is_full:
            return
        self.last_ms = line.at_ms = max(line.at_ms, self.last_ms)
        self._file.write(msgspec.json.encode(line) + b"\n")
        self._file.flush()
        self._lines += 1
        self.messages += line.topic not in MARK_TOPICS
        self.pictures += line.topic == PICTURE_TOPIC
        before = self._finder.newest
        self._finder.see(line)
        if (gap := self._finder.newest) and gap is not before:
            self._tell_of(gap)

    def check_frames(self, until_ms: int) -> None:
        """Warn if the frames have stopped or slowed down, given that all lines up to this time are written."""
        gap = self._finder.missing_frames(until_ms) or self._finder.slow_frames(until_ms)
        if gap is None or (self._lasting and self._lasting.why == gap.why):
            return
        if self._finder.has_reason or gap.to_s - gap.from_s >= UNEXPLAINED_S:
            self._lasting = gap
            self.say(f"warning: {gap.frames} since {gap.from_s:.1f} s: {printable(gap.why)}")

    def say(self, text: str) -> None:
        """Print a line without disturbing the progress line."""
        self._progress.close()
        print_line(text)
        self._show_progress()

    def finish(self, end_ms: int) -> None:
        """Mark the recording as finished."""
        self._header.end_ms, self._header.lines = max(end_ms, self.last_ms), self._lines
        self._file.seek(0)
        self._write_header()

    def close(self) -> None:
        """Close the file, and print what it has and lacks."""
        self._close()
        print_line(f"saved {count_of(self.messages, 'message')} in {self.path}")
        if self._header.pictures:
            print_line(f"these include {count_of(self.pictures, 'frame')}")
        self._finder.end(self._header.end_ms)
        for warning in self._finder.warnings(self.path):
            print_line(warning)

    def set_aside(self) -> None:
        """Close a recording without frames, and free its name for the next attempt. Its other messages are kept."""
        if not self.messages:
            self._discard()
            return
        suffixes = (".no-frames" if number == 1 else f".no-frames-{number}" for number in count(1))
        paths = (self.path.with_name(self.path.name + suffix) for suffix in suffixes)
        with suppress(OSError):  # the file then keeps its name
            self.path = self.path.rename(next(path for path in paths if not path.exists()))
        self.close()

    def _discard(self) -> None:
        self._close()
        self.path.unlink(missing_ok=True)

    def _close(self) -> None:
        self._progress.close()
        with suppress(OSError):
            self._file.close()  # after a failed write, this tries it again

    def _write_header(self) -> None:
        self._file.write(msgspec.json.encode(self._header).ljust(HEADER_BYTES) + b"\n")
        self._file.flush()

    def _tell_of(self, gap: Gap) -> None:
        was_lasting, self._lasting = self._lasting, None
        if was_lasting or gap.to_s - self._told.get(gap.why, -math.inf) >= REPEAT_S:
            self._told[gap.why] = gap.to_s
            self.say(gap.warning(self.path))

    def _show_progress(self) -> None:
        self._progress.enter_context(waiting(lambda: f"saved {count_of(self.messages, 'message')}"))
