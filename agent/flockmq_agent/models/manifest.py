"""The manifest: an operator's description of one model version. It is signed and retained on `model/{name}`.

A version may also list its **stages**: the same model cut into a pipeline of files, which can run on different devices.

A model whose outputs are features may have a file of **labels**, by which devices recognise what the features show. The
field is omitted if there is none, so the encoding of other manifests does not change.

A version may have **cases** (`cases.py`), which devices run in their trial.

A **single-tensor** model has one input and one output, of float32 or 8-bit values. For other models (several inputs or
outputs, other number types, or text), `inputs` and `outputs` are empty, and `tensors` describes them.

A version may declare its **options** (`engine/model_options.py`). In packages and signed manifests up to release
0.15.0, the variants of such a version begin with `RELEASE_MARKER`, which a reader skips.

Contradictions are refused: two variants of a kind, a sample whose input does not fit the model, a delta for a file that
no variant has, or a stage whose input differs from the preceding stage's output. Every field has a limit, so a reader
knows the cost before it fetches a file. `flockmq_broker/security/signing/model_signature.py` decides who may sign a
manifest, `rollout/acceptance.py` whether a device accepts it.

Source: TUF for counter and expiry; SUIT for a manifest that is signed separately from its files.
"""

import math
from collections.abc import Sequence
from hashlib import shake_256
from typing import Annotated, Any, Final, Literal, Self, TypeAlias, TypeVar

import msgspec
from msgspec import Meta

from flockmq_agent.contract.limits import AT_MS_MAX
from flockmq_agent.contract.payloads.base import Id, Sha256, Version
from flockmq_agent.contract.text.printable import one_line
from flockmq_agent.core.interfaces.backend import Bounds, TensorInfo
from flockmq_agent.engine.limits import TENSORS_MAX
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.model_options import AS_DECLARED, ModelOptions, OutputBounds
from flockmq_agent.models.cases import CASES_MAX, Case
from flockmq_agent.models.file_digests import FileDigests
from flockmq_agent.models.limits import DELTAS_MAX
from flockmq_broker.api.security import DAY_MS
from flockmq_broker.api.topics import COUNTER_MAX

MANIFEST_BYTES_MAX: Final = 224 * 1024
"""Maximum size of a manifest. With signature, keys and certificate it stays below the mesh's limit of 256 KiB per
message. Three variants of 64 MiB, the largest size that is loaded, need 50 KB for the digests of their chunks; the
largest sample needs 45 KB."""
VALUES_MAX: Final = 4 * 1024 * 1024
"""Maximum number of values in all inputs together, or in all outputs: 16 MiB as float32, as in `engine/limits.py`."""
INPUT_BYTES_MAX: Final = 16 * 1024
"""Maximum size of a sample's input in the manifest. A larger one is generated from a seed."""
EXPECTED_MAX: Final = 1_024
"""Maximum number of output values that a sample compares: enough to tell two models apart, at about 20 bytes each."""
ID_MAX: Final = 32
"""Maximum length of an id, including the combined name of a stage on `model-status/`."""
TENSOR_NAME_MAX: Final = 128
"""Maximum length of a tensor name. Names in exported models have up to 60 characters. The value is an estimate, not
measured."""
TENSOR_NAMES_MAX: Final = 4
"""Maximum number of name pairs for input and output. TFLite files name a tensor twice: directly, and in a signature, of
which there is usually one."""
LABELS_MAX: Final = 1_500
"""Maximum number of class names. LVIS has 1,203 classes, whose names take 20 KB."""
STAGES_MAX: Final = 8
"""Maximum number of stages. Each boundary costs a message between devices, about 1 ms, while an inference takes from
0.2 ms to tens of milliseconds. The value is an estimate, not measured."""
EARLIER_MAX: Final = 32
"""Maximum number of earlier versions that a manifest lists: as many as an operator's own history holds."""
EXPIRY_DAYS_MAX: Final = 400
"""Maximum lifetime of a manifest: a year and a month, enough for an operator who publishes once a year. This limits how
long a stolen key with an expired certificate can still be used."""

