"""Finds out which categories an ONNX model knows: the texts and numbers of scikit-learn's encoders.

A model may fail on any other one, even in its first inference. So the worker takes one of these for its trial, and
refuses others by name before the model runs.

Decides: what each value of an input may be, by following it through the graph to the first encoder. Where a value takes
a way that is unknown here, anything may be right. Pure.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

import numpy as np

from flockmq_agent.inference.engine.runtimes.protobuf import (
    fields_of,
    parts_of,
    read_varint,
    text_of,
)

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from flockmq_agent.core.interfaces.backend import Array

__all__ = ["VALUES_MAX", "Category", "Known", "known_categories", "listed", "unknown_category"]

# Numbers of fields, from onnx.proto.
GRAPH: Final = 7
NODE, INITIALIZER = 1, 5
NODE_INPUT, NODE_OUTPUT, NODE_TYPE, NODE_ATTRIBUTE = 1, 2, 4, 5
ATTRIBUTE_NAME, ATTRIBUTE_INT, ATTRIBUTE_TENSOR = 1, 3, 5
ATTRIBUTE_FLOATS, ATTRIBUTE_INTS, ATTRIBUTE_STRINGS = 7, 8, 9
TENSOR_TYPE, TENSOR_STRINGS, TENSOR_INT64, TENSOR_NAME, TENSOR_RAW = 2, 6, 7, 8, 9
FLOATS: Final = ((1, "<f4", 4), (11, "<f8", 10))
"""Types of tensors with fractions, what numpy calls them, and the field with their values."""

PASSING: Final = frozenset({"Identity", "Cast", "Reshape", "Flatten", "Squeeze", "Unsqueeze"})
"""Operators that keep the values of a row in order."""
CHOOSING: Final = frozenset({"ArrayFeatureExtractor", "Gather"})
"""Operators that take some values of a row."""
ENCODERS: Final = {
    "OneHotEncoder": ("cats_strings", "cats_int64s"),
    "LabelEncoder": ("keys_strings", "keys_int64s", "keys_floats", "keys_tensor"),
    "CategoryMapper": ("cats_strings",),
}
"""Operators that take categories, and where they have them."""
VALUES_MAX: Final = 65_536
"""Of an input that has categories. Tables have up to some hundred columns. Guess."""
SHOWN_MAX: Final = 8
"""Categories that a message lists."""

Category: TypeAlias = str | float


class Known(NamedTuple):
    """What a value of an input may be."""

    categories: tuple[Category, ...] = ()
    """What the model knows; empty if that cannot be told, or the value is no category."""
    only: frozenset[Category] = frozenset()
    """The same if nothing else is possible, since the model's maker did not say what becomes of others."""


Value = tuple[str, int]
"""An input, and the place of one of its values in a row."""


def known_categories(model: bytes, inputs: Mapping[str, int]) -> dict[str, list[Known]]:
    """Return what each value of some inputs may be.

    Args:
        model: The file.
        inputs: The inputs, with the number of values in a row.
    """
    found = {name: [Known()] * length for name, length in inputs.items()}
    rows: dict[str, list[Value]] = {
        name: [(name, at) for at in range(length)] for name, length in inputs.items()
    }
    try:
        for graph in parts_of(memoryview(model), GRAPH):
            constants = {text_of(each, TENSOR_NAME): each for each in parts_of(graph, INITIALIZER)}
            for node in parts_of(graph, NODE):
                _follow(node, constants, rows, found)
    except (ValueError, LookupError):  # damaged, or of a form that the runtime understands better
        pass
    return found


def unknown_category(name: str, array: Array, known: Sequence[Known]) -> str:
    """Describe a category that a model does not know; empty if there is none.

    Args:
        name: The name of the input.
        array: Its values.
        known: What each value of a row may be.
    """
    rows = array.reshape(-1, len(known))
    for at, (categories, only) in enumerate(known):
        as_encoded = (
            np.float32 if any(isinstance(each, float) for each in only) else int
        )  # as its cast
        for value in dict.fromkeys(rows[:, at].tolist()) if only else ():
            if (value if isinstance(value, str) else as_encoded(value)) not in only:
                shown = f'"{value:.64}"' if isinstance(value, str) else f"{value:g}"
                return (
                    f"inputs.{name}: the model does not know {shown}, only {listed(categories)}; "
                    "correct the value, or train the model with it"
                )
    return ""


