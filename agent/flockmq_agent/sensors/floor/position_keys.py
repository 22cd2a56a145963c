"""Reads the keys that give a position its meaning, in a scan, a sighting or a pose: frame, unit, age and time stamp.

Programs spell them in many ways, and an overlooked one misplaces a person. So `frame_id`, `frameId`, `FrameID` and
`header.frame_id` are all the same key here. This module does no I/O.
"""

from __future__ import annotations

import math
import re
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq_agent.contract.limits import REASON_CHARACTERS_MAX
from flockmq_agent.contract.payloads.floor import OWN_FRAME
from flockmq_agent.contract.text.printable import one_line

if TYPE_CHECKING:
    from collections.abc import Mapping

__all__ = [
    "Meaning",
    "PlacementError",
    "check_pose_keys",
    "is_common_key",
    "read_meaning",
    "read_number",
    "read_text",
]

AGE_MS_MAX: Final = 5_000
"""The oldest measurement that is still worth tracking."""
KEYS_MAX: Final = 256
"""Keys whose spelling is cached. A program uses about ten."""
KEY_CHARACTERS_MAX: Final = 32
"""No longer key has a meaning here."""
_FRAME_KEYS: Final = frozenset({
    "frame", "frameid", "framename", "headerframeid", "map", "mapid", "mapname", "coordinateframe", "referenceframe",
    "coordinatesystem", "crs", "relativeto", "coordframe", "refframe", "sourceframe", "parentframe", "parentframeid",
})  # fmt: skip
_RELATIVE_KEYS: Final = frozenset({"relative", "isrelative"})
_UNIT_KEYS: Final = frozenset({"unit", "units", "lengthunit", "positionunit", "distanceunit"})
_NORMALISED_KEYS: Final = frozenset({"normalized", "normalised"})
_LOCALISED_KEYS: Final = frozenset({
    "positioninitialized", "positioninitialised", "localized", "localised", "islocalized", "islocalised",
})  # fmt: skip
"""VDA 5050's words for whether a vehicle knows its position."""
_VALID_KEYS: Final = frozenset({"valid", "isvalid", "posevalid", "positionvalid"})
_AGE_WORDS: Final = ("age", "latency", "delay")
_TIME_UNITS_MS: Final = {
    "ns": 1e-6, "nanoseconds": 1e-6, "us": 1e-3, "microseconds": 1e-3, "ms": 1.0, "msec": 1.0, "millis": 1.0,
    "milliseconds": 1.0, "s": 1e3, "sec": 1e3, "secs": 1e3, "seconds": 1e3,
}  # fmt: skip
_AGE_KEYS: Final = {word + unit: ms for word in _AGE_WORDS for unit, ms in _TIME_UNITS_MS.items()}
"""Each with its unit in milliseconds."""
_STAMP_KEYS: Final = frozenset(
    word + unit
    for word in ("timestamp", "stamp", "time", "ts", "t")
    for unit in ("", "s", "ms", "us", "ns")
)
_COMMON_KEYS: Final = _FRAME_KEYS.union(
    _RELATIVE_KEYS, _UNIT_KEYS, _NORMALISED_KEYS, _LOCALISED_KEYS, _AGE_KEYS, _STAMP_KEYS,
    ("header", "headerid", "seq", "sequence"),
)  # fmt: skip
_OTHER_UNIT: Final = re.compile(
    r"[mcdk]m|(milli|centi|deci|kilo)met(er|re)s?|in(ch(es)?)?|ft|foot|feet|yd|yards?|px|pixels?|cells?|deg(rees?)?"
    r"|normali[sz]ed"
)
"""The units of a position other than the metre. Any other `unit`, such as `kg`, belongs to another value."""


class PlacementError(ValueError):
    """A sighting or a pose cannot be put on the floor. The text names the cause and the remedy."""


class Meaning(NamedTuple):
    """What a scan, a sighting or a pose says about its coordinates."""

    frame: str
    """Empty if it names none."""
    age_ms: float
    stamps: list[object]
    """Its time stamps. They are on the sender's clock, so they tell only whether it is a repetition."""


