"""Reads the keys that give a position its meaning, in a scan, a sighting or a pose: frame, unit, age and time stamp.

Only the keys in docs/reference/robot-topics.md count, as they are spelt there.
`ambiguous_keys.py` finds the other spellings. This module does no I/O.
"""

from __future__ import annotations

import math
import re
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

from flockmq_agent.contract.limits import REASON_CHARACTERS_MAX
from flockmq_agent.contract.text.printable import one_line

if TYPE_CHECKING:
    from collections.abc import Mapping

AGE_MS_MAX: Final = 5_000
"""The oldest measurement that is still worth tracking."""
_FRAME_KEYS: Final = ("frame", "Frame", "frame_id", "mapId")
_LOCALISED_KEYS: Final = ("valid", "localized", "positionInitialized")
AGE_KEYS: Final = {
    f"{word}_{unit}": ms
    for word in ("age", "latency", "delay")
    for unit, ms in (("ns", 1e-6), ("us", 1e-3), ("ms", 1.0), ("s", 1e3), ("seconds", 1e3))
}
"""Each with its unit in milliseconds."""
SIGHTING_AGE_KEYS: Final = {key: ms for key, ms in AGE_KEYS.items() if key != "age_s"}
"""Trackers write into a sighting's `age_s` for how long they have followed it, so that key is ambiguous."""
MEANING_KEYS: Final = frozenset({*_FRAME_KEYS, *AGE_KEYS, "header", "unit", "timestamp"})
OTHER_UNIT: Final = re.compile(
    r"[mcdk]m|(milli|centi|deci|kilo)met(er|re)s?|in(ch(es)?)?|ft|foot|feet|yd|yards?|px|pixels?"
)
"""The units of a position other than the metre. Any other `unit`, such as `kg`, belongs to another value."""
_Subject = Literal["pose", "scan", "sighting"]


class PlacementError(ValueError):
    """A sighting or a pose cannot be put on the floor. The text names the cause and the remedy."""


class Meaning(NamedTuple):
    """What a pose says about its time."""

    age_ms: float
    timestamp: object


def read_frame(fields: Mapping[str, Any], of: _Subject = "pose") -> str:
    """Return the frame of a JSON object's coordinates; empty if it names none.

    Args:
        fields: The object.
        of: What the object is.

    Raises:
        PlacementError: It names two frames, or another unit than metres.
    """
    if isinstance(unit := fields.get("unit"), str) and OTHER_UNIT.fullmatch(unit.strip().lower()):
        raise PlacementError(f"unit is {unit!r:.40}; convert the position to metres")
    named = [(fields, key) for key in _FRAME_KEYS if key in fields]
    if isinstance(header := fields.get("header"), dict):
        named.append((header, "frame_id"))
    frames = {
        read_text(table, key) for table, key in named if _means_frame(key, table.get(key), of)
    }
    frame, *others = sorted(frames - {""}) or [""]
    if others:
        raise PlacementError(
            f"it specifies the frames {frame!r:.40} and {others[0]!r:.40}; give one"
        )
    return frame


def read_age_ms(fields: Mapping[str, Any], keys: Mapping[str, float] = AGE_KEYS) -> float:
    """Return the greatest age that a JSON object states. Raises PlacementError."""
    oldest_ms = 0.0
    for key in sorted(fields.keys() & keys.keys()):
        age = read_number(fields, key) or 0.0
        if not 0 <= age * keys[key] <= AGE_MS_MAX:
            raise PlacementError(
                f"{key} is {age:g}; give age_ms, the milliseconds since the scan or the pose, up to {AGE_MS_MAX}"
            )
        oldest_ms = max(oldest_ms, age * keys[key])
    return oldest_ms


def read_timestamp(fields: Mapping[str, Any]) -> object:
    """Return the time stamp, or None. It is on the sender's clock, so it tells only whether a message is repeated."""
    timestamp = fields.get("timestamp")
    is_set = (
        any(timestamp.values()) if isinstance(timestamp, dict) else timestamp
    )  # ROS leaves an unset one at zero
    return timestamp if is_set else None


def check_localised(fields: Mapping[str, Any]) -> None:
    """Raise PlacementError if a pose calls itself invalid."""
    for key in _LOCALISED_KEYS:
        if is_false(value := fields.get(key)):
            reason = key == "valid" and fields.get("reason")
            problem = one_line(reason or f"{key} is {value!r:.40}; localise the vehicle")
            raise PlacementError(problem[:REASON_CHARACTERS_MAX])


def read_text(fields: Mapping[str, Any], key: str) -> str:
    """Return a name, which may be written as a whole number; empty if there is none."""
    value = fields.get(key)
    if value is None:
        return ""
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if isinstance(value, bool) or not isinstance(value, str | int):
        raise PlacementError(f"{key} is {value!r:.40}; give text")
    return str(value).strip().encode(errors="replace").decode()


def read_number(fields: Mapping[str, Any], key: str) -> float | None:
    """Return a finite number, which may be written as text; None if there is none."""
    if (value := fields.get(key)) is None:
        return None
    try:
        number = math.nan if isinstance(value, bool) else float(value)
    except (TypeError, ValueError, OverflowError):
        number = math.nan
    if not math.isfinite(number):
        raise PlacementError(f"{key} is {value!r:.40}; give a number")
    return number


def _means_frame(key: str, value: object, of: _Subject) -> bool:
    """Return whether a value is meant as a frame, and not as the sender's own data under the same key."""
    if of == "pose" or key == "frame" or isinstance(value, str):
        return True
    if key == "frame_id" and isinstance(value, int | float):
        return False  # video trackers write the number of an image there
    is_whole = type(value) is int or (isinstance(value, float) and value.is_integer())
    return is_whole or of == "scan"  # only a sighting may have keys of its own


def is_false(value: object) -> bool:
    """Return whether a flag says no, as a boolean, a number or text."""
    return (
        value.strip().lower() in {"false", "no", "0", ""} if isinstance(value, str) else value == 0
    )
