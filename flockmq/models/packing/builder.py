"""Builds a model version from its files: reads their inputs and outputs, and runs the sample.

The kind of each file is detected from its bytes; shapes and quantisation are read with the installed runtime. The
TFLite variant, or else the ONNX one, gives the sample's expected output for all variants. Another variant is tried if
its runtime works here. An Edge TPU variant is described but not tried.

The files must be the operator's own, because they are loaded into this process: with an old runtime, a damaged one can
crash it.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

import msgspec
import numpy as np

from flockmq.models.packing.case_file import check_case_names, run_cases
from flockmq.models.packing.onnx_weights import embed_weights
from flockmq.models.packing.open_lengths import has_open_length
from flockmq.models.packing.random_outputs import (
    find_random_spans,
    may_draw_at_random,
)
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.core.interfaces.backend import (
    InferenceError,
    ModelRejected,
    RuntimeUnavailable,
    StateKind,
    flatten_outputs,
    split_flattened,
    with_categories,
)
from flockmq_agent.engine.model_kinds import SOURCE_KINDS, Kind, kind_of
from flockmq_agent.engine.model_options import AS_DECLARED, ModelOptions
from flockmq_agent.engine.runtimes.registry import find_runtime
from flockmq_agent.engine.runtimes.tflite import FLEX_REMEDY
from flockmq_agent.engine.tensors.bound_inputs import FeedbackMismatchError, bind
from flockmq_agent.models.file_digests import digests_of, read_model
from flockmq_agent.models.manifest import (
    EXPECTED_MAX,
    LABELS_MAX,
    TENSOR_NAME_MAX,
    TENSOR_NAMES_MAX,
    Draft,
    RolloutPolicy,
    Sample,
    Tensor,
    TensorForm,
    Tensors,
    Variant,
)
from flockmq_agent.models.rollout.trial import sample_features, shape_mismatch

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from pathlib import Path

    from flockmq_agent.core.interfaces.backend import Backend, FloatArray, TensorInfo
    from flockmq_agent.models.cases import Case

STEPS_TOLERATED: Final = 3
"""Quantisation steps by which runtimes differ in an 8-bit output: measured, tflite-runtime 2.14 against LiteRT 2.3."""
SPAN_TOLERATED: Final = 0.02
"""Tolerance of a float output, as a fraction of the range of the expected values. It is an estimate, not measured.
"""
EDGETPU_UNTRIED: Final = (
    "not tried here, because it was compiled for an Edge TPU. A device compares it with the CPU's file before it "
    "uses it, and `flockmq model status` shows the result, so publish with --canary-share first"
)
IMAGE_DIMENSIONS: Final = 4
"""The rank of an image tensor: batch, channels, height and width."""
LENGTH_REMEDY: Final = "add --length with the number of values or samples in one input"

_DTYPES: Final[dict[str, Literal["float32", "int8", "uint8"]]] = {
    "float32": "float32",
    "int8": "int8",
    "uint8": "uint8",
}


class VersionDescription(NamedTuple):
    """An operator's description of a version."""

    name: str
    version: str
    task: str
    rollout: RolloutPolicy
    low: float
    high: float
    seed: int
    tolerance: float | None
    """The sample's tolerance; None uses the usual difference between runtimes."""
    cases: tuple[Case, ...] = ()
    options: ModelOptions = AS_DECLARED


def read_models(files: Sequence[Path]) -> list[tuple[str, bytes]]:
    """Return the name and the bytes of each model, with external ONNX weights included.

    Raises:
        ModelUnusable: A file of weights that a model refers to cannot be used.
        ModelMissing: A file cannot be read.
    """
    models: list[tuple[Path, bytes]] = []
    weights: set[Path] = set()
    for path in files:
        data = read_model(path)
        if kind_of(data) is Kind.ONNX:
            data, weight_files = embed_weights(path, data)
            weights |= weight_files
        models.append((path, data))
    return [(path.name, data) for path, data in models if path not in weights]


