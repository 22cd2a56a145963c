"""The TFLite backend, with LiteRT or tflite-runtime.

LiteRT is preferred, because it supports current versions of Python and numpy 2, and rejects damaged files that crash
tflite-runtime 2.14. It is also 22 times as fast with int8 on x86 (measured). tflite-runtime is for 32-bit Raspberry Pi
OS. Both have the same `Interpreter`, and only this module knows their names. Inputs and outputs are numbers; 8 bits may
be quantised per tensor. The four outputs of a detection model become one (`tensors/detection_outputs.py`).

A runtime is tested with a model of 192 bytes: with numpy 2, tflite-runtime imports without an error but fails at the
first interpreter. Unsupported models raise ModelRejected.
"""

from __future__ import annotations

import base64
import contextlib
import importlib
import math
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from flockmq_agent.core.interfaces.backend import (
    Backend,
    InvokeFailed,
    ModelRejected,
    Runtime,
    RuntimeUnavailable,
    TensorInfo,
    distinct_names,
    first_line,
    quantise,
)
from flockmq_agent.inference.engine.limits import TENSORS_MAX
from flockmq_agent.inference.engine.tensors import detection_outputs

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import Array, FloatArray, InputArray

__all__ = ["TfliteBackend", "find_module", "find_runtime", "preload"]

RUNTIMES: Final = ("ai_edge_litert.interpreter", "tflite_runtime.interpreter")

FILE_IDENTIFIER: Final = b"TFL3"
FILE_IDENTIFIER_AT: Final = slice(4, 8)

PROBE_MODEL: Final = base64.b64decode(
    "CAAAAFRGTDPC////FAAAACAAAAAoAAAApAAAAAMAAAABAAAACAAAAAQABAAEAAAABAAAAHRpbnkAAAAAAQAA"
    "ABQAAAAAAA4AGAAUABAADAAIAAQADgAAABQAAAAcAAAAHAAAACAAAAAkAAAABAAAAG1haW4AAAAAAAAAAAEA"
    "AAAAAAAAAQAAAAAAAAABAAAAEAAAAAwADAAIAAAAAAAEAAwAAAAIAAAADAAAAAEAAAB4AAAAAQAAAAEAAAAA"
    "AAAA"
)
"""A model without operators that returns its one float32. Made by the tests' model builder."""


def find_runtime() -> Runtime:
    """Return the first runtime that works. Raises RuntimeUnavailable."""
    module_name, interpreter_class = find_module()
    return Runtime(module_name.partition(".")[0], partial(TfliteBackend, interpreter_class))


def preload() -> None:
    """Import the first installed module, so that forks share it. Creates no `Interpreter`, which may start threads."""
    for module_name in RUNTIMES:
        # `find_module` tries it again and reports the error.
        with contextlib.suppress(Exception):
            importlib.import_module(module_name)
            return


def find_module() -> tuple[str, Any]:
    """Return the name and the `Interpreter` of the first module that runs a model. Raises RuntimeUnavailable."""
    problems = []
    for module_name in RUNTIMES:
        try:
            interpreter_class = importlib.import_module(module_name).Interpreter
            probe = TfliteBackend(interpreter_class, PROBE_MODEL, 1)
            probe.invoke(np.zeros(probe.input.shape, np.float32))
        except Exception as problem:  # noqa: BLE001 - a mismatched binary wheel can raise anything
            problems.append(f"{module_name}: {type(problem).__name__}: {problem}")
        else:
            return module_name, interpreter_class
    raise RuntimeUnavailable("no TFLite runtime works here; " + "; ".join(problems))


