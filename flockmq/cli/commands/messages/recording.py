"""The file format of `flockmq messages record`: JSON lines, after a header line with the format and its version.

The other lines are messages in order of time (`message_line.py`). Every later release must open these files, so
fields may be added, but existing fields keep their names and meaning. The version is raised only if older releases
would misread a new file.

A file may be compressed with gzip, and may have a byte-order mark or Windows line ends. An incomplete last line, as
left by a killed program, is ignored. Several recordings may be joined in one file, as `cat` does. Failures raise
`RecordingError` with the cause.
"""

from __future__ import annotations

import gzip
import os
import zlib
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from contextlib import contextmanager
from io import BufferedReader
from typing import TYPE_CHECKING, Annotated, Final

import msgspec

from flockmq.cli.commands.messages.gaps import Gap, GapFinder
from flockmq.cli.output.message_line import MessageLine
from flockmq_agent.contract.errors import RecordingError
from flockmq_agent.contract.limits import AT_MS_MAX
from flockmq_broker.api.mqtt import KIB, MESSAGE_BYTES_MAX

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

FORMAT: Final = "flockmq recording"
VERSION: Final = 1
JPEG_VERSION: Final = 2
"""The version of a recording with JPEG frames."""
LINE_BYTES_MAX: Final = 6 * MESSAGE_BYTES_MAX + 256 * KIB
"""Maximum line length. JSON escapes a control character in six bytes; the rest is for the topic and the properties."""
BUFFER_BYTES: Final = 1024 * KIB
"""How much is read at a time. The default takes ten system calls for a small frame."""
GZIP_START: Final = b"\x1f\x8b"


class RecordingHeader(msgspec.Struct, omit_defaults=True):
    """The first line of a recording. Up to release 0.14.0, it has only the format and the version."""

    format: str
    version: int
    start_ms: Annotated[int, msgspec.Meta(ge=0, le=AT_MS_MAX)] | None = None
    pictures: bool = False
    """Whether the camera's frames were requested."""
    end_ms: Annotated[int, msgspec.Meta(ge=0, le=AT_MS_MAX)] | None = None
    lines: int | None = None
    """The number of lines after this one. The recorder adds it and `end_ms` when it finishes."""


HEADER: Final = msgspec.json.encode(RecordingHeader(FORMAT, VERSION))
"""The shortest header."""
_HEADER_START: Final = HEADER.partition(b",")[0]
"""No message contains this, since JSON escapes the quotes in its strings."""

_read_header: Final = msgspec.json.Decoder(RecordingHeader).decode
_read_message: Final = msgspec.json.Decoder(MessageLine).decode


class Recording:
    """Reader for the messages of an open recording."""

    def __init__(self, path: Path, file: BufferedReader) -> None:
        self._path = path
        self._source = file
        packed = file.peek(len(GZIP_START)).startswith(GZIP_START)
        self._file = gzip.GzipFile(fileobj=file) if packed else file
        self._number = 0
        """Number of the last line read."""
        self.cut_off = False
        """Whether the end of the last part that was read is missing."""
        self.gaps: list[Gap] = []
        """The gaps of that part."""
        self._warnings: list[str] = []
        self._next: RecordingHeader | None = self._header_in(self._read_line())
        """The header of the next part."""

    @property
    def fraction_read(self) -> float | None:
        """The fraction of the file that has been read, from 0 to 1; None if it is not a regular file."""
        size_bytes = os.fstat(self._source.fileno()).st_size
        return self._source.tell() / size_bytes if size_bytes else None

    def __iter__(self) -> Iterator[MessageLine]:
        """Yield the messages of all parts; only one is in memory at a time."""
        for part in self.parts():
            yield from part

    def parts(self) -> Iterator[Iterator[MessageLine]]:
        """Yield the messages of each recording in the file. Read each part to its end before the next."""
        while header := self._next:
            self._next = None
            yield self._part(header)

    def warnings(self) -> list[str]:
        """Return lines that say what is missing in the parts that were read to their end since the last call."""
        warnings, self._warnings = self._warnings, []
        return warnings

    def _part(self, header: RecordingHeader) -> Iterator[MessageLine]:
        finder, lines = GapFinder(header.start_ms, has_pictures=header.pictures), 0
        self.cut_off, self.gaps = False, finder.gaps
        for message in self._messages():
            lines += 1
            finder.see(message)
            yield message
        why = "; the recording was interrupted there"
        if header.lines is None:
            self.cut_off |= header.start_ms is not None
        elif lines < header.lines:
            self.cut_off = True
            why = f", or lines were removed; it has only {lines} of its {header.lines} messages"
        finder.end(None if self.cut_off else header.end_ms)
        self._warnings += finder.warnings(self._path)
        if self.cut_off:
            self._warnings.append(f"warning: the end of {self._path} is missing{why}")

    def _messages(self) -> Iterator[MessageLine]:
        """Yield the messages up to the end of the file, or the next header."""
        while line := self._read_line():
            if line.isspace():
                continue
            try:
                message = _read_message(line)
                message.content()
            except (ValueError, RecursionError) as error:
                before, header_start, rest = line.partition(_HEADER_START)
                if header_start and rest.endswith(b"\n"):
                    yield from self._last_message(before.removesuffix(BOM_UTF8))
                    self._next = self._header_in(header_start + rest)
                elif line.endswith(b"\n"):
                    raise self._error(f"line {self._number} is not a message: {error}") from None
                else:
                    self.cut_off = True
                return
            yield message

    def _last_message(self, text: bytes) -> Iterator[MessageLine]:
        """Yield the message that stands before the next header in one line, if it is whole."""
        try:
            message = _read_message(text)
            message.content()
        except (ValueError, RecursionError):
            self.cut_off = bool(text.strip())
        else:
            yield message

    def _header_in(self, line: bytes) -> RecordingHeader:
        if not line:
            raise self._error("it is empty")
        if line.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
            raise self._error("it is UTF-16 text; save it as UTF-8")
        try:
            header = _read_header(line.removeprefix(BOM_UTF8))
        except (ValueError, RecursionError):
            header = RecordingHeader("", 0)
        if header.format != FORMAT:
            raise self._error(
                "its first line is not the header of a file created by `flockmq messages record`"
            )
        if header.version > JPEG_VERSION:
            raise self._error(f"it has version {header.version} of the format; update flockmq")
        return header

    def _read_line(self) -> bytes:
        self._number += 1
        try:
            line = self._file.readline(LINE_BYTES_MAX)
        except EOFError:
            self.cut_off = True
            return b""
        except (gzip.BadGzipFile, zlib.error):
            raise self._error(f"its compressed data is damaged at line {self._number}") from None
        except OSError as error:
            raise self._error(error.strerror or str(error)) from None
        if len(line) == LINE_BYTES_MAX:
            raise self._error(f"line {self._number} is too long for a message")
        return line

    def _error(self, why: str) -> RecordingError:
        return RecordingError(f"the recording {self._path} cannot be read: {why}")


@contextmanager
def open_recording(path: Path) -> Iterator[Recording]:
    """Open a recording, and check its header.

    Raises:
        RecordingError: The file cannot be read.
    """
    try:
        file: BufferedReader = BufferedReader(path.open("rb", buffering=0), BUFFER_BYTES)
    except OSError as error:
        raise RecordingError(f"the recording {path} cannot be read: {error.strerror}") from None
    with file:
        yield Recording(path, file)
