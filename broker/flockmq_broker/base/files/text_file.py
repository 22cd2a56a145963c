"""Decodes text files in the encodings that people's editors use.

Accepts UTF-8 with or without a byte-order mark, and UTF-16 with a byte-order mark, as written by Windows. Line ends are
converted to LF. Code pages are not guessed. Raises `TextFileError` with the cause and the fix.
"""

from __future__ import annotations

import codecs
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.errors import TextFileError

if TYPE_CHECKING:
    from pathlib import Path

_UTF_16: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)


def read_text(path: Path, what: str, *, bytes_max: int) -> str:
    """Read a text file.

    Args:
        path: The file.
        what: Describes the file, for error messages.
        bytes_max: A longer file is rejected.

    Raises:
        OSError: The file cannot be read.
        TextFileError: The file is not text, or is too long.
    """
    with path.open("rb") as file:
        data = file.read(bytes_max + 1)
    if len(data) > bytes_max:
        raise TextFileError(
            f"{what} {path} has more than {bytes_max} bytes; is this the right file?"
        )
    return decode_text(data, f"{what} {path}")


def decode_text(data: bytes, where: str) -> str:
    """Decode the content of a text file, and convert its line ends to LF.

    Raises:
        TextFileError: The content is not text.
    """
    return decode_characters(data, where).replace("\r\n", "\n").replace("\r", "\n")


def decode_characters(data: bytes, where: str) -> str:
    """Decode text, dropping the byte-order mark but leaving line ends as they are.

    Raises:
        TextFileError: The content is not text.
    """
    try:
        text = data.decode("utf-16" if data.startswith(_UTF_16) else "utf-8-sig")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise TextFileError(f"{where} is not UTF-8 text (line {line}); save it as UTF-8") from None
    if data and not text:
        raise TextFileError(f"{where} is empty except for a byte-order mark")
    if "\0" in text:
        raise TextFileError(
            f"{where} contains zero bytes, so it is not text, or UTF-16 without a byte-order mark; save it as UTF-8"
        )
    return text
