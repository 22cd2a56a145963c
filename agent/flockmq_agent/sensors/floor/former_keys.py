"""The other spellings of a scan's keys that release 0.6.0 accepted. This module does no I/O.

Any unknown key ends a scan's coverage, so these must stay known. The list is closed. In a sighting, release 0.5.0
ignored such keys, so there they count only if their value is a known frame.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.contract.payloads.floor import OWN_FRAME

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

__all__ = ["former_frame", "with_documented_keys"]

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
    f"{word}_{unit}": " ".join(word + each for each in spellings.split())
    for word in ("age", "latency", "delay")
    for unit, spellings in _TIME_UNITS.items()
}  # fmt: skip
"""By documented key: its spellings, in lower case and without punctuation."""
_DOCUMENTED: Final = {each: key for key, words in _SPELLINGS.items() for each in words.split()}
_FLAGS: Final = dict.fromkeys(("relative", "isrelative", "normalized", "normalised"), False) | dict.fromkeys(
    ("positioninitialized", "positioninitialised", "localized", "localised", "islocalized", "islocalised"), True
)  # fmt: skip
"""Each with the value that changes nothing."""


def with_documented_keys(
    scan: Mapping[str, Any], others: Collection[str], frame: str
) -> dict[str, Any]:
    """Return a scan in which those of the keys `others` that 0.6.0 accepted have their documented names.

    A key stays as it is if it contradicts another, or names a frame other than `self` and `frame`. An empty `frame`
    allows any.
    """
    renamed = dict(scan)
    for key in others:
        plain, value = _plain(key), scan[key]
        name = _DOCUMENTED.get(plain)
        if plain in {"relative", "isrelative"} and value is True:
            name, value = "frame", OWN_FRAME
        elif plain == "frameid" and isinstance(value, int):
            name = "seq"  # the number of an image
        if name == "frame" and frame and value not in (frame, f"/{frame}", OWN_FRAME, "", None):
            continue
        if name is None:
            is_read = plain in _FLAGS and value in (_FLAGS[plain], None)
        else:
            is_read = value in ("", None) or renamed.setdefault(name, value) == value
        if is_read or name in {"timestamp", "seq"}:
            del renamed[key]
    return renamed


def former_frame(sighting: object, frame: str) -> str:
    """Return `self` or `frame` if a sighting names it under a spelling of 0.6.0; otherwise an empty text."""
    known = (OWN_FRAME, frame, f"/{frame}")
    for key, value in sighting.items() if isinstance(sighting, dict) else ():
        if value in known and _DOCUMENTED.get(_plain(key)) == "frame":
            return str(value)
    return ""


def _plain(key: str) -> str:
    return "".join(filter(str.isalnum, key)).lower()
