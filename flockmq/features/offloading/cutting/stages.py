"""Cuts a model version into stages, and gives each a test input with its expected output (a sample).

The cuts are chosen in the TFLite file, or in the ONNX file if there is none. If there are both, the ONNX file is cut at
the tensors with the same values. Files compiled for an Edge TPU cannot be cut, but a stage's TFLite file can be
compiled, and the result added to its stage.

One input passes through all stages. The last stage takes the model's other inputs, and gives all of its outputs.

The stages are run in sequence and compared with the whole model, so a file that was cut wrongly is never published. The
sample of a stage is random noise within the range of values that the preceding stage produced. If such noise gives a
nearly constant output, the sample uses a real output of the preceding stage instead.
"""

from __future__ import annotations

import math
from itertools import pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec
import numpy as np

from flockmq.features.offloading.cutting.onnx_file import OnnxFile
from flockmq.features.offloading.cutting.tensor_matching import cut_at_same_values
from flockmq.features.offloading.cutting.tflite_file import TfliteFile
from flockmq.models.packing.builder import (
    difference,
    load,
    make_sample,
    tensor_of,
    tensors_of,
)
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.core.interfaces.backend import (
    InferenceError,
    StateKind,
    TensorInfo,
    split_flattened,
    with_categories,
)
from flockmq_agent.engine.model_kinds import SOURCE_KINDS, Kind, kind_of
from flockmq_agent.engine.model_options import AS_DECLARED, ModelOptions
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.manifest import (
    STAGES_MAX,
    TENSOR_NAME_MAX,
    Draft,
    Sample,
    Stage,
    StageRequirements,
    Tensor,
    Variant,
    manifest_of_stage,
)
from flockmq_agent.models.rollout.trial import sample_features
from flockmq_broker.api.topics import is_id

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from flockmq.features.offloading.cutting.model_file import CuttableFile
    from flockmq.models.packing.builder import VersionDescription
    from flockmq_agent.core.interfaces.backend import Backend, FloatArray

EXPECTED_MAX: Final = 128
"""Maximum number of output values in a stage's sample: at most 2 KB in the manifest."""
DATA_BYTES_MAX: Final = 4 * 1024
"""Maximum size of a stage's sample that is stored rather than generated from a seed. Eight of these take a sixth of a
manifest."""
INPUTS: Final = 8
"""Number of test inputs for which the stages must reproduce the whole model's result. They also determine the value
ranges of the samples."""
SLACK: Final = 1.2
"""If a stage's files differ by more than the usual tolerance, the tolerance becomes this many times their difference.
The value is an estimate, not measured."""


class StagePlan(NamedTuple):
    """An operator's description of a stage."""

    name: str
    needs: StageRequirements = StageRequirements()


class StagedVersion(NamedTuple):
    """A version that has been cut into stages."""

    draft: Draft
    contents: dict[str, bytes]
    """The bytes of the stages' files, by digest."""
    difference: float
    """Largest difference between the output of the stages and that of the whole model."""


class _PipelineRun(NamedTuple):
    """The result of running the stages in sequence on the test inputs."""

    ranges: list[tuple[float, float]]
    """Lowest and highest value of each stage's input."""
    inputs: list[FloatArray]
    """Input of each stage, for the first input of the model."""
    difference: float


def open_file(data: bytes, what: str, tensors: Sequence[str] = ()) -> CuttableFile:
    """Open a model file for cutting at `tensors`, with the input that feeds them as source. Raises ModelUnusable."""
    names = {name.partition(";")[0] for name in tensors}
    return max(
        open_sources(data, what),
        key=lambda file: sum(file.activations[key].name in names for key in file.possible()),
    )


def open_sources(data: bytes, what: str) -> list[CuttableFile]:
    """Open a model file once for each of its inputs, with that input as the source.

    Raises:
        ModelUnusable: It does not load, or cannot be cut.
    """
    kind = kind_of(data)
    if kind.traits.source:
        raise ModelUnusable(
            f"{what} was compiled for the {kind.traits.accelerator}, so it cannot be cut; use the "
            f"{kind.traits.source} file that it was made from"
        )
    backend = load(data, what, kind)  # a damaged file gets the runtime's message
    for tensor in (*backend.inputs, *backend.outputs):
        if tensor.is_text or tensor.open not in {(), (0,)}:
            raise ModelUnusable(
                f"{what} cannot be cut, because stages pass on numbers in fixed shapes, and {tensor.name} is "
                + ("text" if tensor.is_text else tensor.shape_text)
            )
    opened = OnnxFile if kind is Kind.ONNX else TfliteFile
    return [opened(data, what, source) for source in range(len(backend.inputs))]