def is_common_key(key: str) -> bool:
    """Return whether `read_meaning` takes care of a key."""
    return _plain(key[:KEY_CHARACTERS_MAX]) in _COMMON_KEYS


def read_meaning(fields: Mapping[str, Any], *, may_count_images: bool = False) -> Meaning:
    """Return the frame, age and time stamps in a JSON object and in its `header`.

    Args:
        fields: The object.
        may_count_images: Whether a whole number in `frame_id` is the number of an image, as video trackers write it.

    Raises:
        PlacementError: It names two frames or another unit than metres, or a value cannot be read.
    """
    frames, age_ms, stamps = set(), 0.0, []
    for plain, key, value in _common_items(fields):
        if plain in _FRAME_KEYS:
            if not (may_count_images and plain == "frameid" and isinstance(value, int)):
                frames.add(read_text({key: value}, key))
        elif plain in _RELATIVE_KEYS and value:
            frames.add(OWN_FRAME if value is True else f"{key} = {value}")
        elif plain in _AGE_KEYS:
            age_ms = max(age_ms, _age_ms(key, value, _AGE_KEYS[plain]))
        elif plain in _STAMP_KEYS:
            # ROS leaves a stamp that nobody has set at zero.
            if any(value.values()) if isinstance(value, dict) else value:
                stamps.append(value)
        else:
            _check_usable(plain, key, value)
    frame, *others = sorted(frames - {""}) or [""]
    if others:
        raise PlacementError(f"it names the frames {frame!r:.40} and {others[0]!r:.40}; give one")
    return Meaning(frame, age_ms, stamps)


def check_pose_keys(fields: Mapping[str, Any]) -> None:
    """Raise PlacementError if a pose calls itself invalid, or has an age without a unit.

    A sighting is not checked so: its `age` may be a person's, and a doubted detection still counts.
    """
    for key, value in fields.items():
        plain = _plain(name := key[:KEY_CHARACTERS_MAX])
        if plain in _VALID_KEYS and _is_false(value):
            reason = fields.get("reason") or f"{name} is {value!r:.40}; localise the vehicle"
            raise PlacementError(one_line(reason)[:REASON_CHARACTERS_MAX])
        if plain in _AGE_WORDS and value:
            raise PlacementError(f"{name} of the pose has no unit; give age_ms")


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
        raise PlacementError(f"{key} is {value!r:.40}; give a number, or leave the entry out")
    return number


def _common_items(
    fields: Mapping[str, Any], *, is_header: bool = False
) -> list[tuple[str, str, Any]]:
    """Return the plain spelling, the key and the value of each common key that has a value."""
    items = []
    for key, value in fields.items():
        plain = _plain(key[:KEY_CHARACTERS_MAX])
        if plain == "header" and isinstance(value, dict) and not is_header:
            items += _common_items(value, is_header=True)
        elif plain in _COMMON_KEYS and value is not None:
            items.append((plain, key[:KEY_CHARACTERS_MAX], value))
    return items


@lru_cache(maxsize=KEYS_MAX)
def _plain(key: str) -> str:
    return "".join(filter(str.isalnum, key)).lower()


def _age_ms(key: str, value: object, unit_ms: float) -> float:
    age = read_number({key: value}, key) or 0.0
    if not 0 <= age * unit_ms <= AGE_MS_MAX:
        raise PlacementError(
            f"{key} is {age:g}; give age_ms, the milliseconds since the scan or the pose, up to {AGE_MS_MAX}"
        )
    return age * unit_ms


def _is_false(value: object) -> bool:
    return (
        value.strip().lower() in {"false", "no", "0", ""} if isinstance(value, str) else value == 0
    )


def _check_usable(plain: str, key: str, value: object) -> None:
    is_other_unit = isinstance(value, str) and _OTHER_UNIT.fullmatch(value.strip().lower())
    if (plain in _UNIT_KEYS and is_other_unit) or (plain in _NORMALISED_KEYS and value):
        raise PlacementError(f"{key} is {value!r:.40}; convert the position to metres")
    if plain in _LOCALISED_KEYS and _is_false(value):
        raise PlacementError(f"{key} is {value!r:.40}; localise the vehicle")
