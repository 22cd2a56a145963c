"""Extracts the valid categories of an ONNX model's inputs from its scikit-learn encoders.

A model may fail on an unknown category, even in its first inference. The worker therefore uses a known category for its
test run, and rejects unknown categories, by name, before the model runs.

Each input column is traced through the graph to the first encoder. If a column passes through an operator that this
module does not understand, any value is accepted. This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

import numpy as np

from flockmq_agent.engine.runtimes.protobuf import (
    contents_of,
    fields_of,
    integers_of,
    text_of,
)

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from flockmq_agent.core.interfaces.backend import Array

# Protobuf field numbers, from onnx.proto.
GRAPH: Final = 7
NODE, INITIALIZER = 1, 5
NODE_INPUT, NODE_OUTPUT, NODE_TYPE, NODE_ATTRIBUTE = 1, 2, 4, 5
ATTRIBUTE_NAME, ATTRIBUTE_INT, ATTRIBUTE_TENSOR = 1, 3, 5
ATTRIBUTE_FLOATS, ATTRIBUTE_INTS, ATTRIBUTE_STRINGS = 7, 8, 9
TENSOR_TYPE, TENSOR_STRINGS, TENSOR_INT64, TENSOR_NAME, TENSOR_RAW = 2, 6, 7, 8, 9
FLOATS: Final = ((1, "<f4", 4), (11, "<f8", 10))
"""Floating-point tensor types: the ONNX type number, the numpy type, and the number of the field with the values."""

PASS_THROUGH_OPERATORS: Final = frozenset(
    {"Identity", "Cast", "Reshape", "Flatten", "Squeeze", "Unsqueeze"}
)
"""Operators that preserve the columns and their order."""
SELECTING_OPERATORS: Final = frozenset({"ArrayFeatureExtractor", "Gather"})
"""Operators that select columns."""
ENCODERS: Final = {
    "OneHotEncoder": ("cats_strings", "cats_int64s"),
    "LabelEncoder": ("keys_strings", "keys_int64s", "keys_floats", "keys_tensor"),
    "CategoryMapper": ("cats_strings",),
}
"""Operators that encode categories, and the attributes that list the categories."""
VALUES_MAX: Final = 65_536
"""Maximum number of values in a categorical input. Tables have up to a few hundred columns. An estimate."""
SHOWN_MAX: Final = 8
"""Maximum number of categories that an error message lists."""

Category: TypeAlias = str | float


class ColumnCategories(NamedTuple):
    """The categories of one input column."""

    categories: tuple[Category, ...] = ()
    """The categories that the model knows; empty if they cannot be determined or the column is not categorical."""
    only: frozenset[Category] = frozenset()
    """The only accepted categories, if the encoder has no default for unknown values; otherwise empty."""


Value = tuple[str, int]
"""An input column: the input's name and the column's index."""


def known_categories(model: bytes, inputs: Mapping[str, int]) -> dict[str, list[ColumnCategories]]:
    """Return the categories of each column of the given inputs.

    Args:
        model: The ONNX file.
        inputs: The number of columns, by input name.
    """
    by_input = {name: [ColumnCategories()] * length for name, length in inputs.items()}
    rows: dict[str, list[Value]] = {
        name: [(name, at) for at in range(length)] for name, length in inputs.items()
    }
    try:
        for graph in contents_of(memoryview(model), GRAPH):
            constants = {
                text_of(tensor, TENSOR_NAME): tensor for tensor in contents_of(graph, INITIALIZER)
            }
            for node in contents_of(graph, NODE):
                _trace_node(node, constants, rows, by_input)
    except (ValueError, LookupError):  # corrupt, or a construct that only the runtime understands
        pass
    return by_input


def unknown_category(name: str, array: Array, columns: Sequence[ColumnCategories]) -> str:
    """Describe the first unknown category in an input; empty if all values are valid.

    Args:
        name: The name of the input.
        array: The input's values.
        columns: The categories of each column.
    """
    rows = array.reshape(-1, len(columns))
    for at, (categories, only) in enumerate(columns):
        as_encoded = (
            np.float32 if any(isinstance(category, float) for category in only) else int
        )  # cast the value as the encoder does
        for value in dict.fromkeys(rows[:, at].tolist()) if only else ():
            if (value if isinstance(value, str) else as_encoded(value)) not in only:
                shown = f'"{value:.64}"' if isinstance(value, str) else f"{value:g}"
                return (
                    f"inputs.{name}: the model does not know {shown}, only {format_categories(categories)}; "
                    "correct the value, or train the model with it"
                )
    return ""


def format_categories(categories: Sequence[Category]) -> str:
    """Format the first few categories for an error message."""
    few = categories[:SHOWN_MAX]
    shown = ", ".join(
        f"{category:g}" if isinstance(category, float) else str(category) for category in few
    )[:256]
    return shown + (", ..." if len(categories) > SHOWN_MAX else "")


def _trace_node(
    node: memoryview,
    constants: Mapping[str, memoryview],
    rows: dict[str, list[Value]],
    by_input: dict[str, list[ColumnCategories]],
) -> None:
    """Trace input columns through one graph node. Raises ValueError, LookupError."""
    node_inputs = [bytes(value).decode() for value in contents_of(node, NODE_INPUT)]
    if not any(name in rows for name in node_inputs):
        return
    kind, output = text_of(node, NODE_TYPE), text_of(node, NODE_OUTPUT)
    if kind in PASS_THROUGH_OPERATORS:
        rows[output] = rows[node_inputs[0]]
    elif kind == "Concat" and all(name in rows for name in node_inputs):
        if sum(len(rows[name]) for name in node_inputs) > VALUES_MAX:
            raise ValueError("a row that has too many values")
        rows[output] = [value for name in node_inputs for value in rows[name]]
    elif kind in SELECTING_OPERATORS and node_inputs[1] in constants:
        rows[output] = [rows[node_inputs[0]][at] for at in _integers(constants[node_inputs[1]])]
    elif kind in ENCODERS:
        categories = _encoder_categories(node, kind)
        for name, at in rows[node_inputs[0]]:
            by_input[name][at] = _merge(by_input[name][at], categories)


def _encoder_categories(node: memoryview, kind: str) -> ColumnCategories:
    """Return the categories of an encoder node."""
    attributes = {
        text_of(attribute, ATTRIBUTE_NAME): attribute
        for attribute in contents_of(node, NODE_ATTRIBUTE)
    }
    categories: list[Category] = []
    for name in ENCODERS[kind]:
        for attribute in _named(attributes, name):
            categories += [
                bytes(text).decode() for text in contents_of(attribute, ATTRIBUTE_STRINGS)
            ]
            categories += integers_of(attribute, ATTRIBUTE_INTS)
            categories += _floats(attribute, "<f4", ATTRIBUTE_FLOATS)
            for tensor in contents_of(attribute, ATTRIBUTE_TENSOR):
                categories += [bytes(text).decode() for text in contents_of(tensor, TENSOR_STRINGS)]
                categories += _values(tensor)
    if kind == "OneHotEncoder":  # by default this encoder maps unknown categories to zeros
        zeros = [
            field.value
            for attribute in _named(attributes, "zeros")
            for field in fields_of(attribute)
            if field.number == ATTRIBUTE_INT
        ]
        only = zeros == [0] or ("zeros" in attributes and not zeros)
    else:
        only = not any(name.startswith("default_") for name in attributes)
    return ColumnCategories(tuple(categories), frozenset(categories if only else ()))


def _merge(one: ColumnCategories, other: ColumnCategories) -> ColumnCategories:
    """Merge the categories of two encoders that read the same column."""
    if not one.categories:
        return other
    if one.only and other.only:
        only = one.only & other.only
        return ColumnCategories(
            tuple(category for category in one.categories if category in only), only
        )
    return other if other.only else one


def _named(attributes: Mapping[str, memoryview], name: str) -> list[memoryview]:
    return [attributes[name]] if name in attributes else []


def _values(tensor: memoryview) -> list[Category]:
    """Return the values of a tensor of numbers."""
    kinds = [field.value for field in fields_of(tensor) if field.number == TENSOR_TYPE]
    for kind, dtype, number in FLOATS:
        if kinds == [kind]:
            return list(_floats(tensor, dtype, TENSOR_RAW, number))
    return list(_integers(tensor))


def _floats(data: memoryview, dtype: str, *numbers: int) -> list[float]:
    """Return the values of a repeated float field, packed or not, rounded to float32."""
    whole = b"".join(part for number in numbers for part in contents_of(data, number))
    return [float(value) for value in np.frombuffer(whole, dtype).astype(np.float32)]


def _integers(tensor: memoryview) -> list[int]:
    """Return the values of an int64 tensor."""
    raw = next(contents_of(tensor, TENSOR_RAW), None)
    if raw is not None:
        return [int(value) for value in np.frombuffer(raw, "<i8")]
    return integers_of(tensor, TENSOR_INT64)