def cut(
    draft: Draft,
    described: VersionDescription,
    files: Mapping[Kind, tuple[str, bytes]],
    tensors: Sequence[str],
    plans: Sequence[StagePlan] = (),
    compiled: Sequence[tuple[str, bytes]] = (),
) -> StagedVersion:
    """Add stages to a version.

    Args:
        draft: The version.
        described: The operator's description of the version.
        files: Name and bytes of each of the version's files.
        tensors: Names of the tensors to cut at.
        plans: The stages, in execution order; if empty, they are named `stage-1` and so on.
        compiled: Name and bytes of each stage's Edge TPU file.

    Raises:
        ModelUnusable: The model cannot be cut this way.
    """
    plans = plans or [StagePlan(f"stage-{number}") for number in range(1, len(tensors) + 2)]
    _check_plans(plans, len(tensors))
    kind, *others = (source_kind for source_kind in SOURCE_KINDS if source_kind in files)
    what, data = files[kind]
    if draft.options.state is StateKind.KEPT or any(draft.options.bindings):
        raise ModelUnusable(
            f"{what} has state, a --constant or an input of variable length, so it cannot be cut"
        )
    if draft.options.has_wide_integers:
        raise ModelUnusable(f"{what} is quantised with more than 8 bits, so it cannot be cut")
    if others and not draft.is_single_tensor:
        raise ModelUnusable(
            "a model with several inputs or outputs can be cut in only one file format; pack one file"
        )
    file = open_file(data, what, tensors)
    keys = file.find(tensors)
    ends = [(file.source,), *((key,) for key in keys), file.results]
    pieces = [file.extract(taken[0], outputs) for taken, outputs in pairwise(ends)]
    whole = load(data, what, kind, draft.options)
    loaded = [load(piece, "a stage", kind) for piece in pieces[:-1]]
    loaded.append(
        load(pieces[-1], "a stage", kind, draft.options)
    )  # it has the softmax and the ranges
    inputs = [_features(described, whole, number) for number in range(INPUTS)]
    run = _run(whole, loaded, inputs, (described.low, described.high))
    if not run.difference <= draft.sample.tolerance:
        raise ModelUnusable(
            f"the stages of {what} differ from the whole model by {run.difference:.3g}; cut it elsewhere"
        )
    names = ["input", *(file.activations[key].name[:TENSOR_NAME_MAX] for key in keys), "output"]
    stages = [
        Stage(
            name=plan.name,
            input=tensor_of(taken, backend.inputs[0]),
            output=tensor_of(
                output_name,
                backend.output
                if backend.output.is_float
                else TensorInfo(backend.output.shape, "float32"),
            ),
            variants=(Variant(kind=kind, content=digests_of(piece)),),
            sample=_sample(described, backend, span, values),
            needs=plan.needs,
            tensors=tensors_of(backend)
            if backend is loaded[-1] and not draft.is_single_tensor
            else msgspec.UNSET,
        )
        for plan, (taken, output_name), backend, piece, span, values in zip(
            plans, pairwise(names), loaded, pieces, run.ranges, run.inputs, strict=True
        )
    ]
    for other in others:
        name, data = files[other]
        more = cut_at_same_values(data, name, inputs[0], run.inputs[1:])
        pieces += more
        stages = [
            _add_file(
                draft, stage, other, piece, draft.options if stage is stages[-1] else AS_DECLARED
            )
            for stage, piece in zip(stages, more, strict=True)
        ]
    converts = draft.options.softmax is not None or bool(draft.options.ranges)
    for name, data in compiled:
        _add_compiled(stages, name, data, converts_output=converts)
        pieces.append(data)
    contents = {digests_of(piece).sha256: piece for piece in pieces}
    try:
        cut_draft = msgspec.structs.replace(draft, stages=tuple(stages))
    except ValueError as error:
        raise ModelUnusable(str(error)) from None
    joined = tuple(tensor.name for tensor in loaded[-1].inputs[1:])
    return StagedVersion(cut_draft.with_options(joined=joined), contents, run.difference)


def split_compiled(
    files: Sequence[tuple[str, bytes]],
) -> tuple[list[tuple[str, bytes]], list[tuple[str, bytes]]]:
    """Separate the files of the whole model from the Edge TPU files of its stages.

    A stage's file is recognised by an input or output that differs from that of the model's TFLite file.
    """
    kinds = [kind_of(data) for _, data in files]
    if Kind.TFLITE not in kinds or Kind.EDGETPU not in kinds:
        return list(files), []
    whole = _ends(*files[kinds.index(Kind.TFLITE)])
    model: list[tuple[str, bytes]] = []
    stages: list[tuple[str, bytes]] = []
    for kind, file in zip(kinds, files, strict=True):
        is_whole = kind is not Kind.EDGETPU or all(map(Tensor.fits, _ends(*file), whole))
        (model if is_whole else stages).append(file)
    return model, stages


def _ends(name: str, data: bytes) -> tuple[Tensor, Tensor]:
    """Return the input and the output of a TFLite file."""
    file = TfliteFile(data, name)
    taken, output = (
        tensor_of(
            tensor.name, TensorInfo(tensor.shape, tensor.dtype, tensor.scale, tensor.zero_point)
        )
        for tensor in (file.activations[file.source], file.activations[file.results[0]])
    )
    return taken, output


