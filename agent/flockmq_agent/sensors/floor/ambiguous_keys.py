"""Finds the undocumented keys that may change the meaning of a position, such as `relative` or `ageMs`.

At the top level of a scan, any unknown key ends the coverage, so these keys are simply accepted as other spellings of
the documented ones. In a sighting, a pose or a header, a program may use them for its own data, so there they are
*ambiguous*. One whose value would matter is a fault, unless `ambiguous_keys` in `[floor]` ignores it. This module does
no I/O.
"""

from __future__ import annotations

import json
import math
from functools import lru_cache
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.contract.payloads.floor import OWN_FRAME
from flockmq_agent.contract.position_keys import (
    AGE_KEYS,
    OTHER_UNIT,
    SIGHTING_AGE_KEYS,
    PlacementError,
    is_false,
    read_age_ms,
    read_frame,
    read_number,
    read_text,
)
from flockmq_agent.sensors.floor.sightings import SAME_ANGLE_RAD

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Mapping

    from flockmq_agent.core.interfaces.sensor import Sighting

KEY_CHARACTERS_MAX: Final = 32
"""No spelling is longer."""
KEYS_MAX: Final = 256
"""Keys whose spelling is cached. A program uses about ten."""
_VALID: Final = frozenset({"valid", "isvalid", "posevalid", "positionvalid"})
_RELATIVE: Final = frozenset({"relative", "isrelative"})
_OTHER_UNITS: Final = frozenset(
    {"cell", "cells", "deg", "degree", "degrees", "normalized", "normalised"}
)
_TIME_UNITS: Final = {
    "ns": "ns nanoseconds", "us": "us microseconds", "ms": "ms msec millis milliseconds", "s": "s sec secs seconds",
}  # fmt: skip
_SPELLINGS: Final = {
    "frame": "frame frameid framename headerframeid map mapid mapname coordinateframe referenceframe coordinatesystem "
    "crs relativeto coordframe refframe sourceframe parentframe parentframeid",
    "unit": "unit units lengthunit positionunit distanceunit",
    "timestamp": " ".join(
        word + unit for word in ("timestamp", "stamp", "time", "ts", "t") for unit in ("", *_TIME_UNITS)
    ),
    "seq": "seq sequence headerid",
    "header": "header",
} | {
    f"{word}_{unit}": " ".join(word + suffix for suffix in spellings.split())
    for word in ("age", "latency", "delay")
    for unit, spellings in _TIME_UNITS.items()
}  # fmt: skip
"""By documented key: its spellings, in lower case and without punctuation."""
_DOCUMENTED: Final = {
    spelling: key for key, words in _SPELLINGS.items() for spelling in words.split()
}
_FLAGS: Final = dict.fromkeys(("relative", "isrelative", "normalized", "normalised"), False) | dict.fromkeys(
    ("positioninitialized", "positioninitialised", "localized", "localised", "islocalized", "islocalised"), True
)  # fmt: skip
"""The Boolean keys, each with the value that leaves the position usable as it is."""
_WITHOUT_UNIT: Final = frozenset({"age", "latency", "delay"})
_CANDIDATES: Final = frozenset({*_DOCUMENTED, *_FLAGS, *_VALID, *_WITHOUT_UNIT})
_beginning: Final = itemgetter(slice(KEY_CHARACTERS_MAX))


def with_documented_keys(
    scan: Mapping[str, Any], others: Collection[str], frame: str
) -> dict[str, Any]:
    """Return a scan in which those of the keys `others` that are other spellings have their documented names.

    A key stays as it is if it contradicts another, or names a frame other than `self` and `frame`. An empty `frame`
    allows any.
    """
    renamed = dict(scan)
    for key in others:
        normalised_key, value = _normalise(key), scan[key]
        name = _DOCUMENTED.get(normalised_key)
        if normalised_key in _RELATIVE and value is True:
            name, value = "frame", OWN_FRAME
        elif normalised_key == "frameid" and isinstance(value, int):
            name = "seq"  # the number of an image
        if name == "frame" and frame and value not in (frame, f"/{frame}", OWN_FRAME, "", None):
            continue
        if name is None:
            is_read = normalised_key in _FLAGS and value in (_FLAGS[normalised_key], None)
        else:
            is_read = value in ("", None) or renamed.setdefault(name, value) == value
        if is_read or name in {"timestamp", "seq"}:
            del renamed[key]
    return renamed


def spelt_frame(fields: object, frames: Collection[str]) -> str:
    """Return the frame that a JSON object names with any spelling of `frame`; empty unless it is in `frames`."""
    for key, value in fields.items() if isinstance(fields, dict) else ():
        if (
            isinstance(value, str)
            and value in frames
            and _DOCUMENTED.get(_normalise(key)) == "frame"
        ):
            return value
    return ""


