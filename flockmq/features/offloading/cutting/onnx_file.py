"""Cuts ONNX files, with the package `onnx`, which only operators need to install.

A stage has only the weights and nodes that it uses. The subgraphs of If and Loop are never cut; they may read tensors
that are not among the node's inputs. Named dimensions count as 1, as on devices.
"""

from __future__ import annotations

import importlib
import math
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from flockmq.features.offloading.cutting.graph import Graph, Operator, TensorKey
from flockmq.features.offloading.cutting.model_file import (
    Activation,
    CuttableFile,
    describe_constraint,
)
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.core.interfaces.backend import first_line

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

FLOAT: Final = "float32"
"""The only type of tensor that one stage of an ONNX model can pass to the next."""
UNKNOWN: Final = "its shape is not known; export the model with a fixed input shape and no operators of ai.onnx.ml"


class OnnxFile(CuttableFile):
    """An ONNX file that can be cut.

    Args:
        data: The file's bytes, with all weights embedded. A runtime must have loaded them before.
        what: The file's name, for messages.
        source: The position of the input that passes through all stages.

    Raises:
        ModelUnusable: The file cannot be cut anywhere, or `onnx` is not installed.
    """

    def __init__(self, data: bytes, what: str, source: int = 0) -> None:
        super().__init__(what)
        try:
            self._onnx = importlib.import_module("onnx")
            inference = importlib.import_module("onnx.shape_inference")
        except ImportError as problem:
            raise ModelUnusable(
                f"{what} is an ONNX file, which can only be cut with the package onnx: {problem}; "
                "pip install onnx, or cut a TFLite file"
            ) from None
        self._model = self._onnx.load_model_from_string(data)
        graph = self._model.graph
        self._weights = {weight.name: math.prod(weight.dims) for weight in graph.initializer}
        self._weights |= {weight.values.name: 1 for weight in graph.sparse_initializer}
        inputs = [tensor for tensor in graph.input if tensor.name not in self._weights]
        self.source, self.results = (
            inputs[source].name,
            tuple(tensor.name for tensor in graph.output),
        )
        self.joined = tuple(tensor.name for tensor in inputs if tensor.name != self.source)
        for tensor in inputs:
            _fix_shape(tensor)
        try:
            inferred = inference.infer_shapes(self._model, data_prop=True)
        except Exception as problem:  # noqa: BLE001 - the package raises several classes of its own
            raise ModelUnusable(f"the shapes in {what} are wrong: {first_line(problem)}") from None
        values = (*inferred.graph.value_info, *inferred.graph.input, *inferred.graph.output)
        self._values = {value.name: value for value in values}
        self._replace_known_shapes()
        self.graph = Graph([self._operator(node) for node in graph.node], self.source, self.results)
        self.activations = {
            name: self._activation(name)
            for name in (self.source, *(name for node in graph.node for name in node.output))
            if name
        }

    def locate(self, name: str) -> str:
        """Describe what a name denotes if it is not an activation; empty if it is unknown."""
        if name in self._weights:
            return "it is a weight"
        for node in self._model.graph.node:
            for graph in _inner_graphs(node):
                if name in _defined_in(graph):
                    return f"it is inside the {node.op_type} {node.name}, which runs on one device"
        return ""

    def extract(
        self,
        taken: TensorKey,
        ends: tuple[TensorKey, ...],
        turned: tuple[bool, bool] = (False, False),
    ) -> bytes:
        """Return a model file with the subgraph that computes the tensors `ends` from the tensor `taken`.

        `turned` says whether the input and the output are transposed to channels-last, as in TFLite files.
        """
        helper, graph = importlib.import_module("onnx.helper"), self._model.graph
        nodes = [graph.node[number] for number in self.graph.between(taken, ends)]
        used = {name for node in nodes for name in _read_by(node)}
        inputs = [self._values[key] for key in self.inputs_of(taken, ends)]
        outputs = [self._values[key] for key in ends]
        if turned[0]:
            inputs = [self._turned(inputs[0])]
            names = [inputs[0].name], [taken]
            nodes.insert(0, helper.make_node("Transpose", *names, perm=(0, 3, 1, 2)))
        if turned[1]:
            outputs = [self._turned(outputs[0])]
            names = [ends[0]], [outputs[0].name]
            nodes.append(helper.make_node("Transpose", *names, perm=(0, 2, 3, 1)))
        part = helper.make_graph(
            nodes,
            graph.name or "stage",
            inputs,
            outputs,
            [weight for weight in graph.initializer if weight.name in used],
            sparse_initializer=[w for w in graph.sparse_initializer if w.values.name in used],
        )
        part.quantization_annotation.extend(
            annotation
            for annotation in graph.quantization_annotation
            if annotation.tensor_name in used
        )
        model = helper.make_model(
            part,
            opset_imports=self._model.opset_import,
            functions=self._model.functions,
            ir_version=self._model.ir_version,
            producer_name=self._model.producer_name,
        )
        return bytes(model.SerializeToString(deterministic=True))

    def _turned(self, value: Any) -> Any:
        """Describe a tensor with its channels moved to the end."""
        helper = importlib.import_module("onnx.helper")
        name = f"{value.name}/channels_last"
        shape = channels_last(_shape(value))
        return helper.make_tensor_value_info(name, self._onnx.TensorProto.FLOAT, shape)

    def _replace_known_shapes(self) -> None:
        """Constant-fold the Shape operators whose result is known.

        Exported models often read the shape of their input near the end, so the input would have to cross every cut.
        """
        helper, graph = importlib.import_module("onnx.numpy_helper"), self._model.graph
        for node in [node for node in graph.node if node.op_type == "Shape"]:
            shape = _shape(self._values.get(node.input[0]))
            if shape and all(shape):
                part = {attribute.name: attribute.i for attribute in node.attribute}
                lengths = np.array(shape[part.get("start", 0) : part.get("end")], np.int64)
                graph.initializer.append(helper.from_array(lengths, node.output[0]))
                self._weights[node.output[0]] = lengths.size
                graph.node.remove(node)

    def _operator(self, node: Any) -> Operator:
        inputs = tuple(_read_by(node))
        weights = sum(self._weights.get(name, 0) for name in inputs)
        shape = _shape(self._values.get(node.output[0])) if node.output else ()
        channel = 1 if node.op_type.endswith("Conv") else -1
        channels = shape[channel] if len(shape) > 1 else 1
        positions = math.prod(shape) / channels if channels else 0.0
        return Operator(inputs, tuple(filter(None, node.output)), positions * weights)

    def _activation(self, name: str) -> Activation:
        value = self._values.get(name)
        if value is None or not value.type.tensor_type.HasField("shape"):
            return Activation(name, (), "", problem=UNKNOWN)
        shape = _shape(value)
        types = self._onnx.TensorProto.DataType
        dtype = types.Name(value.type.tensor_type.elem_type).lower()
        dtype = FLOAT if dtype == "float" else dtype
        problem = describe_constraint(dtype, shape)
        if not problem and dtype != FLOAT:
            problem = (
                f"it is {dtype}, and stages of ONNX files pass on only {FLOAT}; cut after the next DequantizeLinear, "
                "or cut a TFLite file"
            )
        return Activation(name, shape, dtype, problem=problem)