Fraction: TypeAlias = Annotated[float, Meta(ge=0, le=1)]
Value: TypeAlias = Annotated[float, Meta(ge=-1e30, le=1e30)]
AtMs: TypeAlias = Annotated[int, Meta(ge=0, le=AT_MS_MAX)]
TensorName: TypeAlias = Annotated[str, Meta(max_length=TENSOR_NAME_MAX)]
ShortDigest: TypeAlias = Annotated[str, Meta(max_length=64)]
Dimension: TypeAlias = Annotated[int, Meta(ge=1, le=VALUES_MAX)]


NOT_SHARED: Final = (
    "devices share only models with one input and one output of float32 or 8 bits, in fixed shapes"
)
"""The message that explains why a model with several or unsupported tensors cannot be offloaded."""
FEEDBACK_NOT_SHARED: Final = "a model whose outputs are fed back runs only in [model]"
"""The message that explains why a model with fed-back outputs is neither offloaded nor served to programs."""

_WIDE_INTEGERS: Final = "int16", "int32", "int64"

RELEASE_MARKER: Final = {"kind": "this version needs flockmq 0.8.0"}


class InvalidManifestError(ValueError):
    """The bytes are not a valid manifest. The message is one line with the reason."""


class Tensor(msgspec.Struct, frozen=True, kw_only=True):
    """An input or output, as declared in the first variant's file."""

    name: TensorName
    shape: Annotated[tuple[Dimension, ...], Meta(max_length=8)]
    dtype: Literal["float32", "int8", "uint8"]
    scale: Annotated[float, Meta(ge=0, le=1e30)] = 0.0
    """With `zero_point`, converts integers to floats: `(q - zero_point) * scale`. 0 for float32."""
    zero_point: Annotated[int, Meta(ge=-128, le=255)] = 0

    @property
    def values(self) -> int:
        """The number of values."""
        return math.prod(self.shape)

    @property
    def info(self) -> TensorInfo:
        """The tensor as a runtime describes it."""
        return TensorInfo(self.shape, self.dtype, self.scale, self.zero_point, self.name)

    def fits(self, other: "Tensor") -> bool:
        """Return whether both tensors have the same shape, type and quantisation. Their names may differ."""
        return msgspec.structs.replace(self, name=other.name) == other


class TensorForm(msgspec.Struct, frozen=True, kw_only=True):
    """An input or output of a model that has several of them, or other types than float32 and 8-bit values."""

    name: Annotated[str, Meta(min_length=1, max_length=TENSOR_NAME_MAX)]
    shape: Annotated[tuple[Dimension, ...], Meta(max_length=8)]
    """The shape; dynamic dimensions have the length that the sample uses."""
    dtype: Annotated[str, Meta(pattern=r"^(bool|u?int(8|16|32|64)|float(16|32|64)|str)\Z")]
    """The type that callers see, as numpy calls it."""
    open: Annotated[tuple[Annotated[int, Meta(ge=0, le=7)], ...], Meta(max_length=8)] = ()
    """Indices of the dynamic dimensions, which may have any length."""
    labels: Annotated[tuple[TensorName, ...], Meta(max_length=LABELS_MAX)] | msgspec.UnsetType = (
        msgspec.UNSET
    )
    """The names that the file gives to the values of a row, if it has any. Releases up to 0.8.0 left them out."""

    @property
    def values(self) -> int:
        """The number of values in the sample. Text has none."""
        return 0 if self.dtype == "str" else math.prod(self.shape)


class Tensors(msgspec.Struct, frozen=True, kw_only=True):
    """The inputs and outputs, in file order, of a model with several of them, other types or dynamic shapes."""

    inputs: Annotated[tuple[TensorForm, ...], Meta(min_length=1, max_length=TENSORS_MAX)]
    outputs: Annotated[tuple[TensorForm, ...], Meta(min_length=1, max_length=TENSORS_MAX)]


