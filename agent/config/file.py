"""Reads device.toml into a table, and explains syntax errors."""

from __future__ import annotations

import re
import tomllib
from typing import TYPE_CHECKING, Any, Final

from flockmq.agent.config.errors import number_meant
from flockmq.agent.errors import ConfigError
from flockmq.agent.text.printable import one_line
from flockmq.broker.errors import TextUnusable
from flockmq.broker.runtime.text_file import read_text

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["read_table"]

_BYTES_MAX: Final = 1024 * 1024
"""Ten times the largest useful configuration."""
_QUOTES: Final = re.compile("[\u00ab\u00bb\u2018-\u201f\u2032\u2033]")
"""Typographic quotes, from word processors and web pages."""
_SPACES: Final = re.compile("[\u00a0\u2000-\u200f\u202f\u2060\u3000\ufeff]")
"""Characters that look like a space or are invisible, but that TOML does not accept."""
_COMMA: Final = re.compile(r"=\s*[+-]?\d+[, ']\d")
"""A number as many people write it: 30,5 or 10,000."""
_NUMBER: Final = re.compile(r"(?<=[=\[,])\s*([+-]?(?:\.\d+|\d+\.|0\d+(?:\.\d*)?))\s*(?=[,\]}#]|$)")
"""A number without a digit before or after its point, or with zeros before it."""
_BARE_NAME: Final = re.compile(r"(?<![\w-])[\w-]*[^\x00-\x7f][\w-]*(?=\s*=)")
"""A key without quotes, with letters such as umlauts."""


def read_table(path: Path) -> dict[str, Any]:
    """Return the contents of device.toml.

    Raises:
        ConfigError: It cannot be read, or is not TOML.
    """
    try:
        text = read_text(path, "the configuration", bytes_max=_BYTES_MAX)
    except OSError as error:
        advice = "name your device.toml with --config"
        if isinstance(error, PermissionError):
            advice = "let the user who runs flockmq read it"
        raise ConfigError(f"{path} cannot be read: {error.strerror}; {advice}") from None
    except TextUnusable as error:
        raise ConfigError(str(error)) from None
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f"{path} is not TOML: {_explained(text, one_line(error))}") from None


def _explained(text: str, error: str) -> str:
    """Return what is wrong and what to do, from the line that the parser names."""
    if error.startswith("Cannot overwrite"):
        return f"{error}: the same key is there twice; remove one"
    place = re.search(r"line (\d+)", error)
    if place is None:
        is_open = error.startswith(("Unclosed", "Unterminated"))
        what = (
            "close the quote or bracket that is still open" if is_open else "complete the last line"
        )
        return f"{error}; {what}"
    line = text.split("\n")[int(place[1]) - 1]
    if line.lstrip().startswith("```"):
        return f"line {place[1]} is Markdown around an example, not TOML; remove it"
    if quote := _QUOTES.search(line):
        return f'line {place[1]} has {quote[0]} where a quote should be; write " instead'
    if _SPACES.search(line):
        return f"line {place[1]} has a character that only looks like a space; retype the spaces"
    if _COMMA.search(line):
        return (
            f"line {place[1]} has a number with a comma or space; write a point before decimals, as in 30.5, "
            "and nothing between thousands"
        )
    if number := _NUMBER.search(line):
        return f'line {place[1]} has the number {number[1]}; write {number_meant(number[1])}, or "{number[1]}" for text'
    if name := _BARE_NAME.search(line):
        return f'line {place[1]} has a name with letters that need quotes; write "{name[0]}"'
    if error.startswith("Invalid value"):
        return (
            f'{error}; correct that line: write text in "quotes", and true and false in lower case'
        )
    return f"{error}; correct that line"
