"""Reads and changes the inputs and outputs of an ONNX file, without the package `onnx`.

For a damaged file no inputs are returned; the runtime reports what is wrong with the file.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq_agent.engine.runtimes.protobuf import (
    bytes_field,
    contents_of,
    fields_of,
    text_of,
    varint,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    import numpy.typing as npt

# Protobuf field numbers, from onnx.proto.
GRAPH: Final = 7
NODE, INITIALIZER, INPUT, OUTPUT = 1, 5, 11, 12
TENSOR_NAME: Final = 8
FLOAT, INT64 = 1, 7
"""Tensor element types."""
TO_SHAPE: Final = (2, 1, 2)
"""The path of field numbers from an input to its shape, through its type and its tensor type."""


class OnnxFacts(NamedTuple):
    """The inputs and outputs that an ONNX file declares."""

    inputs: dict[str, tuple[int, ...]]
    """The shape of each input by name, with 0 for dynamic dimensions."""
    outputs: dict[str, tuple[int, ...]]
    """The shape of each output by name, with 0 for dynamic dimensions."""


def facts_of(data: bytes) -> OnnxFacts:
    """Return the inputs and outputs of a file."""
    inputs: dict[str, tuple[int, ...]] = {}
    outputs: dict[str, tuple[int, ...]] = {}
    try:
        for graph in contents_of(memoryview(data), GRAPH):
            weights = {text_of(tensor, TENSOR_NAME) for tensor in contents_of(graph, INITIALIZER)}
            outputs |= {text_of(tensor, 1): _shape(tensor) for tensor in contents_of(graph, OUTPUT)}
            inputs |= {
                name: _shape(tensor)
                for tensor in contents_of(graph, INPUT)
                if (name := text_of(tensor, 1)) not in weights
            }
    except (ValueError, IndexError):
        return OnnxFacts({}, {})
    return OnnxFacts(inputs, outputs)


def with_inputs(
    data: bytes,
    shapes: Mapping[str, tuple[int, ...]],
    constants: Mapping[str, npt.NDArray[np.int64]],
) -> bytes:
    """Return a valid ONNX file with changed inputs.

    Args:
        data: The file.
        shapes: New shapes of inputs.
        constants: Inputs to replace by constants, with their values.
    """

    def reshaped(value: memoryview, path: tuple[int, ...], shape: tuple[int, ...]) -> bytes:
        if path:
            return _replaced(value, path[0], lambda inner: reshaped(inner, path[1:], shape))
        return b"".join(bytes_field(1, _number(1, length)) for length in shape)

    def change(graph: memoryview) -> bytes:
        parts: list[bytes | memoryview] = []
        for field in fields_of(graph):
            value = field.value
            if field.number != INPUT or isinstance(value, int):
                parts.append(field.whole)
                continue
            name = text_of(value, 1)
            if name in shapes:
                parts.append(bytes_field(INPUT, reshaped(value, TO_SHAPE, shapes[name])))
            elif name not in constants:
                parts.append(field.whole)
        parts += [bytes_field(INITIALIZER, _constant(*constant)) for constant in constants.items()]
        return b"".join(parts)

    return _replaced(memoryview(data), GRAPH, change)


def with_only_output(data: bytes, name: str) -> bytes:
    """Return a valid ONNX file that has only the named output."""

    def change(graph: memoryview) -> bytes:
        return b"".join(
            field.whole
            for field in fields_of(graph)
            if field.number != OUTPUT
            or isinstance(field.value, int)
            or text_of(field.value, 1) == name
        )

    return _replaced(memoryview(data), GRAPH, change)


def with_joined_outputs(data: bytes, names: Sequence[str], joined: str) -> bytes:
    """Return a valid file with one float32 output instead of several.

    Args:
        data: The file.
        names: Outputs of shape (1, rows) or (1, rows, columns), with the same rows. All others are dropped.
        joined: Name of the new output, which has their columns side by side.
    """
    columns = f"{joined}/columns"  # in Reshape, 0 keeps a dimension and -1 infers it
    nodes = [
        node
        for name in names
        for node in (
            _node("Cast", [name], f"{joined}/{name}/float", _attribute("to", FLOAT)),
            _node("Reshape", [f"{joined}/{name}/float", columns], f"{joined}/{name}"),
        )
    ]
    every = [f"{joined}/{name}" for name in names]
    nodes.append(_node("Concat", every, joined, _attribute("axis", 2)))
    # The runtime infers the output's shape.
    output = bytes_field(1, joined.encode()) + bytes_field(2, bytes_field(1, _number(1, FLOAT)))

    def change(graph: memoryview) -> bytes:
        other_fields = [field.whole for field in fields_of(graph) if field.number != OUTPUT]
        added = [bytes_field(NODE, node) for node in nodes]
        constant = bytes_field(INITIALIZER, _constant(columns, np.array([0, 0, -1])))
        return b"".join([*other_fields, *added, constant, bytes_field(OUTPUT, output)])

    return _replaced(memoryview(data), GRAPH, change)


def _node(kind: str, inputs: Sequence[str], output: str, attribute: bytes = b"") -> bytes:
    taken = b"".join(bytes_field(1, name.encode()) for name in inputs)
    return taken + bytes_field(2, output.encode()) + bytes_field(4, kind.encode()) + attribute


def _attribute(name: str, value: int) -> bytes:
    """Encode an integer attribute (AttributeProto type 2) as a field of a node."""
    return bytes_field(5, bytes_field(1, name.encode()) + _number(3, value) + _number(20, 2))


def _constant(name: str, values: npt.NDArray[np.int64]) -> bytes:
    """Return an initializer."""
    dims = b"".join(_number(1, length) for length in values.shape)
    raw = values.astype("<i8").tobytes()
    return dims + _number(2, INT64) + bytes_field(8, name.encode()) + bytes_field(9, raw)


def _number(field: int, value: int) -> bytes:
    return varint(field << 3) + varint(value)


def _replaced(data: memoryview, number: int, change: Callable[[memoryview], bytes]) -> bytes:
    """Return a protobuf message with `change` applied to each field that has this number."""
    return b"".join(
        bytes_field(number, change(field.value))
        if field.number == number and isinstance(field.value, memoryview)
        else field.whole
        for field in fields_of(data)
    )


def _shape(value: memoryview) -> tuple[int, ...]:
    for number in TO_SHAPE:
        value = next(contents_of(value, number), memoryview(b""))
    return tuple(
        next((f.value for f in fields_of(dim) if f.number == 1 and isinstance(f.value, int)), 0)
        for dim in contents_of(value, 1)
    )