class TfliteBackend(Backend):
    """Runs one model in one interpreter.

    More `num_threads` than cores are very slow in tflite-runtime (178 ms instead of 40 ms on two cores, measured).
    Raises ModelRejected.
    """

    def __init__(self, interpreter_class: Any, model: bytes, num_threads: int) -> None:
        if model[FILE_IDENTIFIER_AT] != FILE_IDENTIFIER:
            raise ModelRejected("is not a TFLite file")
        try:
            self._interpreter = interpreter_class(model_content=model, num_threads=num_threads)
            self._interpreter.allocate_tensors()
        except (ValueError, RuntimeError, MemoryError) as problem:
            raise ModelRejected(f"does not load: {first_line(problem)}") from problem
        taken, given = (
            self._interpreter.get_input_details(),
            self._interpreter.get_output_details(),
        )
        taken_names, given_names = self._signature(taken, given)
        self.inputs = _described("input", taken, taken_names)
        self._taken = [detail["index"] for detail in taken]
        self._raw_outputs = _outputs(given, given_names)
        self.outputs = tuple(tensor for _, tensor in self._raw_outputs)
        self._is_detector = len(given) > 1 and _detection(given) is not None
        if self._is_detector:
            rows = self.outputs[0].shape[:2]
            self.outputs = (
                TensorInfo((*rows, detection_outputs.COLUMNS), "float32", name="output"),
            )
        self.plain = _is_plain(self.inputs, self.outputs)
        self._shapes = [tensor.shape for tensor in self.inputs]
        """The current shapes of the inputs."""
        self._resized = False
        first = self.inputs[0]
        self._steps = np.empty(first.shape, np.float32)
        self._held = np.empty(first.shape, first.dtype)
        self._has_run = self.plain

    def _signature(
        self, taken: list[dict[str, Any]], given: list[dict[str, Any]]
    ) -> tuple[list[str], list[str]]:
        """Return the names of inputs and outputs: those of the file's signature, or else those of the tensors."""
        indexes = [[detail["index"] for detail in details] for details in (taken, given)]
        for key in self._interpreter.get_signature_list():
            runner = self._interpreter.get_signature_runner(key)
            named = [
                {detail["index"]: name for name, detail in details.items()}
                for details in (runner.get_input_details(), runner.get_output_details())
            ]
            if all(set(each) <= names.keys() for each, names in zip(indexes, named, strict=True)):
                inputs, outputs = (
                    [names[index] for index in each]
                    for each, names in zip(indexes, named, strict=True)
                )
                return inputs, outputs
        return [detail["name"] for detail in taken], [detail["name"] for detail in given]

    def tensor_names(self) -> list[tuple[str, str]]:
        """See Backend.tensor_names. Besides its tensors, a file may name inputs and outputs in a signature."""
        tensors = (
            [tensor["name"] for tensor in self._interpreter.get_input_details()],
            [tensor["name"] for tensor in self._interpreter.get_output_details()],
        )
        signatures = self._interpreter.get_signature_list().values()
        named = [tensors, *((each["inputs"], each["outputs"]) for each in signatures)]
        return [
            (taken[0], given[0] if len(given) == 1 else "output") for taken, given in named if taken
        ]

    def invoke(self, features: InputArray) -> FloatArray:
        """Run one inference; see Backend.invoke."""
        if not self.plain:
            return super().invoke(features)
        if features.dtype != self._held.dtype:
            features = quantise(features, self.inputs[0], self._steps, self._held)
        try:
            if self._resized:
                self._resize([features.shape])
            # Copies are faster than tensor() views for small tensors, and an open view makes the
            # next inference fail.
            self._interpreter.set_tensor(self._taken[0], features)
            self._interpreter.invoke()
            outputs = self._results()
        except (ValueError, RuntimeError) as problem:
            raise InvokeFailed(first_line(problem)) from problem
        return outputs[0] if len(outputs) == 1 else detection_outputs.join(*outputs)

    def run(self, arrays: Sequence[Array]) -> list[Array]:
        """Run one inference; see Backend.run."""
        try:
            self._resize([array.shape for array in arrays])
            for index, array, tensor in zip(self._taken, arrays, self.inputs, strict=True):
                values = array
                if values.dtype != tensor.dtype:
                    held = np.empty(array.shape, tensor.dtype)
                    values = quantise(array, tensor, np.empty(array.shape, np.float32), held)
                self._interpreter.set_tensor(index, values)
            self._interpreter.invoke()
            outputs = self._results()
        except (ValueError, RuntimeError) as problem:
            raise InvokeFailed(first_line(problem)) from problem
        if self._is_detector:
            return [detection_outputs.join(*outputs)]
        if not self._has_run:
            self._has_run = True
            self.outputs = tuple(
                tensor._replace(shape=tuple(max(length, 1) for length in output.shape))
                for tensor, output in zip(self.outputs, outputs, strict=True)
            )
        return outputs

    def _results(self) -> list[Array]:
        """Return the outputs in the file. Raises ValueError, RuntimeError."""
        return [
            _dequantise(self._interpreter.get_tensor(index), tensor)
            for index, tensor in self._raw_outputs
        ]

    def _resize(self, shapes: list[tuple[int, ...]]) -> None:
        """Prepare the interpreter for inputs of these shapes. Raises ValueError, RuntimeError."""
        if shapes == self._shapes:
            return
        self._shapes = []  # unknown if it fails
        self._resized = True
        for index, shape in zip(self._taken, shapes, strict=True):
            self._interpreter.resize_tensor_input(index, shape)
        self._interpreter.allocate_tensors()
        self._shapes = shapes
        self._resized = shapes != [tensor.shape for tensor in self.inputs]


