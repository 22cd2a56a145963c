"""The ONNX backend: ONNX Runtime on the CPU, or on a GPU if the installed build supports one.

Each model has one session. For a single-tensor model, which includes quantised (QDQ) networks, the input and output are
bound to fixed arrays once, so the runtime allocates nothing during an inference (83 us instead of 105 us for a network
of 600 kB, measured). They are bound after the first inference, and only if the result has the shape that the file
declares: CatBoost declares (N) for (N, 1), and PyTorch declares the batch size of its example input. Other models may
have inputs and outputs of any numeric type, or text. Classifiers exported by scikit-learn return their probabilities as
a list of maps from class to number; the list becomes an array with the classes as `labels`.

Errors while loading become ModelRejected, and errors while running InvokeFailed; the runtime's own exceptions share no
base class except Exception. Corrupt files often run without an error (30 of 30 with one bit flipped, measured), so the
bytes must be verified first.

The official builds of ONNX Runtime send telemetry to their vendor as soon as they are imported. flockmq turns the
telemetry off, so only `find_runtime` may import the runtime.
"""

from __future__ import annotations

import importlib
import math
import os
import re
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from flockmq_agent.contract.limits import REASON_CHARACTERS_MAX
from flockmq_agent.contract.text.printable import one_line
from flockmq_agent.core.interfaces.backend import (
    NAME_CHARACTERS_MAX,
    Backend,
    InvokeFailed,
    ModelRejected,
    Runtime,
    RuntimeUnavailable,
    TensorInfo,
    UnknownCategoryError,
    distinct_names,
    first_line,
)
from flockmq_agent.engine.limits import TENSORS_MAX

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import Array, FloatArray, InputArray
    from flockmq_agent.engine.runtimes.onnx_categories import ColumnCategories

GPU: Final = "on a GPU"
"""Suffix of the runtime's name if it uses a GPU."""
GPU_PROVIDERS: Final = (
    "TensorrtExecutionProvider",
    "CUDAExecutionProvider",
    "MIGraphXExecutionProvider",
    "ROCMExecutionProvider",
)
"""GPU execution providers, in order of preference. The default build of ONNX Runtime has none of them."""
FLOAT: Final = "tensor(float)"
NUMBERS: Final = {
    FLOAT: "float32",
    "tensor(double)": "float64",
    "tensor(float16)": "float16",
    "tensor(bool)": "bool",
    **{
        f"tensor({kind}{bits})": f"{kind}{bits}"
        for kind in ("int", "uint")
        for bits in (8, 16, 32, 64)
    },
}
"""Maps ONNX numeric types to numpy types."""
ARRAYS: Final = {**NUMBERS, "tensor(string)": "str"}
OTHER_OUTPUTS: Final = {
    "seq(map(int64,tensor(float)))": "float32",
    "seq(map(string,tensor(float)))": "float32",
}
ENCODERS: Final = (b"OneHotEncoder", b"LabelEncoder", b"CategoryMapper")
"""Operators that encode categories."""
EXACT_MAX: Final = 2**24
"""Limit up to which float32 represents all integers exactly."""
UNKNOWN: Final = "Unknown Category"
"""Text in the error that an encoder raises for an unknown category."""
FATAL_ONLY: Final = 4
"""The runtime's log level. At lower levels it also writes each error that it raises to standard error."""
_STATUS: Final = re.compile(r"^\[ONNXRuntimeError\] : \d+ : \w+ : ")
_SOURCE_LINE: Final = re.compile(r"^/\S+:\d+ ")


def find_runtime() -> Runtime:
    """Import ONNX Runtime with its telemetry off. Raises RuntimeUnavailable."""
    os.environ["ORT_DISABLE_TELEMETRY"] = "1"
    try:
        runtime = importlib.import_module("onnxruntime")
        runtime.SessionOptions()
    except Exception as problem:  # noqa: BLE001 - a mismatched binary wheel can raise anything
        raise RuntimeUnavailable(
            f"ONNX Runtime does not work here; onnxruntime: {type(problem).__name__}: {first_line(problem)}"
        ) from None

    gpu = _gpu_providers(runtime.get_available_providers())

    def load(model: bytes, num_threads: int) -> OnnxBackend:
        return OnnxBackend(runtime, model, num_threads, gpu)

    return Runtime(f"onnxruntime {GPU}" if gpu else "onnxruntime", load)


def _gpu_providers(installed: Sequence[str]) -> list[str]:
    """Return the installed GPU providers, or none if the kernel lists no compute GPU."""
    has_gpu = any(Path("/dev").glob("nvidia[0-9]*")) or Path("/dev/kfd").exists()
    return [provider for provider in GPU_PROVIDERS if has_gpu and provider in installed]