def items_of(fields: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yield the keys of a JSON object and of its header that have a value."""
    for key, value in fields.items():
        is_header = isinstance(value, dict) and _normalise(key) == "header"
        for name, content in value.items() if is_header else [(key, value)]:
            if content is not None:
                yield name[:KEY_CHARACTERS_MAX], content


def ambiguous_timestamps(fields: Mapping[str, Any]) -> dict[str, object]:
    """Return the time stamps that are set, by key."""
    return {
        key: value
        for key, value in _candidate_items(fields)
        if _DOCUMENTED.get(_normalise(key)) == "timestamp"
        and (any(value.values()) if isinstance(value, dict) else value)
    }


def ambiguous_in(
    fields: Mapping[str, Any], frame: str, age_ms: float, *, counts_images: bool = True
) -> Iterator[str]:
    """Yield the keys that may make a position unusable, or give it another frame or a greater age than these."""
    for key, value in _candidate_items(fields):
        normalised_key = _normalise(key)
        name = _DOCUMENTED.get(normalised_key, "")
        if key in SIGHTING_AGE_KEYS and key in fields:
            continue  # it is documented
        try:
            if name in AGE_KEYS:
                matters = read_age_ms({name: value}) > age_ms
            elif name == "frame" or (normalised_key in _RELATIVE and value is True):
                is_image = (
                    counts_images and normalised_key == "frameid" and isinstance(value, int | float)
                )
                named = "" if is_image else read_text({key: value}, key) if name else OWN_FRAME
                matters = named.removeprefix("/") not in {"", frame.removeprefix("/")}
            else:
                matters = _is_flaw(normalised_key, value)
        except PlacementError:
            matters = True
        if matters:
            yield key


def ambiguous_in_sighting(
    entry: Mapping[str, Any], sighting: Sighting, age_ms: float
) -> Iterator[str]:
    """Yield the ambiguous keys of the entry from which a sighting was read."""
    is_polar = entry.get("x") is None and entry.get("x_m") is None
    is_polar &= not read_frame(entry, "sighting")
    for key in ambiguous_in(entry, sighting.frame, age_ms):
        names_frame = _DOCUMENTED.get(_normalise(key)) == "frame" or _normalise(key) in _RELATIVE
        if not (names_frame and is_polar):  # a range and a bearing are relative in any frame
            yield key
    pose = entry.get("pose")
    is_pose = (isinstance(pose, list) and len(pose) == 3) or (
        isinstance(pose, dict) and "x_m" in pose
    )
    if is_pose and sighting.frame == OWN_FRAME:  # the position may be relative to that pose
        yield "pose"


def ambiguous_in_pose(fields: Mapping[str, Any], frame: str, age_ms: float) -> Iterator[str]:
    """Yield the ambiguous keys of a pose that the documented keys accept."""
    yield from ambiguous_in(fields, frame, age_ms, counts_images=False)
    for key, value in fields.items() if _has_candidates(fields) else ():
        normalised_key = _normalise(key)
        if (normalised_key in _VALID and is_false(value)) or (
            normalised_key in _WITHOUT_UNIT and value
        ):
            yield key[:KEY_CHARACTERS_MAX]
    if _has_two_headings(fields):
        yield "heading_rad"


def remedy_for(key: str) -> str:
    """Return what to do about an ambiguous key."""
    name = key if key.isascii() and key.isidentifier() else json.dumps(key, ensure_ascii=False)
    return (
        f'write ambiguous_keys = {{ {name} = "ignore" }} in [floor] if it is the program\'s own, '
        "or else use the documented key"
    )


def _has_two_headings(pose: Mapping[str, Any]) -> bool:
    try:
        radians, degrees = read_number(pose, "heading_rad"), read_number(pose, "heading_deg")
    except PlacementError:
        return False
    if radians is None or degrees is None:
        return False
    return abs(math.remainder(radians - math.radians(degrees % 360), math.tau)) > SAME_ANGLE_RAD


def _is_flaw(normalised_key: str, value: object) -> bool:
    if normalised_key in _FLAGS:
        return is_false(value) if _FLAGS[normalised_key] else bool(value)
    if _DOCUMENTED.get(normalised_key) == "unit" and isinstance(value, str):
        unit = value.strip().lower()
        return unit in _OTHER_UNITS or OTHER_UNIT.fullmatch(unit) is not None
    return False


def _has_candidates(fields: Mapping[str, Any]) -> bool:
    return not _CANDIDATES.isdisjoint(map(_letters, map(_beginning, fields)))


def _candidate_items(fields: Mapping[str, Any]) -> Iterable[tuple[str, Any]]:
    """Return `items_of` a JSON object, or nothing if none of its keys can be ambiguous, as with most programs."""
    return items_of(fields) if _has_candidates(fields) else ()


def _normalise(key: str) -> str:
    return _letters(key[:KEY_CHARACTERS_MAX])


@lru_cache(maxsize=KEYS_MAX)
def _letters(key: str) -> str:
    return "".join(filter(str.isalnum, key)).lower()