class Variant(msgspec.Struct, frozen=True, kw_only=True):
    """A version's file for one kind of runtime."""

    kind: Kind
    """`edgetpu` is a TFLite file compiled for an Edge TPU."""
    content: FileDigests


class Sample(msgspec.Struct, frozen=True, kw_only=True):
    """An input that is run before a version is used, and its output on the machine that packed the version.

    The input has one byte for each value of all inputs, concatenated: 0 stands for `low`, 255 for `high`. It is in
    `data`; if that is empty, it is generated from `seed` with SHAKE-256. A version's files must agree
    within `tolerance`, since runtimes differ by up to three steps of an 8-bit output. Other processors may differ more.

    A model with state gets zeros first, and the sample from the state that they leave.
    """

    low: Value
    high: Value
    expected: Annotated[tuple[Value, ...], Meta(max_length=EXPECTED_MAX)]
    """Every `stride`-th value of all outputs, concatenated, starting with the first. Text is not compared."""
    tolerance: Annotated[float, Meta(ge=0, le=1e30)]
    """Largest difference allowed from each expected value."""
    stride: Annotated[int, Meta(ge=1, le=VALUES_MAX)] = 1
    seed: Annotated[int, Meta(ge=0, le=COUNTER_MAX)] = 0
    data: Annotated[bytes, Meta(max_length=INPUT_BYTES_MAX)] = b""
    random_spans: (
        Annotated[tuple[tuple[int, int], ...], Meta(max_length=TENSORS_MAX)] | msgspec.UnsetType
    ) = msgspec.UNSET
    """The start and end of each output that the model draws at random, within all concatenated outputs. These values
    are not compared."""

    def levels(self, values: int) -> bytes:
        """Return the input's bytes, one for each value."""
        return self.data or shake_256(b"flockmq sample\0%d" % self.seed).digest(values)

    def checked_positions(self) -> list[int]:
        """Return the positions in `expected` that belong to no random output."""
        spans = self.random_spans or ()
        return [
            position
            for position in range(len(self.expected))
            if not any(start <= position * self.stride < end for start, end in spans)
        ]

    def agrees(self, seen: Sequence[float]) -> bool:
        """Return whether every `stride`-th output value matches the expected one, unless it is random."""
        return len(seen) == len(self.expected) and all(
            abs(seen[position] - self.expected[position]) <= self.tolerance
            for position in self.checked_positions()
        )


class RolloutPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """How a version is rolled out."""

    canary_share: Fraction = 0.0
    """Fraction of the live devices that go first as canaries; 0 means all at once."""
    health_window_s: Annotated[float, Meta(ge=0, le=86_400)] = 0.0
    """How long a device watches a new version before it counts as healthy."""
    error_share_max: Fraction = 0.0
    """Fraction of inferences within the health window that may fail before the version is rolled back."""
    latency_factor_max: Annotated[float, Meta(ge=0, le=1e6)] = 3.0
    """Maximum inference latency as a multiple of the previous version's, plus 10 ms; 0 allows any latency. A version of
    twice the size passes. A version that lost its accelerated operators, and is ten times as slow or more, does not.
    The value is an estimate, not measured."""
    error_factor_max: Annotated[float, Meta(ge=0, le=1e6)] = 1.1
    """Maximum forecast error within the health window, as a multiple of the previous version's; 0 allows any."""
    is_urgent: bool = False
    """Whether this goes back to a version that has run. Devices then skip the random delay before their trial, and
    need no consent."""
    ignores_readers: bool | msgspec.UnsetType = msgspec.UNSET
    """Whether the version may remove or reorder outputs and classes that rules, commands and inputs read, and may drop
    an input that comes from the map or lies behind a command."""

    @property
    def is_watched(self) -> bool:
        """Whether a new version must be monitored on real inferences before it counts as healthy."""
        return self.health_window_s > 0 or self.canary_share > 0