def _is_plain(inputs: Sequence[TensorInfo], outputs: Sequence[TensorInfo]) -> bool:
    """Return whether a model is plain; see Backend."""
    tensors = (*inputs, *outputs)
    return len(inputs) == len(outputs) == 1 and all(
        tensor.is_float and tensor.open in {(), (0,)} for tensor in tensors
    )


def _detection(details: list[dict[str, Any]]) -> detection_outputs.Outputs | None:
    """Identify the outputs of a detection model; None if these are others."""
    return detection_outputs.outputs_of([tuple(map(int, detail["shape"])) for detail in details])


def _outputs(details: list[dict[str, Any]], names: list[str]) -> list[tuple[int, TensorInfo]]:
    """Return index and description of each output, those of a detection model in its order. Raises ModelRejected."""
    order = _detection(details) or range(len(details))
    described = _described("output", details, names)
    return [(details[at]["index"], described[at]) for at in order]


def _described(
    kind: str, details: list[dict[str, Any]], names: list[str]
) -> tuple[TensorInfo, ...]:
    """Describe the inputs or outputs. Raises ModelRejected."""
    if not 0 < len(details) <= TENSORS_MAX:
        raise ModelRejected(f"has {len(details)} {kind}s; the limit is {TENSORS_MAX}")
    return tuple(map(partial(_described_one, kind), details, distinct_names(names, kind)))


def _described_one(kind: str, detail: dict[str, Any], name: str) -> TensorInfo:
    """Describe a tensor. Raises ModelRejected."""
    dtype = np.dtype(detail["dtype"])
    signature = detail.get("shape_signature", detail["shape"])
    free = tuple(at for at, length in enumerate(signature) if length < 0)
    shape = tuple(1 if at in free else int(length) for at, length in enumerate(detail["shape"]))
    if not all(length > 0 for length in shape):
        raise ModelRejected(f"{kind} {name} has the empty shape {shape}")
    if dtype.kind not in "biuf":
        raise ModelRejected(
            f"{kind} {name} is {dtype.name}, which is not supported; export the model with numbers"
        )
    scale, zero_point = detail["quantization"]
    if dtype.name not in {"int8", "uint8"} or scale == 0:
        # Quantisation per channel, which no runtime uses for inputs and outputs.
        if len(detail["quantization_parameters"]["scales"]) > 1:
            raise ModelRejected(f"{kind} {name} is {dtype.name} without a scale for the tensor")
        return TensorInfo(shape, dtype.name, name=name, open=free)
    if not (math.isfinite(scale) and scale > 0):
        raise ModelRejected(f"{kind} {name} is {dtype.name} with the scale {scale}")
    return TensorInfo(shape, dtype.name, float(scale), int(zero_point), name, free)


def _dequantise(raw: Any, tensor: TensorInfo) -> Array:
    """Convert a quantised tensor's values to float32."""
    if tensor.scale == 0:
        return np.asarray(raw)
    steps = raw.astype(np.float32) - np.float32(tensor.zero_point)
    return np.asarray(steps * np.float32(tensor.scale), np.float32)