def load(
    data: bytes, what: str, kind: Kind = Kind.TFLITE, options: ModelOptions = AS_DECLARED
) -> Backend:
    """Load a model into this process.

    Raises:
        ModelUnusable: There is no runtime, or the runtime cannot load the file.
    """
    try:
        backend = find_runtime(kind).load(data, 1)
    except InferenceError as error:
        if error.reason.endswith(FLEX_REMEDY):
            raise ModelUnusable(f"{what} {error.reason}") from None
        as_onnx = " is not a TFLite file; as an ONNX file" if not kind.traits.magic else ""
        remedy = "`flockmq doctor` shows which runtime is installed"
        if "protobuf parsing failed" in error.reason:  # such as a pickle
            remedy = "export the model to ONNX or TFLite, as docs/guide/models.md shows"
        elif "tensor(double)" in error.reason:  # from pandas; skl2onnx does not convert it
            remedy = 'convert the numbers to float32 before the export, as in table.astype({"celsius": "float32"})'
        elif "failed to prepare" in error.reason and has_open_length(data, kind):
            remedy = f"it has an input of variable length, so {LENGTH_REMEDY}"
        raise ModelUnusable(f"{what}{as_onnx}: {error.reason}; {remedy}") from None
    try:
        backend = bind(
            backend,
            *options.bindings,
            options.softmax_output,
            options.integers,
            options.clipped_outputs,
        )
    except ModelRejected as error:
        raise ModelUnusable(f"{what} {error.reason}; correct --state or --constant") from None
    _show_sizes(backend, what)
    return backend


def _show_sizes(backend: Backend, what: str) -> None:
    """Run a model once, so that the sizes of its outputs are known.

    Raises:
        ModelUnusable: The model does not run.
    """
    try:
        backend.invoke(with_categories(np.zeros(backend.input.shape, np.float32), backend.inputs))
    except FeedbackMismatchError as error:
        raise ModelUnusable(f"{what}: {error.reason}; correct --state") from None
    except InferenceError as error:
        reasons = [reason for tensor in backend.inputs if (reason := _what_is_open(tensor))]
        if reasons:
            raise ModelUnusable(f"{what} {'. It '.join(reasons)} ({error.reason})") from None
        # The sample of a single-tensor model may still run, or will show the reason.
        if not backend.plain:
            raise ModelUnusable(f"{what} does not run on zeros: {error.reason}") from None


def _what_is_open(tensor: TensorInfo) -> str:
    """Suggest the pack option that an input may need before the model can run; empty if there is none."""
    if len(tensor.shape) == IMAGE_DIMENSIONS and len(set(tensor.open) - {0}) > 1:
        return (
            f"does not specify how large the images of {tensor.name} are; add --size 224 224, the width and height of "
            "its training"
        )
    if tensor.open and tensor.shape[0] > 1:  # recurrent layers come before the batch
        return f"may keep its state in {tensor.name}; add --state OUTPUT={tensor.name}"
    if tensor.open not in {(), (0,)} or (tensor.open and len(tensor.shape) == 1):
        return f"does not specify how many values a row of {tensor.name} has; {LENGTH_REMEDY}"
    if tensor.shape in {(), (1,)} and not tensor.is_text:
        return f"may need a certain value in {tensor.name}, such as a sample rate; add --constant {tensor.name}=VALUE"
    return ""


