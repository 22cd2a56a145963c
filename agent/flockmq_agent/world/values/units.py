"""Infers a value's unit from its field name. A wrong unit is worse than none, so only unambiguous names match."""

from __future__ import annotations

import re
from typing import Final

_UNITS: Final[dict[str, tuple[str, str | None]]] = {
    "celsius": ("°C", "temperature"),
    "percent": ("%", None),
    "ppm": ("ppm", None),
    "lux": ("lx", "illuminance"),
    "hpa": ("hPa", "atmospheric_pressure"),
    "watts": ("W", "power"),
    "volts": ("V", "voltage"),
}
"""By the last word of a field's name: its unit, and its device class in Home Assistant."""
_LENGTHS: Final = (
    "distance", "height", "depth", "length", "width", "altitude", "elevation", "range", "level", "x", "y", "z",
)  # fmt: skip
_SHORT_UNITS: Final[dict[str, tuple[tuple[str, ...], tuple[str, str]]]] = {
    "c": (("temp", "temperature"), ("°C", "temperature")),
    "m": (_LENGTHS, ("m", "distance")),
    "mps": (("speed", "velocity", "wind", "gust"), ("m/s", "speed")),
}
"""Abbreviations that are units only after certain words: (those words, (unit, device class)). Elsewhere they may mean
phase C, minutes, or messages per second."""
_MODIFIERS: Final = frozenset({"kilo", "mega", "milli", "micro", "deci", "centi", "per"})
"""Words that turn the following unit into a different one, so no unit is inferred."""
_DIFFERENCES: Final = frozenset({"delta", "diff", "difference", "offset", "rise", "hysteresis"})
"""Words that mark a difference, which gets no device class: Home Assistant would show a rise of 2 °C as 35.6 °F."""


def unit_of(field: str) -> tuple[str | None, str | None]:
    """Return the unit and the device class that a field's name implies; each is None if unknown."""
    words = [word for word in re.split(r"[\W_]+", field.lower()) if not word.isdecimal()]
    before, last = ["", "", *words][-2:]
    required_words, unit = _SHORT_UNITS.get(last, ((), None))
    if before in _MODIFIERS:
        return None, None
    shown, device_class = (
        unit if unit and before in required_words else _UNITS.get(last, (None, None))
    )
    return shown, device_class if _DIFFERENCES.isdisjoint(words) else None
