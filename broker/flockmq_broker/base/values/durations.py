"""Parses and formats human-readable durations: `30s`, `15m`, `1h30m`, `7 days`."""

import re
from typing import Final

DURATION_MAX_S: Final = 100 * 365 * 86_400
"""The longest accepted duration. Anything longer is taken for a typing error."""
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
    """Parse a duration and return it in seconds.

    Raises:
        ValueError: The text is not a duration, or is out of range. The message explains the syntax.
    """
    parts = _PART.findall(text)
    # A capital M may mean months.
    is_known = all(unit != "M" and unit.lower() in _UNITS for _, unit in parts)
    if not parts or _PART.sub("", text) or not is_known:
        raise ValueError(
            f"{text[:40]!r} is not a duration; write a number and one of s, m, h, d or w, such as 90s, 1h or 7d"
        )
    seconds = sum(float(number) * _UNITS[unit.lower()] for number, unit in parts)
    if not 0 < seconds <= DURATION_MAX_S:
        raise ValueError(
            f"a duration must be longer than 0 and at most 100 years, not {text[:40]!r}"
        )
    return seconds


def duration_text(seconds: float) -> str:
    """Format a duration in the largest unit that divides it evenly: `7d`, `90m`."""
    unit = next((suffix for suffix in "dhm" if not seconds % _UNITS[suffix]), "s")
    return f"{seconds / _UNITS[unit]:.12g}{unit}"
