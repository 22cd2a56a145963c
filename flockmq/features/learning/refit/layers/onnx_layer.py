"""Finds the last linear layer of an ONNX classifier: Gemm, MatMul with or without Add, or Conv on a single position.

The weights may be floats, or integers behind a DequantizeLinear (the QDQ format). The file is read field by field,
since the package `onnx` is not installed on devices, and would not keep the file's layout.
"""

from __future__ import annotations

import math
from collections import Counter
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq.features.learning.refit.layers.linear import (
    LinearLayer,
    NoLinearLayerError,
    StoredTensor,
)
from flockmq_agent.engine.runtimes.protobuf import (
    bytes_field,
    contents_of,
    integers_of,
    text_of,
)

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import Array

# Protobuf field numbers, from onnx.proto.
GRAPH: Final = 7
NODE, INITIALIZER, OUTPUT = 1, 5, 12
VALUE_NAME: Final = 1
NODE_INPUT, NODE_OUTPUT, NODE_TYPE, NODE_ATTRIBUTE = 1, 2, 4, 5
ATTRIBUTE_NAME, ATTRIBUTE_FLOAT, ATTRIBUTE_INT, ATTRIBUTE_TENSOR = 1, 2, 3, 5
TENSOR_SHAPE, TENSOR_TYPE, TENSOR_FLOATS, TENSOR_INTEGERS, TENSOR_NAME, TENSOR_RAW = (
    1,
    2,
    4,
    5,
    8,
    9,
)
TYPES: Final = {1: "<f4", 2: "u1", 3: "i1", 4: "<u2", 5: "<i2", 6: "<i4", 10: "<f2"}
UINT8: Final = 2

LINEAR: Final = frozenset({"Gemm", "MatMul", "Conv"})
CONVERTING: Final = frozenset({"Identity", "Cast", "QuantizeLinear", "DequantizeLinear"})
"""Operators that keep the values and the shape of their first input."""
RESHAPING: Final = frozenset({"Reshape", "Flatten", "Squeeze", "Unsqueeze"})


class _Node(NamedTuple):
    kind: str
    inputs: list[str]
    attributes: dict[str, memoryview]


def onnx_layer(model: bytes, output: int) -> LinearLayer:
    """Return the layer that computes an output, on a copy of the file. Raises NoLinearLayerError."""
    data = bytearray(model)
    graph = _Graph(data)
    logits = graph.outputs[output]
    node = graph.source_of(logits)
    has_softmax = node.kind == "Softmax"
    if node.kind in {"Softmax", "LogSoftmax"}:
        logits = node.inputs[0]
        node = graph.source_of(logits)
    added = []
    if node.kind == "Add" and any(map(graph.is_constant, node.inputs)):
        products, *added = sorted(node.inputs, key=graph.is_constant)
        node = graph.source_of(products)
    if node.kind not in LINEAR or not all(map(graph.is_constant, node.inputs[1:])):
        raise NoLinearLayerError(f"it ends in {node.kind}, and not in a linear layer")
    features, weights, *biases = (*node.inputs, *added)
    if len(biases) > 1:
        raise NoLinearLayerError("it ends in Add, and not in a linear layer")
    if _integer(node, "transA") or any(_factor(node, name) != 1 for name in ("alpha", "beta")):
        raise NoLinearLayerError("its last Gemm has transA, alpha or beta")
    has_class_rows = node.kind == "Conv" or _integer(node, "transB")
    stored = graph.stored(weights, is_transposed=not has_class_rows)
    bias = graph.stored(biases[0], is_bias=True) if biases else None
    if bias is not None and len(bias.values) != len(stored.values):
        raise NoLinearLayerError("its last layer has no bias for each class")
    # Protobuf merges a second graph into the first, so this appends an output.
    exposed = bytes_field(GRAPH, bytes_field(OUTPUT, bytes_field(VALUE_NAME, features.encode())))
    if features in graph.outputs:
        exposed = b""
    position = [*graph.outputs, features].index(features)
    logit_max = graph.ceiling_of(logits)
    return LinearLayer(
        data, stored, bias, not added, has_softmax, logit_max, model + exposed, position
    )


