"""Tolerant handling of values typed by users: paths with `~`, `60000.0` for an integer, timestamps in seconds."""

from __future__ import annotations

import math
import os
import re
import time
from pathlib import Path
from typing import Any, Final

from flockmq_agent.contract.errors import ConfigError

_VARIABLE: Final = re.compile(r"\$([A-Za-z_]\w*|\{\w+\})", re.ASCII)
_YEAR_S: Final = 366 * 86_400
_SECONDS_MAX: Final = 100_000_000_000
"""Timestamps above this are certainly milliseconds (1973; as seconds, the year 5138), so most need no clock read."""


def expanded(path: Path | str) -> Path:
    """Expand `~` and variables such as `$HOME` in a path, since no shell does so within quotes or files.

    Raises:
        ConfigError: There is no such home directory or variable.
    """
    is_literal = exists(Path(path))
    text = str(path) if is_literal else os.path.expandvars(path)
    if not is_literal and (unset := _VARIABLE.search(text)):
        raise ConfigError(
            f"{path}: the variable {unset[0]} is not set; set it, or write the path in full"
        )
    if not is_literal and re.search(r"\$[{(]", text):
        raise ConfigError(
            f"{path}: only $NAME and ${{NAME}} are replaced, nothing else that a shell knows; write the path in full"
        )
    try:
        return Path(text).expanduser()
    except RuntimeError:
        raise ConfigError(
            f"{path}: there is no such home directory; write the path in full"
        ) from None


def exists(path: Path) -> bool:
    """Return whether a path exists; False in a folder that this user may not read."""
    try:
        return path.exists()
    except OSError:
        return False


def beside(folder: Path, name: str) -> Path:
    """Resolve a path from device.toml, relative to the folder of device.toml.

    A folder that is literally called `~` or `$HOME`, as earlier releases created it, is still used.
    """
    literal = folder / name
    return literal if exists(literal) else folder / expanded(name)


def find_nan(table: dict[str, Any]) -> str:
    """Return the dotted key of the first `nan` in a configuration, at any depth; empty if there is none."""
    for key, value in table.items():
        for element in value if isinstance(value, list) else [value]:
            if isinstance(element, float) and math.isnan(element):
                return key
            if isinstance(element, dict) and (inner := find_nan(element)):
                return f"{key}.{inner}"
    return ""


def whole_numbers(value: Any) -> Any:
    """Return the value with `60000.0` and `6e4` as integers, at any depth."""
    if isinstance(value, float) and value.is_integer():
        return int(value)
    if isinstance(value, dict):
        return {key: whole_numbers(child) for key, child in value.items()}
    if isinstance(value, list):
        return [whole_numbers(child) for child in value]
    return value


def is_in_seconds(at_ms: int) -> bool:
    """Return whether a timestamp that should be in milliseconds since 1970 was probably given in seconds.

    That is assumed if, read as seconds, it is within a year of now. Read as milliseconds it would be in January or
    February 1970, which is correct only for a device without a clock battery, until it gets the time.
    """
    if at_ms > _SECONDS_MAX:
        return False
    now_s = time.time()
    return now_s > _YEAR_S and abs(at_ms - now_s) < _YEAR_S
