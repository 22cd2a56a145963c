"""The file format of `flockmq messages record`: JSON lines, after a header line with the format and its version.

The other lines are messages in order of arrival (`message_line.py`). Every later release must open these files, so
fields may be added, but existing fields keep their names and meaning. The version is raised only if older releases
would misread a new file.

A file may be compressed with gzip, and may have a byte-order mark or Windows line ends. An incomplete last line, as
left by a killed program, is ignored. Failures raise `RecordingError` with the cause.
"""

from __future__ import annotations

import gzip
import os
import zlib
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.cli.commands.messages.message_line import MessageLine
from flockmq_agent.contract.errors import RecordingError
from flockmq_broker.api.mqtt import KIB, MESSAGE_BYTES_MAX

if TYPE_CHECKING:
    from collections.abc import Iterator
    from io import BufferedReader
    from pathlib import Path

FORMAT: Final = "flockmq recording"
VERSION: Final = 1
LINE_BYTES_MAX: Final = 6 * MESSAGE_BYTES_MAX + 256 * KIB
"""Maximum line length. JSON escapes a control character in six bytes; the rest is for the topic and the properties."""
GZIP_START: Final = b"\x1f\x8b"


class RecordingHeader(msgspec.Struct):
    """The first line of a recording."""

    format: str
    version: int


HEADER: Final = msgspec.json.encode(RecordingHeader(FORMAT, VERSION))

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
        """Whether the file was found to be truncated. Only final after all messages were read."""
        self._check_header(self._read_line())

    @property
    def fraction_read(self) -> float | None:
        """The fraction of the file that has been read, from 0 to 1; None if it is not a regular file."""
        size_bytes = os.fstat(self._source.fileno()).st_size
        return self._source.tell() / size_bytes if size_bytes else None

    def __iter__(self) -> Iterator[MessageLine]:
        """Yield the messages; only one is in memory at a time."""
        while line := self._read_line():
            if line.isspace():
                continue
            try:
                message = _read_message(line)
                message.content()
            except (ValueError, RecursionError) as error:
                if not line.endswith(b"\n"):
                    self.cut_off = True
                    return
                raise self._error(f"line {self._number} is not a message: {error}") from None
            yield message

    def _check_header(self, line: bytes) -> None:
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
                "its first line is not that of a file made by `flockmq messages record`"
            )
        if header.version > VERSION:
            raise self._error(f"it has version {header.version} of the format; update flockmq")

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
        file = path.open("rb")
    except OSError as error:
        raise RecordingError(f"the recording {path} cannot be read: {error.strerror}") from None
    with file:
        yield Recording(path, file)
