"""Finds the last linear layer of a TFLite classifier: FULLY_CONNECTED, or CONV_2D on a single position.

The weights may be float32, float16, or integers with one scale or a scale for each class.
"""

from __future__ import annotations

import math
from collections import Counter
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from flockmq.features.learning.refit.layers.linear import (
    LinearLayer,
    NoLinearLayerError,
    StoredTensor,
)
from flockmq_agent.engine.runtimes.tflite_schema import load_schema

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import Array

LINEAR: Final = frozenset({"FULLY_CONNECTED", "CONV_2D"})
CONVERTING: Final = frozenset({"RESHAPE", "SQUEEZE", "QUANTIZE", "DEQUANTIZE"})
"""Operators that keep the values of their first input."""
TYPES: Final = frozenset({"float32", "float16", "int8", "uint8", "int16", "int32", "int64"})


def tflite_layer(model: bytes, output: int) -> LinearLayer:
    """Return the layer that computes an output, on a copy of the file.

    Raises:
        NoLinearLayerError: There is none.
        RuntimeUnavailable: LiteRT is not installed.
    """
    graph = _Graph(bytearray(model))
    logits = graph.main.Outputs(output)
    name, operator = graph.source_of(logits)
    has_softmax = name == "SOFTMAX"
    if name in {"SOFTMAX", "LOG_SOFTMAX"}:
        logits = operator.Inputs(0)
        name, operator = graph.source_of(logits)
    added = -1
    if name == "ADD" and not graph.has_activation(name, operator):
        products, added = sorted(map(operator.Inputs, (0, 1)), key=graph.is_constant)
        if graph.is_constant(added):
            name, operator = graph.source_of(products)
    if name not in LINEAR or not graph.is_constant(operator.Inputs(1)):
        raise NoLinearLayerError(f"it ends in {name}, and not in a linear layer")
    if graph.has_activation(name, operator):
        raise NoLinearLayerError("its last layer has an activation function")
    features, weights, bias, *_ = (*map(int, operator.InputsAsNumpy()), -1)
    classes, *columns = map(int, graph.main.Tensors(weights).ShapeAsNumpy())
    if (graph.size_of(operator.Outputs(0)), graph.size_of(features)) != (
        classes,
        math.prod(columns),
    ):
        raise NoLinearLayerError("its last layer scores several positions, as in a detector")
    biases = [index for index in (bias, added) if index >= 0]
    if len(biases) > 1:
        raise NoLinearLayerError("it ends in ADD, and not in a linear layer")
    if any(map(graph.is_shared, (weights, *biases))):
        raise NoLinearLayerError("its last layer shares its weights with another")
    exposed = _Graph(bytearray(model))
    exposed.main.OutputsAsNumpy()[output] = features
    return LinearLayer(
        graph.data,
        graph.stored(weights, classes),
        graph.stored(biases[0], classes) if biases else None,
        added < 0,
        has_softmax,
        graph.ceiling_of(logits),
        bytes(exposed.data),
        output,
    )


