"""Cuts TFLite files, with the schema classes that come with LiteRT.

A stage has only the tensors, weights and operators that it uses. Graphs inside IF and WHILE stay whole. Metadata that
describes the whole model's inputs and outputs is left out.
"""

from __future__ import annotations

import copy
import math
from collections import Counter
from typing import TYPE_CHECKING, Any, Final

from flockmq.features.offloading.cutting.graph import Graph, Operator, TensorKey
from flockmq.features.offloading.cutting.model_file import (
    Activation,
    CuttableFile,
    describe_constraint,
)
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.core.interfaces.backend import RuntimeUnavailable
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes.tflite_schema import load_schema, new_builder

if TYPE_CHECKING:
    from collections.abc import Iterable

METADATA: Final = {b"min_runtime_version", b"reduced_precision_support"}
"""The metadata entries that also hold for each stage."""
HEAD_BYTES: Final = 1 << 16
"""Initial estimate of a file's size without its weights."""


class TfliteFile(CuttableFile):
    """A TFLite file that can be cut.

    Args:
        data: The file's bytes. A runtime must have loaded them before.
        what: The file's name, for messages.
        source: The position of the input that passes through all stages.

    Raises:
        ModelUnusable: The file cannot be cut anywhere.
    """

    def __init__(self, data: bytes, what: str, source: int = 0) -> None:
        super().__init__(what)
        try:
            self._schema = load_schema()
        except RuntimeUnavailable as error:
            raise ModelUnusable(
                f"{what} can only be cut where LiteRT is installed: {error.reason}; use a 64-bit machine"
            ) from None
        self._model = self._schema.ModelT.InitFromPackedBuf(data)
        self._main, *self._inner = self._model.subgraphs
        self._codes = {v: k for k, v in vars(self._schema.BuiltinOperator).items() if k.isupper()}
        inputs, results = (
            tuple(map(int, indices)) for indices in (self._main.inputs, self._main.outputs)
        )
        self.source, self.results = inputs[source], results
        self.joined = tuple(index for index in inputs if index != self.source)
        operators = [self._operator(operator) for operator in self._main.operators]
        self.graph = Graph(operators, self.source, self.results)
        self.activations = self._activations(operators)

    def locate(self, name: str) -> str:
        """Describe what a name denotes if it is not an activation; empty if it is unknown."""
        if any(_text(tensor.name) == name for tensor in self._main.tensors):
            return "it is a weight"
        for graph in self._inner:
            if any(_text(tensor.name) == name for tensor in graph.tensors):
                return "it is inside an IF or WHILE, which runs on one device"
        return ""

    def extract(self, taken: TensorKey, ends: tuple[TensorKey, ...]) -> bytes:
        """Return a model file with the subgraph that computes the tensors `ends` from the tensor `taken`."""
        operators = [self._main.operators[number] for number in self.graph.between(taken, ends)]
        inputs = self.inputs_of(taken, ends)
        used = {*inputs, *ends}
        for operator in operators:
            used.update(*map(_indices, (operator.inputs, operator.outputs, operator.intermediates)))
        old_indices = sorted(used)
        new_indices: dict[TensorKey, int] = {old: new for new, old in enumerate(old_indices)} | {
            -1: -1
        }

        part = copy.copy(self._main)
        part.tensors = [copy.copy(self._main.tensors[index]) for index in old_indices]
        part.inputs, part.outputs = ([new_indices[key] for key in keys] for keys in (inputs, ends))
        part.operators = [_moved(operator, new_indices) for operator in operators]
        part.debugMetadataIndex = -1
        inner = self._inner if any(map(_refers_to_graph, operators)) else []
        model = copy.copy(self._model)
        model.subgraphs = [part, *map(_copied, inner)]
        model.signatureDefs = self._signatures(inputs, ends, new_indices)
        model.metadataBuffer = None
        model.metadata = [
            copy.copy(entry) for entry in self._model.metadata or [] if entry.name in METADATA
        ]
        _keep_used(model)
        return self._packed(model)

    def _operator(self, operator: Any) -> Operator:
        code = self._model.operatorCodes[operator.opcodeIndex]
        name = self._codes[max(code.builtinCode, code.deprecatedBuiltinCode)]
        if name in {"CALL_ONCE", "VAR_HANDLE"}:
            raise ModelUnusable(f"{self.what} keeps state in variables, so it cannot be cut")
        inputs, outputs = _indices(operator.inputs), _indices(operator.outputs)
        tensors = self._main.tensors
        # State tensors carry over between inferences, so all operators that use one must be in the same stage.
        state = [index for index in inputs if tensors[index].isVariable]
        shape = tensors[outputs[0]].shape
        positions = math.prod(map(int, shape[:-1])) if shape is not None else 1
        weights = sum(self._weights(index) for index in inputs)
        return Operator(tuple(inputs), (*outputs, *state), float(positions * weights))

    def _weights(self, index: int) -> int:
        """Return the number of a tensor's values if it is constant, or else 0."""
        tensor = self._main.tensors[index]
        data = self._model.buffers[tensor.buffer].data
        return 0 if data is None or not len(data) else math.prod(map(int, tensor.shape))

    def _activations(self, operators: Iterable[Operator]) -> dict[TensorKey, Activation]:
        dependent: set[TensorKey] = {self.source}
        for operator in operators:
            if dependent.intersection(operator.inputs):
                dependent.update(operator.outputs)
        keys = sorted(map(int, dependent))
        # The name of a fused operator joins the names of all its parts; use only the first.
        names = [_text(self._main.tensors[key].name).partition(";")[0] for key in keys]
        name_counts = Counter(names)
        return {
            key: self._activation(key, name if name and name_counts[name] == 1 else f"{name}#{key}")
            for key, name in zip(keys, names, strict=True)
        }

    def _activation(self, key: int, name: str) -> Activation:
        tensor = self._main.tensors[key]
        types = vars(self._schema.TensorType).items()
        dtype = next(word for word, value in types if value == tensor.type).lower()
        shape = tuple(map(int, tensor.shape if tensor.shape is not None else ()))
        problem = describe_constraint(dtype, shape)
        if problem or dtype == "float32":
            return Activation(name, shape, dtype, problem=problem)
        scales, zero_points = _quantisation(tensor)
        if len(scales) == 1:
            return Activation(name, shape, dtype, scales[0], zero_points[0])
        has = f"{len(scales)} scales, one for each channel" if scales else "no scale"
        problem = f"it is {dtype} with {has}; quantise activations per tensor"
        return Activation(name, shape, dtype, problem=problem)

    def _signatures(
        self,
        taken: tuple[TensorKey, ...],
        ends: tuple[TensorKey, ...],
        new_indices: dict[TensorKey, int],
    ) -> list[Any]:
        """Return the signature of a stage, if the model has one. Tensors at a cut appear under their own names."""
        whole = next(
            (
                signature
                for signature in self._model.signatureDefs or []
                if signature.subgraphIndex == 0
            ),
            None,
        )
        if whole is None:
            return []
        names = {tensor.tensorIndex: tensor.name for tensor in (*whole.inputs, *whole.outputs)}
        part = copy.copy(whole)
        part.inputs, part.outputs = [], []
        for entries, keys in ((part.inputs, taken), (part.outputs, ends)):
            for key in keys:
                entry = self._schema.TensorMapT()
                entry.name = names.get(int(key)) or self.activations[key].name
                entry.tensorIndex = new_indices[int(key)]
                entries.append(entry)
        return [part]

    def _packed(self, model: Any) -> bytes:
        weights = sum(len(buffer.data) for buffer in model.buffers if buffer.data is not None)
        builder = new_builder(weights + HEAD_BYTES)
        builder.Finish(model.Pack(builder), file_identifier=Kind.TFLITE.traits.magic)
        return bytes(builder.Output())