class _Graph:
    """The main graph of a file. Its arrays are views of `data`."""

    def __init__(self, data: bytearray) -> None:
        graph = next(contents_of(memoryview(data), GRAPH))
        self.outputs = [text_of(output, VALUE_NAME) for output in contents_of(graph, OUTPUT)]
        self._constants = {
            text_of(tensor, TENSOR_NAME): tensor for tensor in contents_of(graph, INITIALIZER)
        }
        self._producers: dict[str, _Node] = {}
        self._use_counts = Counter[str]()
        for encoded in contents_of(graph, NODE):
            node = _Node(
                text_of(encoded, NODE_TYPE),
                _names(encoded, NODE_INPUT),
                {text_of(one, ATTRIBUTE_NAME): one for one in contents_of(encoded, NODE_ATTRIBUTE)},
            )
            self._use_counts.update(node.inputs)
            self._producers |= dict.fromkeys(_names(encoded, NODE_OUTPUT), node)
            if node.kind == "Constant" and "value" in node.attributes:
                value = next(contents_of(node.attributes["value"], ATTRIBUTE_TENSOR))
                self._constants[text_of(encoded, NODE_OUTPUT)] = value

    def source_of(self, tensor: str) -> _Node:
        """Return the node that computes a tensor's values."""
        tensor, _ = self._trace(tensor, CONVERTING | RESHAPING)
        return self._producers.get(tensor, _Node("its input", [], {}))

    def is_constant(self, tensor: str) -> bool:
        """Return whether a tensor's values are stored in the file."""
        return self._trace(tensor, CONVERTING)[0] in self._constants

    def ceiling_of(self, tensor: str) -> float:
        """Return the largest value that a tensor can have after its conversions; infinity if no constant limits it."""
        ceilings = [math.inf]
        for node in self._trace(tensor, CONVERTING | RESHAPING)[1]:
            if node.kind == "QuantizeLinear":
                with suppress(ValueError):  # a scale that is computed, or stored in an unusual way
                    ceilings.append(self._largest_quantised(node))
        return min(ceilings)

    def stored(
        self, tensor: str, *, is_transposed: bool = False, is_bias: bool = False
    ) -> StoredTensor:
        """Return a constant with a row for each class. Raises NoLinearLayerError."""
        name, nodes = self._trace(tensor, CONVERTING)
        values = self._array(name)
        is_float = values.dtype.kind == "f"
        if not values.flags.writeable or not (is_float or nodes):
            raise NoLinearLayerError("its last layer is not stored as raw numbers")
        values = values.reshape(-1 if is_bias else len(values), 1 if is_bias else -1)
        values = values.T if is_transposed else values
        _, *quantisation = (name,) if is_float else nodes[-1].inputs
        if any(self._use_counts[tensor_name] > 1 for tensor_name in (name, *quantisation[:1])):
            raise NoLinearLayerError("its last layer shares its weights with another")
        if is_float:
            return StoredTensor(values)
        scales, *zero_points = (
            self._array(tensor_name).reshape(-1, 1) for tensor_name in quantisation
        )
        if len(scales) not in {1, len(values)}:
            raise NoLinearLayerError("its last layer is quantised neither per tensor nor per class")
        return StoredTensor(
            values, scales, *(zero_point.astype(np.int64) for zero_point in zero_points)
        )

    def _largest_quantised(self, node: _Node) -> float:
        """Return the largest number that a QuantizeLinear keeps for any class. Raises ValueError."""
        _, scale, *zero_point = node.inputs
        if zero_point:
            zeros = self._array(zero_point[0])
        else:
            zeros = np.zeros(1, _dtype_of(_integer(node, "output_dtype") or UINT8))
        steps = np.iinfo(zeros.dtype).max - zeros.astype(np.int64)
        return float((steps * self._array(scale)).max())

    def _trace(self, tensor: str, kinds: frozenset[str]) -> tuple[str, list[_Node]]:
        """Follow a tensor back through nodes of some kinds. Return where that ends, and those nodes."""
        nodes = []
        while tensor in self._producers and self._producers[tensor].kind in kinds:
            nodes.append(self._producers[tensor])
            tensor = nodes[-1].inputs[0]
        return tensor, nodes

    def _array(self, name: str) -> Array:
        """Return a constant: a view of the file, or a read-only copy if it consists of varints."""
        tensor = self._constants.get(name, memoryview(b""))
        dtype = _dtype_of(sum(integers_of(tensor, TENSOR_TYPE)))
        raw = [*contents_of(tensor, TENSOR_RAW), *contents_of(tensor, TENSOR_FLOATS)]
        if len(raw) == 1:
            values = np.frombuffer(raw[0], dtype)
        else:
            bits = np.array(integers_of(tensor, TENSOR_INTEGERS), np.int64)  # also of float16
            values = bits.astype(f"<u{np.dtype(dtype).itemsize}").view(dtype)
            values.flags.writeable = False
        return values.reshape(integers_of(tensor, TENSOR_SHAPE))


def _names(node: memoryview, number: int) -> list[str]:
    """Return the names of a node's inputs or outputs, without omitted optional ones."""
    return [bytes(name).decode(errors="replace") for name in contents_of(node, number) if name]


def _dtype_of(number: int) -> str:
    """Return numpy's name for a type of ONNX. Raises NoLinearLayerError."""
    if number not in TYPES:
        raise NoLinearLayerError("its last layer has numbers of an unusual type")
    return TYPES[number]


def _integer(node: _Node, name: str) -> int:
    """Return an attribute of a node; 0 if it is not set."""
    return sum(integers_of(node.attributes[name], ATTRIBUTE_INT)) if name in node.attributes else 0


def _factor(node: _Node, name: str) -> float:
    if name not in node.attributes:
        return 1.0
    stored = b"".join(contents_of(node.attributes[name], ATTRIBUTE_FLOAT))
    return float(np.frombuffer(stored, "<f4").sum())