class _Graph:
    """The main graph of a file. The schema's arrays are views of `data`."""

    def __init__(self, data: bytearray) -> None:
        self.data = data
        self._schema = load_schema()
        self._model = self._schema.Model.GetRootAs(data)
        self.main = self._model.Subgraphs(0)
        self._operators = list(map(self.main.Operators, range(self.main.OperatorsLength())))
        self._producers = {
            operator.Outputs(at): operator
            for operator in self._operators
            for at in range(operator.OutputsLength())
        }

    def source_of(self, tensor: int) -> tuple[str, Any]:
        """Return the name of the operator that computes a tensor's values, and that operator."""
        operator = self._producers.get(self._unconverted(tensor))
        return ("its input", None) if operator is None else (self._name_of(operator), operator)

    def is_constant(self, tensor: int) -> bool:
        """Return whether a tensor's values are stored in the file."""
        return bool(self._model.Buffers(self._buffer_of(self._unconverted(tensor))).DataLength())

    def is_shared(self, tensor: int) -> bool:
        """Return whether several operators read the bytes of a constant. Converters store equal constants once."""
        read = (
            operator.Inputs(at)
            for operator in self._operators
            for at in range(operator.InputsLength())
        )
        use_counts = Counter(self._buffer_of(index) for index in read if index >= 0)
        return use_counts[self._buffer_of(self._unconverted(tensor))] > 1

    def has_activation(self, name: str, operator: Any) -> bool:
        """Return whether an operator has a fused activation function."""
        table = operator.BuiltinOptions()
        if table is None:
            return False
        options = {
            "ADD": self._schema.AddOptions,
            "CONV_2D": self._schema.Conv2DOptions,
            "FULLY_CONNECTED": self._schema.FullyConnectedOptions,
        }[name]()
        options.Init(table.Bytes, table.Pos)
        return bool(options.FusedActivationFunction())

    def size_of(self, tensor: int) -> int:
        """Return the number of a tensor's values."""
        return int(np.prod(self.main.Tensors(tensor).ShapeAsNumpy()))

    def ceiling_of(self, tensor: int) -> float:
        """Return the largest value that a tensor can have after its conversions; infinity if none is quantised."""
        ceilings = [math.inf]
        for each in map(self.main.Tensors, self._conversions(tensor)):
            dtype, quantised = self._dtype_of(each), each.Quantization()
            if dtype in TYPES and "int" in dtype and quantised and quantised.ZeroPointLength():
                ceilings.append((np.iinfo(dtype).max - quantised.ZeroPoint(0)) * quantised.Scale(0))
        return min(ceilings)

    def stored(self, index: int, classes: int) -> StoredTensor:
        """Return a constant with a row for each class. Raises NoLinearLayerError."""
        tensor = self.main.Tensors(self._unconverted(index))
        dtype = self._dtype_of(tensor)
        if dtype not in TYPES or tensor.Sparsity() is not None:
            form = "sparse" if dtype in TYPES else dtype
            raise NoLinearLayerError(f"its last layer has {form} weights")
        values: Array = self._model.Buffers(tensor.Buffer()).DataAsNumpy().view(dtype)
        if values.size % classes:
            raise NoLinearLayerError("its last layer has no bias for each class")
        values, quantised = values.reshape(classes, -1), tensor.Quantization()
        if values.dtype.kind == "f":
            return StoredTensor(values)
        if quantised is None or quantised.ScaleLength() not in {1, classes}:
            raise NoLinearLayerError("its last layer is quantised neither per tensor nor per class")
        zero_points = np.reshape(quantised.ZeroPointAsNumpy(), (-1, 1))
        return StoredTensor(values, quantised.ScaleAsNumpy()[:, None], zero_points)

    def _unconverted(self, tensor: int) -> int:
        """Return the tensor from which another is reshaped or converted."""
        return self._conversions(tensor)[-1]

    def _conversions(self, tensor: int) -> list[int]:
        """Return a tensor, and then each from which the previous one is reshaped or converted."""
        chain = [tensor]
        while tensor in self._producers and self._name_of(self._producers[tensor]) in CONVERTING:
            tensor = self._producers[tensor].Inputs(0)
            chain.append(tensor)
        return chain

    def _dtype_of(self, tensor: Any) -> str:
        return _name_in(self._schema.TensorType, tensor.Type()).lower()

    def _buffer_of(self, tensor: int) -> int:
        return int(self.main.Tensors(tensor).Buffer())

    def _name_of(self, operator: Any) -> str:
        code = self._model.OperatorCodes(operator.OpcodeIndex())
        if code.CustomCode():
            return bytes(code.CustomCode()).decode(errors="replace")
        number = max(code.BuiltinCode(), code.DeprecatedBuiltinCode())
        return _name_in(self._schema.BuiltinOperator, number)


def _name_in(enumeration: Any, number: int) -> str:
    names = (name for name, value in vars(enumeration).items() if value == number)
    return next(names, str(number))