def _text(name: bytes | None) -> str:
    return (name or b"").decode(errors="replace")


def _indices(indices: Any) -> list[int]:
    """Return the tensor indices in an operator's list, without omitted optional tensors."""
    return [int(index) for index in (indices if indices is not None else ()) if index >= 0]


def _quantisation(tensor: Any) -> tuple[list[float], list[int]]:
    """Return the scales and the zero points of a tensor."""
    parameters = tensor.quantization
    if parameters is None or parameters.scale is None or parameters.zeroPoint is None:
        return [], []
    return list(map(float, parameters.scale)), list(map(int, parameters.zeroPoint))


def _moved(operator: Any, new_indices: dict[TensorKey, int]) -> Any:
    """Return a copy of an operator with its tensor indices remapped."""
    moved = copy.copy(operator)
    for field in ("inputs", "outputs", "intermediates"):
        indices = getattr(operator, field)
        if indices is not None:
            setattr(moved, field, [new_indices[int(index)] for index in indices])
    moved.debugMetadataIndex = -1
    return moved


def _refers_to_graph(operator: Any) -> bool:
    options = (operator.builtinOptions, operator.builtinOptions2)
    return any("subgraph" in name.lower() for table in options if table for name in vars(table))


def _copied(graph: Any) -> Any:
    """Return a copy of a graph whose tensors and operators can be modified."""
    copied = copy.copy(graph)
    copied.tensors = [copy.copy(tensor) for tensor in graph.tensors]
    copied.operators = [copy.copy(operator) for operator in graph.operators]
    return copied


def _keep_used(model: Any) -> None:
    """Remove the buffers and operator codes that no graph uses."""
    holders = [tensor for graph in model.subgraphs for tensor in graph.tensors] + model.metadata
    operators = [operator for graph in model.subgraphs for operator in graph.operators]
    buffers = sorted({0, *(holder.buffer for holder in holders)})  # buffer 0 is the empty one
    codes = sorted({operator.opcodeIndex for operator in operators})
    for holder in holders:
        holder.buffer = buffers.index(holder.buffer)
    for operator in operators:
        operator.opcodeIndex = codes.index(operator.opcodeIndex)
    model.buffers = [model.buffers[index] for index in buffers]
    model.operatorCodes = [model.operatorCodes[index] for index in codes]