class OnnxBackend(Backend):
    """Runs one model in one session. Raises ModelRejected."""

    def __init__(
        self, runtime: Any, model: bytes, num_threads: int, gpu: Sequence[str] = ()
    ) -> None:
        options = runtime.SessionOptions()
        options.intra_op_num_threads, options.inter_op_num_threads = num_threads, 1
        options.log_severity_level = FATAL_ONLY
        # Spinning threads would take CPU time from the broker.
        options.add_session_config_entry("session.intra_op.allow_spinning", "0")
        try:
            self._session = runtime.InferenceSession(
                model, options, providers=[*gpu, "CPUExecutionProvider"]
            )
        except Exception as problem:
            raise ModelRejected(f"does not load: {_reason(problem)}") from problem
        raw_inputs, raw_outputs = self._session.get_inputs(), self._session.get_outputs()
        self._input_names, self._output_names = (
            [tensor.name for tensor in tensors] for tensors in (raw_inputs, raw_outputs)
        )
        self.inputs, self.outputs = (
            _describe_tensors("input", raw_inputs),
            _describe_tensors("output", raw_outputs),
        )
        self.plain = _is_single_tensor(raw_inputs, raw_outputs)
        self._has_run = False
        self._binding: Any = None
        self._categories = self._known_categories(model)

    def _known_categories(self, model: bytes) -> dict[int, list[ColumnCategories]]:
        """Return the categories of each categorical input by input index, and record samples in `inputs`."""
        takes_text = any(tensor.is_text for tensor in self.inputs)
        if not takes_text and not any(name in model for name in ENCODERS):
            return {}
        from flockmq_agent.engine.runtimes.onnx_categories import (  # noqa: PLC0415 - few models need it
            VALUES_MAX,
            known_categories,
        )

        rows: dict[str, int] = {}
        for name, tensor in zip(self._input_names, self.inputs, strict=True):
            values = math.prod(tensor.shape)
            if values <= VALUES_MAX:
                rows[name] = math.prod(tensor.shape[1:] or tensor.shape)
            elif tensor.is_text:
                raise ModelRejected(
                    f"input {tensor.name} has {values} texts; the limit is {VALUES_MAX}"
                )
        inputs, by_input = list(self.inputs), {}
        for name, columns in known_categories(model, rows).items():
            at = self._input_names.index(name)
            if inputs[at].is_text or any(column.only for column in columns):
                by_input[at] = columns
                samples = tuple(_sample(column, is_text=inputs[at].is_text) for column in columns)
                inputs[at] = inputs[at]._replace(known=samples)
        self.inputs = tuple(inputs)
        return by_input

    def _check_categories(self, arrays: Sequence[Array]) -> None:
        """Raise UnknownCategoryError for a category that the model does not know."""
        from flockmq_agent.engine.runtimes.onnx_categories import unknown_category  # noqa: PLC0415 - few models need it

        for at, columns in self._categories.items():
            problem = unknown_category(self.inputs[at].name, arrays[at], columns)
            if problem:
                raise UnknownCategoryError(problem)

    def _failure(self, problem: Exception) -> InvokeFailed:
        """Convert the runtime's exception from a failed inference to InvokeFailed."""
        reason = _reason(problem)
        if UNKNOWN not in reason:
            return InvokeFailed(reason)
        # The value reached its encoder through operators that onnx_categories.py does not trace.
        names = " or ".join(
            f"inputs.{tensor.name}"
            for at, tensor in enumerate(self.inputs)
            if at in self._categories or not self._categories
        )
        return UnknownCategoryError(
            f"the model does not know a category in {names}; correct it, or train the model with it"
        )

    def _bind(self) -> None:
        """Bind input and output to fixed arrays."""
        self._features = np.zeros(self.input.shape, np.float32)
        self._result = np.zeros(self.output.shape, np.float32)
        self._binding = self._session.io_binding()
        for bind, name, array in (
            (self._binding.bind_input, self._input_names[0], self._features),
            (self._binding.bind_output, self._output_names[0], self._result),
        ):
            bind(name, "cpu", 0, np.float32, array.shape, array.ctypes.data)

    def tensor_names(self) -> list[tuple[str, str]]:
        """Return the names of the first input and the first output in the ONNX file, as a list of one pair."""
        return [(self._input_names[0], self._output_names[0])]

    def invoke(self, features: InputArray) -> FloatArray:
        """Run one inference on the flattened input, and return the flattened output."""
        if not self.plain:
            return super().invoke(features)
        if self._binding is None:
            is_first, stated = not self._has_run, self.output.shape
            (result,) = self.run([np.asarray(features, np.float32)])
            if is_first and result.shape == stated:
                self._bind()
            return result
        if self._categories:
            self._check_categories([features])
        self._features[...] = features
        try:
            self._session.run_with_iobinding(self._binding)
        except Exception as problem:
            raise self._failure(problem) from problem
        return self._result.copy()

    def run(self, arrays: Sequence[Array]) -> list[Array]:
        """Run one inference on an array for each input. Raises UnknownCategoryError for an unknown category."""
        if self._categories:
            self._check_categories(arrays)
        try:
            results = self._session.run(
                self._output_names, dict(zip(self._input_names, arrays, strict=True))
            )
        except Exception as problem:
            raise self._failure(problem) from problem
        if not self._has_run:
            self._has_run = True
            self.outputs = tuple(map(_observed_output, self.outputs, results))
        return list(map(_array, results))