class Delta(msgspec.Struct, frozen=True, kw_only=True):
    """A file that turns an earlier version's bytes into a variant's."""

    base: Sha256
    """Digest of the earlier bytes."""
    target: Sha256
    """Digest of the variant's bytes."""
    content: FileDigests


class StageRequirements(msgspec.Struct, frozen=True, kw_only=True):
    """The requirements that a device must meet to run a stage."""

    accelerator: Literal["", "edgetpu", "gpu"] = ""
    memory_mb: Annotated[int, Meta(ge=0, le=1_000_000)] = 0
    """The required free memory."""
    sensor: bool = False
    """Whether only the device with the sensor may run the stage, so that raw data does not leave that device."""


class Stage(msgspec.Struct, frozen=True, kw_only=True):
    """A separately runnable part of the model. Its input is the output of the preceding stage."""

    name: Id
    input: Tensor
    output: Tensor
    variants: Annotated[tuple[Variant, ...], Meta(min_length=1, max_length=3)]
    """The model files, at most one of each kind (TFLite, ONNX or Edge TPU)."""
    sample: Sample
    needs: StageRequirements = StageRequirements()
    tensors: Tensors | msgspec.UnsetType = msgspec.UNSET
    """For the last stage of a model that is not single-tensor: `input`, then the inputs that the stage's own device
    fills, and all outputs. `output` then describes the flattened outputs."""

    def __post_init__(self) -> None:
        """Refuse duplicate kinds of variant, and a sample that does not fit the stage's tensors."""
        _check_kinds(self.variants)
        inputs = self.tensors.inputs if self.tensors else (self.input,)
        _check_sample(self.sample, inputs, (self.output,))

    @property
    def id(self) -> str:
        """The id under which devices request the stage from each other: the digest of its first file."""
        return self.variants[0].content.sha256

    def variant(self, kind: Kind) -> Variant | None:
        """Return the variant of this kind, or None."""
        return next((variant for variant in self.variants if variant.kind == kind), None)


class Detection(msgspec.Struct, frozen=True, kw_only=True):
    """The metadata that cameras need for a detection model."""

    format: Annotated[str, Meta(max_length=16)] = ""
    """The layout of the model's images and outputs, as in a camera's `format`; if empty, the user must configure it."""
    labels: Annotated[
        tuple[Annotated[str, Meta(max_length=32)], ...], Meta(max_length=LABELS_MAX)
    ] = ()
    """The class names, in order; an empty name means an unknown class."""


class VersionRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What tells a version from all others. Only commands read it (`flockmq/models/publishing/lineage.py`)."""

    version: Version
    file: ShortDigest
    """The digest of its first file."""
    usage: ShortDigest
    """The digest of its options, its class names and its learned labels. Empty if only its name and file are known."""
    shape: Annotated[tuple[Dimension, ...], Meta(max_length=8)] = ()
    """The shape of a detector's input."""
    detection: Detection | None = None
    """None if it is that of the manifest which lists this version."""
    cases: Annotated[tuple[ShortDigest, ...], Meta(max_length=CASES_MAX)] = ()
    """The digests of the cases that it has passed."""
    ranges: Annotated[dict[TensorName, OutputBounds], Meta(max_length=TENSORS_MAX)] = {}
    """The ranges with which it ran; see `Draft.named_ranges`. Commands up to release 0.17.0 omit them."""