def pack(
    described: VersionDescription, contents: Iterable[tuple[str, bytes]]
) -> tuple[Draft, dict[Kind, bytes]]:
    """Return the draft of a version, and the bytes of its variants.

    Args:
        described: The operator's description.
        contents: Name and bytes of each file.

    Raises:
        ModelUnusable: A file cannot be used, two are of the same kind, or none runs on the CPU.
    """
    files: dict[Kind, tuple[str, bytes]] = {}
    for name, data in contents:
        kind = kind_of(data)
        if kind in files:
            raise ModelUnusable(
                f"{name} and {files[kind][0]} are both {kind}; a version has one file of each kind"
            )
        files[kind] = (name, data)
    reference = next((kind for kind in SOURCE_KINDS if kind in files), None)
    if reference is None:
        raise ModelUnusable(
            "none of these files runs on the CPU; add a TFLite or ONNX file, which devices use as a fallback and "
            "to try the sample"
        )
    name, data = files[reference]
    options = described.options
    if any(options.bindings) and len(files) > 1:
        raise ModelUnusable(
            "--state, --constant and --length refer to the tensors of one file; pack only that"
        )
    backend = load(data, name, reference, options)
    if options.state is StateKind.KEPT and backend.state is StateKind.NONE:
        raise ModelUnusable(
            f"{name} has no internal state for --state keep to preserve; to feed an output back, write --state "
            "OUTPUT=INPUT"
        )
    check_case_names(described.cases, backend)
    try:
        draft = Draft(
            name=described.name,
            version=described.version,
            task=described.task,
            inputs=(tensor_of("input", backend.input),) if backend.plain else (),
            outputs=(tensor_of("output", backend.output),) if backend.plain else (),
            variants=tuple(
                Variant(kind=kind, content=digests_of(data)) for kind, (_, data) in files.items()
            ),
            sample=make_sample(
                described, backend, may_be_random=may_draw_at_random(data, reference)
            ),
            rollout=described.rollout,
            tensor_names=_tensor_names(backend) if backend.plain else (),
            tensors=None if backend.plain else tensors_of(backend),
            cases=described.cases,
            declared=options,
        ).with_options(
            state=options.state_of(backend.state),
            has_wide_integers=any(
                tensor.is_wide_quantised for tensor in (*backend.inputs, *backend.outputs)
            ),
        )
    except ValueError as error:
        raise ModelUnusable(f"{name}: {error}") from None
    return draft, {kind: data for kind, (_, data) in files.items()}


def _tensor_names(backend: Backend) -> tuple[tuple[str, str], ...]:
    """Return the (input, output) name pairs, except those that a manifest cannot hold.

    The names that the configuration uses come first, then the file's other names.
    """
    names = dict.fromkeys([(backend.input.name, backend.output.name), *backend.tensor_names()])
    return tuple(pair for pair in names if all(0 < len(name) <= TENSOR_NAME_MAX for name in pair))[
        :TENSOR_NAMES_MAX
    ]


def check_sample(
    draft: Draft, kind: Kind, data: bytes, what: str, *, is_packed_here: bool = True
) -> str:
    """Run the sample and the cases on a variant if this machine can, and return a human-readable result.

    As in a device's trial, a CPU need not reproduce the output of a version that another machine may have packed.

    Raises:
        ModelUnusable: The variant does not load or run, its output is wrong or not finite, or a case fails.
    """
    if kind.traits.has_own_worker:
        return EDGETPU_UNTRIED
    if kind.traits.package:
        try:
            find_runtime(kind)
        except RuntimeUnavailable as error:
            return f"not tried here: {error.reason}"
    backend = load(data, what, kind, draft.options)
    deviation, tolerance = difference(draft, backend), draft.sample.tolerance
    if not math.isfinite(deviation):
        raise ModelUnusable(f"{what}: the sample's output is not finite")
    if deviation <= tolerance:
        verdict = f"; {tolerance:.3g} is allowed"
    elif not is_packed_here and not kind.traits.accelerator:
        verdict = ", as it may be on another processor than the one that packed it"
    else:
        raise ModelUnusable(
            f"{what}: the sample's output is off by {deviation:.3g}, but only {tolerance:.3g} is allowed; pack the "
            f"version again for this runtime or, if the weights are the same, with --tolerance {1.2 * deviation:.2g}"
        )
    run_cases(draft.cases, backend, what)
    cases_note = f"; test cases passed: {len(draft.cases)}" if draft.cases else ""
    return f"the sample's output is off by {deviation:.3g}{verdict}{cases_note}"


def difference(draft: Draft, backend: Backend) -> float:
    """Return the largest difference between the sample's output and the expected one.

    Raises:
        ModelUnusable: The model does not run, or its shapes differ from the draft.
    """
    wrong = shape_mismatch(draft, backend)
    if wrong:
        raise ModelUnusable(wrong)
    outputs = _run(backend, draft.sample)[:: draft.sample.stride]
    deviation = np.abs(outputs - np.array(draft.sample.expected, np.float32))
    return float(np.max(deviation[draft.sample.checked_positions()], initial=0.0))