def _reason(problem: Exception) -> str:
    """Return an error without its status code and the C++ function that raised it."""
    text = _STATUS.sub("", one_line(problem))
    if _SOURCE_LINE.match(text):
        text = _after_parameters(text)
    return text[:REASON_CHARACTERS_MAX] or type(problem).__name__


def _after_parameters(text: str) -> str:
    """Return the text after a C++ parameter list, or the whole text if the parentheses do not close."""
    depth = 0
    for at, character in enumerate(text):
        if character == "(":
            depth += 1
        elif character == ")":
            depth -= 1
            if depth == 0:
                return text[at + 1 :].strip()
    return text


def _describe_tensors(kind: str, tensors: Sequence[Any]) -> tuple[TensorInfo, ...]:
    """Describe the inputs or outputs. Raises ModelRejected."""
    if not 0 < len(tensors) <= TENSORS_MAX:
        raise ModelRejected(f"has {len(tensors)} {kind}s; the limit is {TENSORS_MAX}")
    names = distinct_names([tensor.name for tensor in tensors], kind)
    return tuple(map(partial(_describe_tensor, kind), tensors, names))


def _describe_tensor(kind: str, tensor: Any, name: str) -> TensorInfo:
    """Describe an input or output. Raises ModelRejected."""
    dtypes = ARRAYS if kind == "input" else ARRAYS | OTHER_OUTPUTS
    dtype = dtypes.get(tensor.type)
    if dtype is None:
        raise ModelRejected(
            f"{kind} {name} is {tensor.type}, which is not supported; export the model with numbers or text"
        )
    lengths = tensor.shape if tensor.type in ARRAYS else [None, None]
    shape = tuple(length if isinstance(length, int) else 1 for length in lengths)
    if not all(length > 0 for length in shape):
        raise ModelRejected(f"{kind} {name} has the empty shape {shape}")
    free = tuple(at for at, length in enumerate(lengths) if not isinstance(length, int))
    return TensorInfo(shape, dtype, name=name, open=free)


def _sample(column: ColumnCategories, *, is_text: bool) -> str | float | None:
    """Return a valid category for sample inputs; None if any number is valid."""
    if is_text:
        texts = (category for category in column.categories if isinstance(category, str))
        return next((text for text in texts if len(text) <= NAME_CHARACTERS_MAX), "")
    numbers = (category for category in column.only if not isinstance(category, str))
    return min((number for number in numbers if abs(number) <= EXACT_MAX), default=None)


def _is_single_tensor(inputs: Sequence[Any], outputs: Sequence[Any]) -> bool:
    """Return whether a model has one float32 input and one float32 output, with only the batch size dynamic."""
    if len(inputs) != 1 or len(outputs) != 1 or {inputs[0].type, outputs[0].type} != {FLOAT}:
        return False
    free_in, free_out = (
        [at for at, length in enumerate(tensor.shape) if not isinstance(length, int)]
        for tensor in (inputs[0], outputs[0])
    )
    # The runtime reports an unknown rank as an empty shape.
    return bool(outputs[0].shape) and free_in in ([], [0]) and free_out in ([], free_in)


def _observed_output(tensor: TensorInfo, result: Any) -> TensorInfo:
    """Update an output's shape and labels from the result of the first inference."""
    shape = tuple(max(length, 1) for length in _array(result).shape)
    labels: tuple[str, ...] = ()
    if isinstance(result, list) and result:
        labels = tuple(map(str, result[0]))
    return tensor._replace(shape=shape, labels=labels)


def _array(result: Any) -> Array:
    """Convert a result to an array. A list of maps becomes one row per map."""
    if isinstance(result, list):
        labels = list(result[0]) if result else []
        return np.array([[row[label] for label in labels] for row in result], np.float32)
    return result.astype(str) if result.dtype == object else result  # type: ignore[no-any-return]  # the runtime has no types
