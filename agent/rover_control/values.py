"""Looks at the numbers in a motor command, which can be any value."""

from __future__ import annotations

import cmath
from collections.abc import Collection, Iterator, Mapping
from dataclasses import fields, is_dataclass
from numbers import Number, Rational
from types import SimpleNamespace
from typing import Any


def is_finite(command: tuple[Any, ...]) -> bool:
    """Return whether a command is free of NaN and infinity, and of None, which is what JSON makes of them."""
    if set(map(type, command)) == {float}:  # the usual command needs no search
        return all(map(cmath.isfinite, command))
    for value in _values_in(command):
        is_float = isinstance(value, Number) and not isinstance(value, Rational)
        if value is None or (is_float and not cmath.isfinite(value)):
            return False
    return True


def is_zero(command: tuple[Any, ...]) -> bool:
    """Return whether a command consists of zeros."""
    values = list(_values_in(command))
    return bool(values) and all(isinstance(value, Number) and value == 0 for value in values)  # type: ignore[comparison-overlap]  # any number can be compared with 0


def floats_in(value: object) -> set[float]:
    """Return the floats in a value of any depth."""
    return {each for each in _values_in(value) if isinstance(each, float)}


def _values_in(value: Any) -> Iterator[Any]:
    """Yield the single values in nested collections, arrays, dataclasses and namespaces."""
    if not isinstance(value, Number) and hasattr(value, "tolist"):
        value = value.tolist()
    if isinstance(value, SimpleNamespace):
        value = vars(value)
    elif is_dataclass(value):
        value = [getattr(value, field.name) for field in fields(value)]
    if isinstance(value, Collection) and not isinstance(value, str | bytes):
        for each in value.values() if isinstance(value, Mapping) else value:
            yield from _values_in(each)
    else:
        yield value
