"""Builds `.tflite` files from the schema classes of `ai-edge-litert`, without TensorFlow."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import flatbuffers
import numpy as np
from ai_edge_litert import schema_py_generated as schema

if TYPE_CHECKING:
    import numpy.typing as npt

__all__ = ["Builder", "packed", "with_signature"]

TYPES: Final = {
    np.dtype(np.float32): schema.TensorType.FLOAT32,
    np.dtype(np.int8): schema.TensorType.INT8,
    np.dtype(np.uint8): schema.TensorType.UINT8,
    np.dtype(np.int16): schema.TensorType.INT16,
    np.dtype(np.int32): schema.TensorType.INT32,
}


class Builder:
    """A model under construction; tensors and operators in the order they are added."""

    def __init__(self) -> None:
        self.buffers = [schema.BufferT()]
        self.tensors: list[Any] = []
        self.operators: list[Any] = []
        self._codes: dict[tuple[int, int, str | None], Any] = {}

    def tensor(
        self,
        name: str,
        shape: tuple[int, ...],
        dtype: Any,
        *,
        quantised: tuple[float, int] | None = None,
        data: npt.NDArray[Any] | None = None,
    ) -> int:
        """Add a tensor, constant if it has data, and return its index. `quantised` is (scale, zero point)."""
        tensor = schema.TensorT()
        tensor.name, tensor.shape = name, list(shape)
        tensor.type = TYPES[np.dtype(dtype)]
        if quantised is not None:
            tensor.quantization = schema.QuantizationParametersT()
            tensor.quantization.scale = [quantised[0]]
            tensor.quantization.zeroPoint = [quantised[1]]
        if data is not None:
            buffer = schema.BufferT()
            buffer.data = np.frombuffer(data.astype(dtype).tobytes(), np.uint8)
            tensor.buffer = len(self.buffers)
            self.buffers.append(buffer)
        self.tensors.append(tensor)
        return len(self.tensors) - 1

    def operator(
        self,
        code: int,
        inputs: list[int],
        outputs: list[int],
        *,
        version: int = 1,
        options: tuple[int, Any] | None = None,
        custom: str | None = None,
        custom_options: bytes = b"",
    ) -> None:
        """Add an operator with the builtin `code`, or the custom one named `custom`."""
        key = code, version, custom
        if key not in self._codes:
            self._codes[key] = entry = schema.OperatorCodeT()
            entry.builtinCode, entry.version, entry.customCode = key
            entry.deprecatedBuiltinCode = min(code, 127)
        operator = schema.OperatorT()
        operator.opcodeIndex = [*self._codes].index(key)
        operator.inputs, operator.outputs = inputs, outputs
        if options is not None:
            operator.builtinOptionsType, operator.builtinOptions = options
        if custom_options:
            operator.customOptions = np.frombuffer(custom_options, np.uint8)
        self.operators.append(operator)

    def model(self, inputs: list[int], outputs: list[int], description: str = "tiny") -> Any:
        """Return the model."""
        graph = schema.SubGraphT()
        graph.name, graph.tensors, graph.operators = "main", self.tensors, self.operators
        graph.inputs, graph.outputs = inputs, outputs
        model = schema.ModelT()
        model.version, model.description = 3, description
        model.operatorCodes = [*self._codes.values()]
        model.subgraphs, model.buffers = [graph], self.buffers
        return model

    def finish(self, inputs: list[int], outputs: list[int]) -> bytes:
        """Return the model's file."""
        return packed(self.model(inputs, outputs))


def with_signature(model: Any) -> Any:
    """Name a model's inputs and outputs as TensorFlow 2 does, and return it.

    Their names move into a signature, and the tensors get others, such as `serving_default_x:0`.
    """
    graph = model.subgraphs[0]
    maps = [
        [schema.TensorMapT(graph.tensors[index].name, index) for index in indexes]
        for indexes in (graph.inputs, graph.outputs)
    ]
    model.signatureDefs = [schema.SignatureDefT(*maps, "serving_default")]
    for each in maps[0]:
        graph.tensors[each.tensorIndex].name = f"serving_default_{each.name}:0"
    for number, each in enumerate(maps[1]):
        graph.tensors[each.tensorIndex].name = f"StatefulPartitionedCall:{number}"
    return model


def packed(model: Any) -> bytes:
    """Return the file of a model."""
    builder = flatbuffers.Builder(1024)
    builder.Finish(model.Pack(builder), b"TFL3")
    return bytes(builder.Output())
