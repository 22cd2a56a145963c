"""Looks up a dotted field, such as `zones.till` or `forecast.0`, in a message or a record. It does no I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from flockmq_agent.contract.messages import Inference


def value_at(value: Any, path: str, missing: Any = None) -> Any:
    """Return the value at a dotted path. Field names may themselves contain dots, such as `PM2.5`.

    Args:
        value: An object, an array, or a struct.
        path: The dotted path, such as `zones.till` or `forecast.0`.
        missing: The value to return if the path does not exist.
    """
    if not path:
        return value
    if isinstance(value, Mapping):
        end = len(path)
        while end > 0:
            if path[:end] in value:
                inner = value_at(value[path[:end]], path[end + 1 :], missing)
                if inner is not missing:
                    return inner
            end = path.rfind(".", 0, end)
        return missing
    name, _, rest = path.partition(".")
    if name == "classes" and rest and isinstance(value, Inference) and value.classes:
        # Without a value, an alert on a class would never end. Logits may be below 0.
        return value.classes.get(rest, min(0.0, *value.classes.values()))
    if isinstance(value, msgspec.Struct):
        is_there = name in value.__struct_fields__
        return value_at(getattr(value, name), rest, missing) if is_there else missing
    if isinstance(value, Sequence) and not isinstance(value, str):
        is_there = name.isdecimal() and len(name) < 5 and int(name) < len(value)
        return value_at(value[int(name)], rest, missing) if is_there else missing
    return missing


def split_field(text: str, mark: str) -> tuple[str, str] | None:
    """Split a text at a separator into name and dotted field; None if the field has an empty level or a wildcard."""
    name, separator, field = text.partition(mark)
    return None if separator and {"", "+", "#"} & set(field.split(".")) else (name, field)