def tensors_of(backend: Backend) -> Tensors:
    """Describe all inputs and outputs of a model for the manifest's `tensors` field."""
    inputs, outputs = (
        tuple(
            TensorForm(
                name=tensor.name,
                shape=tensor.shape,
                dtype="float32" if tensor.is_float else tensor.dtype,
                open=tensor.open,
                labels=tensor.labels if _can_be_listed(tensor.labels) else msgspec.UNSET,
            )
            for tensor in tensors
        )
        for tensors in (backend.inputs, backend.outputs)
    )
    return Tensors(inputs=inputs, outputs=outputs)


def _can_be_listed(labels: Sequence[str]) -> bool:
    """Return whether there are labels, and a manifest has room for them."""
    return 0 < len(labels) <= LABELS_MAX and max(map(len, labels)) <= TENSOR_NAME_MAX


def tensor_of(name: str, info: TensorInfo) -> Tensor:
    """Describe an input or output for a manifest.

    Raises:
        ModelUnusable: Devices do not support its type.
    """
    dtype = _DTYPES.get(info.dtype)
    if dtype is None:
        raise ModelUnusable(f"its {name} is {info.dtype}; use one of {', '.join(_DTYPES)}")
    return Tensor(
        name=name, shape=info.shape, dtype=dtype, scale=info.scale, zero_point=info.zero_point
    )


def make_sample(
    described: VersionDescription,
    backend: Backend,
    expected_max: int = EXPECTED_MAX,
    data: bytes = b"",
    *,
    may_be_random: bool = True,
) -> Sample:
    """Run a loaded model on a seeded input, and return that test case with the outputs to expect.

    Args:
        described: The range of its input, its seed and its tolerance.
        backend: The model.
        expected_max: Maximum number of output values.
        data: The input's bytes; empty: drawn from the seed.
        may_be_random: Whether to search for random outputs, which takes up to half a second.

    Raises:
        ModelUnusable: The model does not run, or its output is not finite.
    """
    values = math.prod(backend.output.shape)
    sample = Sample(
        low=described.low,
        high=described.high,
        seed=described.seed,
        data=data,
        expected=(0.0,),
        tolerance=0.0,
        # The stride is odd, because a stride such as eight would compare only some channels.
        stride=-(-values // expected_max) | 1,
    )
    output = _run(backend, sample)
    expected = output[:: sample.stride]
    if not np.all(np.isfinite(expected)):
        raise ModelUnusable(
            "the sample's output is not finite; set --low and --high to the model's input range"
        )
    random_spans = (
        find_random_spans(lambda: _run(backend, sample), output, backend.outputs)
        if may_be_random
        else ()
    )
    sample = msgspec.structs.replace(
        sample, expected=_shortest(expected), random_spans=random_spans or msgspec.UNSET
    )
    tolerance = described.tolerance
    if tolerance is None:
        step, checked = backend.output.scale, expected[sample.checked_positions()]
        span = float(np.max(checked) - np.min(checked)) if len(checked) else 0.0
        tolerance = STEPS_TOLERATED * step if step else max(1e-4, SPAN_TOLERATED * span)
    return msgspec.structs.replace(sample, tolerance=tolerance)


def rerun_sample(sample: Sample, backend: Backend) -> Sample:
    """Return a sample that expects what this model gives. Raises ModelUnusable."""
    expected = _run(backend, sample)[:: sample.stride]
    return msgspec.structs.replace(sample, expected=_shortest(expected))


def _shortest(values: FloatArray) -> tuple[float, ...]:
    """Return the numbers with the shortest text that gives the same float32."""
    return tuple(float(str(value)) for value in values)


def _run(backend: Backend, sample: Sample) -> FloatArray:
    """Return the concatenated output for a sample."""
    features = with_categories(sample_features(sample, backend.input.shape), backend.inputs)
    try:
        if backend.state is StateKind.NONE:
            return np.asarray(backend.invoke(features), np.float32).ravel()
        backend.invoke(with_categories(np.zeros_like(features), backend.inputs))
        outputs = backend.step(split_flattened(features, backend.inputs))
        return flatten_outputs(outputs, backend.outputs).ravel()
    except InferenceError as error:
        raise ModelUnusable(f"the sample does not run: {error.reason}") from None