def listed(categories: Sequence[Category]) -> str:
    """Return the first categories, for people."""
    few = categories[:SHOWN_MAX]
    shown = ", ".join(f"{each:g}" if isinstance(each, float) else str(each) for each in few)[:256]
    return shown + (", ..." if len(categories) > SHOWN_MAX else "")


def _follow(
    node: memoryview,
    constants: Mapping[str, memoryview],
    rows: dict[str, list[Value]],
    found: dict[str, list[Known]],
) -> None:
    """Note what a node does with the values of inputs. Raises ValueError, LookupError."""
    taken = [bytes(value).decode() for value in parts_of(node, NODE_INPUT)]
    if not any(name in rows for name in taken):
        return
    kind, output = text_of(node, NODE_TYPE), text_of(node, NODE_OUTPUT)
    if kind in PASSING:
        rows[output] = rows[taken[0]]
    elif kind == "Concat" and all(name in rows for name in taken):
        if sum(len(rows[name]) for name in taken) > VALUES_MAX:
            raise ValueError("a row that has too many values")
        rows[output] = [value for name in taken for value in rows[name]]
    elif kind in CHOOSING and taken[1] in constants:
        rows[output] = [rows[taken[0]][at] for at in _integers(constants[taken[1]])]
    elif kind in ENCODERS:
        known = _known(node, kind)
        for name, at in rows[taken[0]]:
            found[name][at] = _both(found[name][at], known)


def _known(node: memoryview, kind: str) -> Known:
    """Return what an encoder knows."""
    attributes = {text_of(each, ATTRIBUTE_NAME): each for each in parts_of(node, NODE_ATTRIBUTE)}
    found: list[Category] = []
    for name in ENCODERS[kind]:
        for attribute in _named(attributes, name):
            found += [bytes(text).decode() for text in parts_of(attribute, ATTRIBUTE_STRINGS)]
            found += _numbers(attribute, ATTRIBUTE_INTS)
            found += _fractions(attribute, "<f4", ATTRIBUTE_FLOATS)
            for tensor in parts_of(attribute, ATTRIBUTE_TENSOR):
                found += [bytes(text).decode() for text in parts_of(tensor, TENSOR_STRINGS)]
                found += _values(tensor)
    if kind == "OneHotEncoder":  # its default is to give zeros for others
        zeros = [
            field.value
            for attribute in _named(attributes, "zeros")
            for field in fields_of(attribute)
            if field.number == ATTRIBUTE_INT
        ]
        only = zeros == [0] or ("zeros" in attributes and not zeros)
    else:
        only = not any(name.startswith("default_") for name in attributes)
    return Known(tuple(found), frozenset(found if only else ()))


def _both(one: Known, other: Known) -> Known:
    """Return what two encoders of the same value know."""
    if not one.categories:
        return other
    if one.only and other.only:
        only = one.only & other.only
        return Known(tuple(each for each in one.categories if each in only), only)
    return other if other.only else one


def _named(attributes: Mapping[str, memoryview], name: str) -> list[memoryview]:
    return [attributes[name]] if name in attributes else []


def _values(tensor: memoryview) -> list[Category]:
    """Return the values of a tensor of numbers."""
    kinds = [field.value for field in fields_of(tensor) if field.number == TENSOR_TYPE]
    for kind, dtype, number in FLOATS:
        if kinds == [kind]:
            return list(_fractions(tensor, dtype, TENSOR_RAW, number))
    return list(_integers(tensor))


def _fractions(data: memoryview, dtype: str, *numbers: int) -> list[float]:
    """Return the values of a repeated field, each in a field of its own or all in one, as float32 has them."""
    whole = b"".join(part for number in numbers for part in parts_of(data, number))
    return [float(value) for value in np.frombuffer(whole, dtype).astype(np.float32)]


def _integers(tensor: memoryview) -> list[int]:
    """Return the values of an int64 tensor."""
    raw = next(parts_of(tensor, TENSOR_RAW), None)
    if raw is not None:
        return [int(value) for value in np.frombuffer(raw, "<i8")]
    return _numbers(tensor, TENSOR_INT64)


def _numbers(data: memoryview, number: int) -> list[int]:
    """Return the int64 values of a repeated field, each in a field of its own or all in one."""
    found: list[int] = []
    for field in fields_of(data):
        if field.number != number:
            continue
        if isinstance(field.value, int):
            found.append(field.value)
            continue
        at = 0
        while at < len(field.value):
            value, at = read_varint(field.value, at)
            found.append(value)
    return [value - (1 << 64) if value >> 63 else value for value in found]