def channels_last(shape: tuple[int, ...]) -> tuple[int, ...]:
    """Convert an image shape from channels-first to channels-last; other shapes are unchanged."""
    return (shape[0], *shape[2:], shape[1]) if len(shape) == 4 else shape


def _fix_shape(value: Any) -> None:
    """Replace the named dimensions of a tensor by 1."""
    for dimension in value.type.tensor_type.shape.dim:
        if not dimension.HasField("dim_value"):
            dimension.dim_value = 1


def _shape(value: Any) -> tuple[int, ...]:
    """Return the shape of a tensor; unknown dimensions are 0."""
    return () if value is None else tuple(d.dim_value for d in value.type.tensor_type.shape.dim)


def _inner_graphs(node: Any) -> Iterator[Any]:
    for attribute in node.attribute:
        yield from attribute.graphs
        if attribute.HasField("g"):
            yield attribute.g


def _defined_in(graph: Any) -> set[str]:
    """Return the names of all tensors that a graph defines, including those of its subgraphs."""
    names = {value.name for value in (*graph.input, *graph.initializer)}
    for node in graph.node:
        names.update(node.output)
        for inner in _inner_graphs(node):
            names |= _defined_in(inner)
    return names


def _read_by(node: Any) -> Sequence[str]:
    """Return the tensors that a node reads, including outer tensors that its subgraphs read."""
    names = dict.fromkeys(filter(None, node.input))
    for graph in _inner_graphs(node):
        own = _defined_in(graph)
        for inner in graph.node:
            names.update(dict.fromkeys(name for name in _read_by(inner) if name not in own))
        names.update(
            dict.fromkeys(output.name for output in graph.output if output.name not in own)
        )
    return list(names)