class EarlierConsent(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An operator's last consent before a manifest, and the version that the fleet has reached since.

    `flockmq/models/publishing/consent.py` explains it.
    """

    counter: Annotated[int, Meta(ge=1, le=COUNTER_MAX)]
    """The counter of the publication that had the consent."""
    inputs: Annotated[tuple[TensorName, ...], Meta(max_length=TENSORS_MAX)]
    """The inputs of the version that the fleet has reached."""
    outputs: ShortDigest
    """The digest of that version's outputs and classes."""
    keeps_outputs: bool = False
    """Whether the manifest's own version has all of those."""
    is_repeated: bool = False
    """Whether the manifest has `ignores_readers` only to repeat this consent, as in stored manifests."""


class Draft(msgspec.Struct, frozen=True, kw_only=True):
    """A version's description before it is published."""

    name: Id
    """Name of the model, as in its topic."""
    version: Version
    """The human-readable version name."""
    task: Annotated[str, Meta(min_length=1, max_length=64)]
    """Purpose, in the operator's words."""
    inputs: Annotated[tuple[Tensor, ...], Meta(max_length=8)]
    """The input of a model with one input and one output of float32 or 8 bits; empty if `tensors` is set."""
    outputs: Annotated[tuple[Tensor, ...], Meta(max_length=8)]
    """The output of a model with one input and one output of float32 or 8 bits; empty if `tensors` is set."""
    variants: Annotated[tuple[Variant, ...], Meta(min_length=1, max_length=3)]
    """The model files, at most one of each kind (TFLite, ONNX or Edge TPU)."""
    sample: Sample
    rollout: RolloutPolicy = RolloutPolicy()
    deltas: Annotated[tuple[Delta, ...], Meta(max_length=DELTAS_MAX)] = ()
    stages: Annotated[tuple[Stage, ...], Meta(max_length=STAGES_MAX)] = ()
    """The stages in execution order; empty if the model was not cut."""
    tensor_names: Annotated[
        tuple[tuple[TensorName, TensorName], ...], Meta(max_length=TENSOR_NAMES_MAX)
    ] = ()
    """The file's own (input, output) names; several pairs if the file has several. Programs may use these names."""
    detection: Detection = Detection()
    """The output format and class names that cameras need, if this is an object detection model."""
    tensors: Tensors | None = None
    """The inputs and outputs of a model with several of them, other types or dynamic shapes; otherwise None."""
    labels_file: FileDigests | msgspec.UnsetType = msgspec.field(
        default=msgspec.UNSET, name="labels"
    )
    """The digests of the file of learned labels, for a model whose outputs are features; unset if there is none."""
    cases: Annotated[tuple[Case, ...], Meta(max_length=CASES_MAX)] = ()
    """The test cases that the version must pass, including those that the manifest inherits from its predecessor."""
    declared: ModelOptions | msgspec.UnsetType = msgspec.field(default=msgspec.UNSET, name="usage")
    """The package's settings for running the model, such as state, classes and softmax; unset if it has none."""
    own_keys: Annotated[tuple[Id, ...], Meta(max_length=8)] | msgspec.UnsetType = msgspec.UNSET
    """The keys of a camera, such as `labels`, in which this detector differs from it on purpose."""
    ranges_are: Literal["inherited", "none"] | msgspec.UnsetType = msgspec.UNSET
    """Whether the output ranges are those of an earlier version, or the version states that it has none. If this is
    unset and it has no ranges of its own, it inherits them when it is published. Devices read only `options`."""

    def __post_init__(self) -> None:
        """Refuse a draft whose variants, tensors, sample, deltas or stages are inconsistent."""
        _check_kinds(self.variants)
        if (len(self.inputs), len(self.outputs)) != ((1, 1) if self.is_single_tensor else (0, 0)):
            raise ValueError(
                "it must either have exactly one input and one output, or list its tensors"
            )
        if self.tensors is None:
            _check_sample(self.sample, self.inputs, self.outputs)
        else:
            _check_sample(self.sample, self.tensors.inputs, self.tensors.outputs)
        targets = {variant.content.sha256 for variant in self.variants}
        if any(delta.target not in targets for delta in self.deltas):
            raise ValueError("a delta is for a file that no variant has")
        if self.stages:
            _check_stages(self)

    @property
    def is_single_tensor(self) -> bool:
        """Whether the model has one input and one output of float32 or 8 bits, as offloading requires."""
        return self.tensors is None

    @property
    def options(self) -> ModelOptions:
        """How the model is meant to be run."""
        options = self.declared or AS_DECLARED
        if self.tensors is None or self.variant(Kind.TFLITE) is None:
            return options  # only TFLite's inputs and outputs have scales
        forms = *self.tensors.inputs, *self.tensors.outputs
        integers = tuple(form.name for form in forms if form.dtype.endswith(_WIDE_INTEGERS))
        return msgspec.structs.replace(options, integers=integers) if integers else options

    @property
    def results(self) -> tuple[TensorInfo, ...]:
        """The outputs as a device describes them after loading the version. A name is empty if it is unknown."""
        if self.tensors is None:
            name = self.tensor_names[0][1] if self.tensor_names else ""
            return self.options.describe_outputs([self.outputs[0].info._replace(name=name)])
        return self.options.describe_outputs(
            [
                TensorInfo(
                    output.shape,
                    output.dtype,
                    name=output.name,
                    open=output.open,
                    labels=output.labels or (),
                )
                for output in self.tensors.outputs
            ]
        )

    @property
    def named_ranges(self) -> dict[str, Bounds]:
        """The bounds of each clipped output, by its name."""
        return {output.name: output.bounds for output in self.results if output.bounds}

    def as_stated(self) -> Self:
        """Return the version without inherited ranges, which do not make it another version."""
        return self.with_options(ranges=()) if self.ranges_are == "inherited" else self

    @property
    def why_not_shared(self) -> str:
        """Why other devices and `fleet.infer` cannot ask for the whole model; empty if they can."""
        if self.options.feedback:
            return FEEDBACK_NOT_SHARED
        return "" if self.is_single_tensor else NOT_SHARED

    def runs_like(self, other: "Draft") -> bool:
        """Return whether a worker that has loaded one of the versions also runs the other, with the same meaning."""
        is_same_model = (self.variants, self.options) == (other.variants, other.options)
        return is_same_model and self.detection == other.detection

    def with_options(self, **changes: Any) -> Self:
        """Return the version with some of its options changed."""
        options = msgspec.structs.replace(self.declared or AS_DECLARED, **changes)
        return msgspec.structs.replace(
            self, declared=msgspec.UNSET if options == AS_DECLARED else options
        )

    @property
    def labels(self) -> FileDigests | None:
        """The file of labels (`learning/label_space.py`), if the model's outputs are features."""
        return None if isinstance(self.labels_file, msgspec.UnsetType) else self.labels_file

    @property
    def contents(self) -> tuple[FileDigests, ...]:
        """All files of the version, in this order: deltas, variants, stages, labels."""
        return (
            *(delta.content for delta in self.deltas),
            *(variant.content for variant in self.variants),
            *(variant.content for stage in self.stages for variant in stage.variants),
            *((self.labels,) if self.labels is not None else ()),
        )

    def variant(self, kind: Kind) -> Variant | None:
        """Return the variant of this kind, or None."""
        return next((variant for variant in self.variants if variant.kind == kind), None)

    def stage(self, name: str) -> Stage | None:
        """Return the stage of this name, or None."""
        return next((stage for stage in self.stages if stage.name == name), None)


class Manifest(Draft, frozen=True, kw_only=True):
    """The published description of one model version."""

    site: Id
    """The site in which the manifest is valid, as in its topic."""
    counter: Annotated[int, Meta(ge=1, le=COUNTER_MAX)]
    """Increases with every publish. A device never accepts a lower counter than it has seen."""
    made_ms: AtMs
    """Time of signing, in milliseconds since 1970. The operator's certificate must be valid at that time."""
    expires_ms: AtMs
    """Expiry time, in milliseconds since 1970. No device accepts the manifest afterwards; a device that already runs
    the version continues."""
    replaces: Annotated[str, Meta(pattern=r"^([0-9a-f]{64})?\Z")] = ""
    """SHA-256 of the manifest that was current when this one was signed. Empty if there was none, or if an earlier
    release signed this manifest."""
    cases_since: Annotated[int, Meta(ge=0, le=COUNTER_MAX)] = 0
    """The counter at which an operator last replaced the test cases. Cases of earlier manifests no longer apply."""
    earlier: (
        Annotated[tuple[VersionRecord, ...], Meta(max_length=EARLIER_MAX)] | msgspec.UnsetType
    ) = msgspec.UNSET
    """The versions that the fleet has run, the latest last. Manifests up to release 0.13.0 omit it."""
    earlier_consent: EarlierConsent | msgspec.UnsetType = msgspec.UNSET
    """Unset if no earlier publication had consent, or if a release up to 0.13.0 has signed this manifest."""

    def __post_init__(self) -> None:
        """Refuse an inconsistent draft, and an expiry that is not within EXPIRY_DAYS_MAX after signing."""
        super().__post_init__()
        if not self.made_ms < self.expires_ms <= self.made_ms + EXPIRY_DAYS_MAX * DAY_MS:
            raise ValueError(
                f"it expires {self.expires_ms - self.made_ms} ms after it was signed, which is not between 0 and "
                f"{EXPIRY_DAYS_MAX} days"
            )

    @property
    def has_consent(self) -> bool:
        """Whether the version may drop inputs, outputs and classes: by `--ignore-readers`, or since it goes back."""
        is_repeated = self.earlier_consent and self.earlier_consent.is_repeated
        return self.rollout.is_urgent or (self.rollout.ignores_readers is True and not is_repeated)

    def consent_missed_by(self, running: "Manifest") -> EarlierConsent | None:
        """Return the consent that an operator has given between the running version and this one, or None."""
        consent = self.earlier_consent
        return consent if consent and consent.counter > running.counter else None

    def may_change_outputs_of(self, running: "Manifest") -> bool:
        """Return whether an operator has consented to each output or class that this version has lost."""
        missed = self.consent_missed_by(running)
        return self.has_consent or (missed is not None and missed.keeps_outputs)

    def cases_kept_from(self, running: "Manifest") -> tuple[Case, ...]:
        """Return the cases of the running version that this version must pass besides its own."""
        if running.counter < self.cases_since:
            return ()
        return tuple(case for case in running.cases if case not in self.cases)


def status_name(model: str, stage: str = "") -> str:
    """Return the name of a model, or of one of its stages, on `model-status/`."""
    return f"{model}-{stage}" if stage else model


AnyDraft = TypeVar("AnyDraft", bound=Draft)


def manifest_of_stage(manifest: AnyDraft, stage: Stage) -> AnyDraft:
    """Return a manifest or draft that describes a single stage as a model of its own."""
    is_last = stage in manifest.stages[-1:]
    return msgspec.structs.replace(
        manifest,
        inputs=() if stage.tensors else (stage.input,),
        outputs=() if stage.tensors else (stage.output,),
        tensors=stage.tensors or None,
        declared=manifest.declared if is_last else msgspec.UNSET,
        variants=stage.variants,
        sample=stage.sample,
        deltas=(),
        stages=(stage,),
        tensor_names=(),
        labels_file=msgspec.UNSET,
        cases=(),
    )


def needs_of(manifest: Manifest) -> StageRequirements:
    """Return the requirements of a manifest. Only the manifest of a stage has any."""
    for stage in manifest.stages:
        if stage.variants == manifest.variants:
            return stage.needs
    return StageRequirements()


def manifest_from_draft(
    draft: Draft,
    *,
    site: str,
    counter: int,
    made_ms: int,
    expires_ms: int,
    replaces: str = "",
    cases_since: int = 0,
) -> Manifest:
    """Return the manifest for a draft.

    Raises:
        ValueError: The expiry is too late, or not after the time of signing.
    """
    fields = {name: getattr(draft, name) for name in Draft.__struct_fields__}
    return Manifest(
        **fields,
        site=site,
        counter=counter,
        made_ms=made_ms,
        expires_ms=expires_ms,
        replaces=replaces,
        cases_since=cases_since,
    )


def _check_kinds(variants: tuple[Variant, ...]) -> None:
    kinds = [variant.kind for variant in variants]
    if len(set(kinds)) != len(kinds):
        raise ValueError("two variants are of the same kind")


def _check_sample(
    sample: Sample, inputs: Sequence[Tensor | TensorForm], outputs: Sequence[Tensor | TensorForm]
) -> None:
    taken, output_size = _values(inputs), _values(outputs)
    if sample.data and len(sample.data) != taken:
        raise ValueError(f"the sample has {len(sample.data)} values, but the input has {taken}")
    sample_size = -(-output_size // sample.stride)
    if len(sample.expected) != sample_size:
        raise ValueError(
            f"the sample expects {len(sample.expected)} values, but there are {sample_size}"
        )


def _check_stages(draft: Draft) -> None:
    """Check that the stages form a pipeline from the model's input to its output."""
    names = [stage.name for stage in draft.stages]
    if len(set(names)) != len(names):
        raise ValueError("two stages have the same name")
    for name in names:
        if len(status_name(draft.name, name)) > ID_MAX:
            raise ValueError(
                f"the names of model {draft.name} and stage {name} together have more than {ID_MAX - 1} characters"
            )
    first, last = draft.stages[0], draft.stages[-1]
    if (
        any(stage.tensors for stage in draft.stages[:-1])
        or bool(last.tensors) == draft.is_single_tensor
    ):
        raise ValueError("only the last stage may list tensors, and only if the model does")
    supplied = (*(draft.inputs or (first.input,)), *(stage.output for stage in draft.stages))
    taken = (*(stage.input for stage in draft.stages), *(draft.outputs or (last.output,)))
    for number, (before, after) in enumerate(zip(supplied, taken, strict=True)):
        if not before.fits(after):
            raise ValueError(
                f"stage {names[number]} does not accept the tensor that precedes it"
                if number < len(names)
                else f"stage {names[-1]} does not give the model's output"
            )


def _values(tensors: Sequence[Tensor | TensorForm]) -> int:
    values = sum(tensor.values for tensor in tensors)
    if values > VALUES_MAX:
        raise ValueError(f"{values} values in total; the limit is {VALUES_MAX}")
    return values


_read: Final = msgspec.json.Decoder(Manifest).decode


def without_release_marker(data: bytes) -> bytes:
    """Return the JSON of a version without `RELEASE_MARKER`. Raises ValueError."""
    if RELEASE_MARKER["kind"].encode() not in data:
        return data
    fields = msgspec.json.decode(data, type=dict[str, Any])
    variants = msgspec.convert(fields.get("variants"), list[Any])
    return msgspec.json.encode(
        fields | {"variants": [variant for variant in variants if variant != RELEASE_MARKER]}
    )


def read_manifest(data: bytes) -> Manifest:
    """Decode and check a manifest from JSON.

    Raises:
        InvalidManifestError: The bytes are not a valid manifest.
    """
    if len(data) > MANIFEST_BYTES_MAX:
        raise InvalidManifestError(
            f"the manifest has {len(data)} bytes; the limit is {MANIFEST_BYTES_MAX}"
        )
    try:
        data.decode()  # msgspec does not check the text of fields that it skips
        return _read(without_release_marker(data))
    except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors
        raise InvalidManifestError(one_line(error)[:200]) from None


def encode_manifest(manifest: Manifest) -> bytes:
    """Return the bytes to sign. They are published unchanged.

    Raises:
        InvalidManifestError: The manifest is too large, or a field is outside its limits.
    """
    data = msgspec.json.encode(manifest)
    read_manifest(data)
    return data