def _add_compiled(stages: list[Stage], name: str, data: bytes, *, converts_output: bool) -> None:
    """Add a file for an Edge TPU to the stage with the same input and output."""
    taken, output = _ends(name, data)
    for number, stage in enumerate(stages):
        is_converted = converts_output and stage is stages[-1]
        gives = stage.output.shape == output.shape if is_converted else stage.output.fits(output)
        if stage.input.fits(taken) and gives and not stage.variant(Kind.EDGETPU):
            variant = Variant(kind=Kind.EDGETPU, content=digests_of(data))
            stages[number] = msgspec.structs.replace(stage, variants=(*stage.variants, variant))
            return
    raise ModelUnusable(
        f"{name} was compiled for an Edge TPU, but neither from the model nor from one of its stages: it takes "
        f"{taken.shape} and gives {output.shape}; compile it again from the stage's TFLite file"
    )


def _check_plans(plans: Sequence[StagePlan], cuts: int) -> None:
    if len(plans) != cuts + 1:
        raise ModelUnusable(
            f"--cut makes {cuts + 1} stages, but --stage lists {len(plans)}; list each stage, in the order they run"
        )
    if len(plans) > STAGES_MAX:
        raise ModelUnusable(f"--cut makes {len(plans)} stages; a version has at most {STAGES_MAX}")
    names = [plan.name for plan in plans]
    for name in names:
        if not is_id(name):
            raise ModelUnusable(
                f"--stage {name} is not a valid id; use 1 to 32 characters of a-z, 0-9 and -"
            )
        if names.count(name) > 1:
            raise ModelUnusable(f"--stage lists {name} twice; give each stage its own name")


def _features(described: VersionDescription, whole: Backend, number: int) -> FloatArray:
    """Return test input `number` of the model. Input 0 is the input of the model's sample."""
    sample = Sample(
        low=described.low,
        high=described.high,
        seed=described.seed + number,
        expected=(0.0,),
        tolerance=0.0,
    )
    return with_categories(sample_features(sample, whole.input.shape), whole.inputs)


def _run(
    whole: Backend,
    stages: Sequence[Backend],
    inputs: Sequence[FloatArray],
    span: tuple[float, float],
) -> _PipelineRun:
    """Run the whole model and its stages on some inputs within a range."""
    ranges = [span, *([(math.inf, -math.inf)] * (len(stages) - 1))]
    taken: list[FloatArray] = []
    max_difference = 0.0
    names = [tensor.name for tensor in whole.inputs]
    try:
        for features in inputs:
            arrays = dict(zip(names, split_flattened(features, whole.inputs), strict=True))
            joined = [arrays.pop(tensor.name) for tensor in stages[-1].inputs[1:]]
            (values,) = arrays.values()
            for index, stage in enumerate(stages):
                if index:
                    low, high = ranges[index]
                    ranges[index] = min(low, float(values.min())), max(high, float(values.max()))
                if features is inputs[0]:
                    taken.append(values)
                if joined and stage is stages[-1]:
                    values = np.concatenate([values, *joined], axis=None, dtype=np.float32)
                values = stage.invoke(values)
            max_difference = max(
                max_difference, float(np.max(np.abs(values - whole.invoke(features))))
            )
    except InferenceError as error:
        raise ModelUnusable(f"a stage does not run: {error.reason}") from None
    return _PipelineRun(ranges, taken, max_difference)


def _sample(
    described: VersionDescription,
    backend: Backend,
    span: tuple[float, float],
    values: FloatArray,
) -> Sample:
    """Return the sample of a stage.

    Args:
        described: The version.
        backend: The loaded stage.
        span: The value range of the stage's input.
        values: A real input of the stage.
    """
    if len(backend.inputs) > 1:  # the range of the cut may not suit the other inputs
        return make_sample(described, backend, EXPECTED_MAX)
    low, high = span
    own = described._replace(low=low, high=high, tolerance=None)
    sample = make_sample(own, backend, EXPECTED_MAX)
    is_nearly_constant = max(sample.expected) - min(sample.expected) <= 2 * sample.tolerance
    if not is_nearly_constant or values.size > DATA_BYTES_MAX or low >= high:
        return sample
    levels = np.rint((values - low) * (255 / (high - low))).astype(np.uint8)
    return make_sample(own, backend, EXPECTED_MAX, levels.tobytes())


def _add_file(draft: Draft, stage: Stage, kind: Kind, piece: bytes, options: ModelOptions) -> Stage:
    """Add a file of another kind to a stage, and widen the sample's tolerance to cover its difference."""
    backend = load(piece, f"the {kind} file of stage {stage.name}", kind, options)
    max_difference = difference(manifest_of_stage(draft, stage), backend)
    tolerance = max(stage.sample.tolerance, SLACK * max_difference)
    return msgspec.structs.replace(
        stage,
        variants=(*stage.variants, Variant(kind=kind, content=digests_of(piece))),
        sample=msgspec.structs.replace(stage.sample, tolerance=tolerance),
    )
