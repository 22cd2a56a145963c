"""Reads durations as people write them: `30s`, `15m`, `1h30m`, `7 days`."""

import re
from typing import Final

__all__ = ["duration_text", "parse_duration"]

DURATION_MAX_S: Final = 100 * 365 * 86_400
"""Anything longer is a typing error."""
_UNITS: Final = {
    name: seconds
    for names, seconds in (
        ("s sec secs second seconds", 1),
        ("m min mins minute minutes", 60),
        ("h hr hrs hour hours", 3_600),
        ("d day days", 86_400),
        ("w week weeks", 7 * 86_400),
    )
    for name in names.split()
}
_PART: Final = re.compile(r"\s*([0-9]{1,12}(?:\.[0-9]{1,12})?)\s*([A-Za-z]+)\s*")


def parse_duration(text: str) -> float:
    """Return a duration in seconds.

    Raises:
        ValueError: It is none, or 0; the message says how to write one.
    """
    parts = _PART.findall(text)
    # A capital M may mean months.
    is_known = all(unit != "M" and unit.lower() in _UNITS for _, unit in parts)
    if not parts or _PART.sub("", text) or not is_known:
        raise ValueError(
            f"{text[:40]!r} is no duration; write a number and one of s, m, h, d or w, such as 90s, 1h or 7d"
        )
    seconds = sum(float(number) * _UNITS[unit.lower()] for number, unit in parts)
    if not 0 < seconds <= DURATION_MAX_S:
        raise ValueError(f"a duration is longer than 0 and at most 100 years, not {text[:40]!r}")
    return seconds


def duration_text(seconds: float) -> str:
    """Write a duration in the largest unit that fits: `7d`, `90m`."""
    unit = next((each for each in "dhm" if not seconds % _UNITS[each]), "s")
    return f"{seconds / _UNITS[unit]:.12g}{unit}"
