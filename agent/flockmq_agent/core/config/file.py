"""Reads the TOML files that users write, such as device.toml or the file of a hall."""

from __future__ import annotations

import re
import tomllib
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.text.printable import one_line
from flockmq_broker.api.errors import TextFileError
from flockmq_broker.api.runtime import read_text

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

BYTES_MAX: Final = 1024 * 1024
"""Maximum file size: ten times the largest useful configuration."""
_DEPTH_MAX: Final = 128
"""Maximum nesting of tables and lists. Useful files have less than ten levels, and Python's stack holds about 300."""
_LONG_KEY: Final = re.compile(
    rf"""(?:^|[\[{{,])(?:[ \t]*+(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')[ \t]*+\.){{{_DEPTH_MAX}}}""",
    re.MULTILINE,
)
"""A dotted key with too many parts. It is found before parsing, since tomllib's memory grows with their square."""


def read_table(
    path: Path,
    what: str = "the configuration",
    advice: str = "specify your device.toml with --config",
    prepare: Callable[[str], str] = str,
) -> dict[str, Any]:
    """Return the contents of a TOML file.

    Args:
        path: The file.
        what: Names its contents in messages.
        advice: The remedy if there is no such file.
        prepare: Changes the text before it is parsed.

    Raises:
        ConfigError: The file cannot be read, or is not TOML.
    """
    try:
        text = read_text(path, what, bytes_max=BYTES_MAX)
    except OSError as error:
        if isinstance(error, PermissionError):
            advice = "make it readable for the user who runs flockmq"
        raise ConfigError(f"{path} cannot be read: {error.strerror}; {advice}") from None
    except TextFileError as error:
        raise ConfigError(str(error)) from None
    try:
        return parse_table(prepare(text))
    except ValueError as error:
        raise ConfigError(f"{path} is not TOML: {error}") from None


def parse_table(text: str) -> dict[str, Any]:
    """Return the contents of a TOML text. Raises ValueError, with the cause and its remedy."""
    try:
        table = None if _LONG_KEY.search(text) else tomllib.loads(text)
    except RecursionError:
        table = None
    except tomllib.TOMLDecodeError as error:
        from flockmq_agent.core.config.error_messages import explain_syntax  # noqa: PLC0415 - few files have errors

        raise ValueError(explain_syntax(text, one_line(error))) from None
    if table is None or _is_deeper(table, _DEPTH_MAX):
        raise ValueError(
            f"its tables or lists are nested more than {_DEPTH_MAX} deep; remove the extra brackets or dots"
        )
    return table


def _is_deeper(value: object, levels: int) -> bool:
    if not isinstance(value, dict | list):
        return False
    inner = value.values() if isinstance(value, dict) else value
    return not levels or any(_is_deeper(child, levels - 1) for child in inner)
