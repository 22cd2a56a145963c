"""The detector of a camera that runs a published model on its own device. No frame leaves the device.

Each version's package says how frames are sized and scaled, and names the classes. The camera's `format`, `labels`,
`mean` and `deviation` only fill in what a package leaves open. Every frame is prepared for the version that examines
it, which after a failure in the health window is the previous one.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.contract.payloads.resources import ModelUse
from flockmq_agent.contract.text.model_states import state_phrase
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.inference.engine.results import NoModel
from flockmq_agent.inference.engine.tensors.image_input import Pixels
from flockmq_agent.inference.models.label_files.label_notations import Labels
from flockmq_agent.inference.models.label_files.reader import read_label_file
from flockmq_agent.optional.cameras.capture.reader import FrameSize
from flockmq_agent.optional.cameras.detection.detections import match_names
from flockmq_agent.optional.cameras.detection.formats import JOINED, Format
from flockmq_agent.optional.cameras.detection.local_detector import PUBLISH_REMEDY, Detector
from flockmq_agent.optional.cameras.detection.model import (
    ClassSelection,
    DetectionModel,
    describe_unknown_class,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from flockmq_agent.core.interfaces.backend import InputArray
    from flockmq_agent.inference.engine.failover_client import FailoverClient
    from flockmq_agent.inference.engine.results import InferenceResult, ModelInfo
    from flockmq_agent.inference.models.manifest import Manifest
    from flockmq_agent.inference.models.rollout.follower import ModelFollower
    from flockmq_agent.optional.cameras.options import Options

M = TypeVar("M")

POLL_S: Final = 0.1
"""Interval for checking whether a first version runs: less than the time between two frames."""
PLACEHOLDERS: Final = frozenset({"n/a", "???", "background", "__background__", "unlabeled"})
"""Names that label files give to numbers which are no class."""


class _Version(NamedTuple):
    """How a camera uses one version."""

    manifest: Manifest
    model: DetectionModel
    frame_size: FrameSize
    pixels: Pixels


class PublishedDetector(Detector):
    """One camera's use of a published detector.

    Args:
        name: The model's name.
        options: The keys of `[sensor]`.
        client: Runs the model for all cameras of this device that use it.
        follower: Rolls out its versions.

    Raises:
        SensorError: The file of `labels` cannot be used.
    """

    def __init__(
        self, name: str, options: Options, client: FailoverClient, follower: ModelFollower
    ) -> None:
        self._name = name
        self._options = options
        self._client = client
        self._follower = follower
        self._labels = read_label_file(Path(options.labels)) if options.labels else None
        self._pixels = Pixels(options.mean, options.deviation)
        self._version: _Version | None = None
        """The version for which the last frame was prepared."""
        self._unusable = ""
        """Why this camera cannot use the running version, as after an edit of its `kinds`."""
        self.local = None
        self.model = DetectionModel(Format(options.format), None, ClassSelection(), self._pixels)

    @property
    def problem(self) -> str:
        """See `Detector.problem`."""
        status, refused = self._follower.status, self._follower.last_refused
        if self._client.in_use is not None:
            return self._unusable
        if self._client.start_problem:
            return f"{self._name} cannot run: {self._client.start_problem}"
        if status is not None:
            return f"version {status.version} of {self._name} {state_phrase(status.state)}: {status.reason}"
        if refused:
            return f"a version of {self._name} was refused: {refused}"
        return f"no version of {self._name} is published"

    @property
    def remedy(self) -> str:
        """See `Detector.remedy`."""
        status = self._follower.status
        if self._client.start_problem:
            return super().remedy
        if status is not None and status.state in {"missing", "waiting"}:
            return "wait for its files and its canaries; see the device's log if this lasts"
        if status is not None or self._follower.refused:
            return "publish a corrected version, or correct the camera in device.toml"
        return PUBLISH_REMEDY

    def problems(self) -> Iterator[ProblemFinding]:
        """See `Detector.problems`."""
        if self._version is not None and not self.model.names:
            yield ProblemFinding(
                "model", f"the detector {self._name} has no class names",
                "its objects are called class-0 and so on, so nothing that reads a kind such as person sees them",
                "set labels in [sensor], or pack it with --format and --labels", NOTE, about=f"{self._name}/labels",
            )  # fmt: skip

    async def start(self) -> tuple[int, int]:
        """See `Detector.start`."""
        while True:
            try:
                size = self._select(self._client.in_use).frame_size
            except NoModel:
                await asyncio.sleep(POLL_S)
            else:
                return size.height, size.width

    async def check(self) -> None:
        """Do nothing, since each version has its own trial."""

    async def infer_filled(self, fill: Callable[[InputArray], M]) -> tuple[M, InferenceResult]:
        """See `InferenceClient.infer_filled`."""
        return await self._client.infer_filled(
            fill, is_reading=False, pixels_for=lambda info: self._select(info).pixels
        )

    async def stop(self) -> None:
        """Do nothing, since the workers belong to the device."""

    def runs_on(self) -> str:
        """Return the runtime, and why it is not the device's Edge TPU."""
        return self._client.describe_runtime(expects_edge_tpu=self._client.wants_compiled)

    def describe_use(self) -> ModelUse:
        """See `Detector.describe_use`."""
        return ModelUse.of(self._name, self._client.describe_runtime())

    def describe_unusable(self, manifest: Manifest, running: Manifest | None) -> str:
        """Return why this camera cannot change from the running version to another; empty if it can."""
        try:
            names = self._describe(manifest).model.names
        except NoModel as error:
            return error.reason
        rollout = manifest.rollout
        if running is None or self._options.kinds or rollout.ignores_readers or rollout.is_urgent:
            return ""
        # Any device may read what this camera reports, so only `kinds` or an operator can say that a class may go.
        before = self._labels_of(running).fit(None).values()
        _, lost = match_names((name for name in before if name.lower() not in PLACEHOLDERS), names)
        if not lost:
            return ""
        return (
            f'it lacks the class "{lost[0]}", which a camera reports; correct its labels, name the classes that you '
            "need as kinds in [sensor], or publish with --ignore-readers"
        )

    def _select(self, info: ModelInfo | None) -> _Version:
        """Prepare for the version of the file that is about to run. Raises NoModel."""
        manifest = None if info is None else self._follower.manifest_of(info.sha256)
        if manifest is None:
            raise NoModel(self.problem)
        if self._version is None or self._version.manifest is not manifest:
            try:
                self._version = self._describe(manifest)
            except NoModel as error:
                self._unusable = f"version {manifest.version} of {self._name}: {error.reason}"
                raise
            self.model, self.frame_size = self._version.model, self._version.frame_size
        self._unusable = ""
        return self._version

    def _describe(self, manifest: Manifest) -> _Version:
        """Return how the camera uses a version. Raises NoModel."""
        options, labels = self._options, self._labels_of(manifest)
        format_, names = manifest.detection.format or options.format, labels.fit(None)
        if format_ not in set(Format):
            raise NoModel(f"this release does not know the format {format_}; upgrade flockmq")
        if not manifest.is_single_tensor:
            raise NoModel(
                "it is no usable detector: it has several inputs or outputs; pack a detector with --format"
            )
        kinds, unknown = match_names(options.kinds, names)
        selection = ClassSelection(tuple(kinds.values()), options.heights_m)
        try:
            model = DetectionModel(
                Format(format_), labels if names else None, selection, self._pixels
            )
            height, width = model.fit(manifest.inputs[0].shape, {JOINED: manifest.outputs[0].shape})
        except (ValueError, SensorError) as error:
            raise NoModel(f"it is no usable detector: it {error}") from None
        if unknown:
            raise NoModel(
                f"it lacks one of a camera's kinds: {describe_unknown_class(unknown[0], names)}"
            )
        scaling = manifest.options.pixels
        pixels = Pixels(*scaling) if scaling else model.pixels
        return _Version(manifest, model, FrameSize(width, height, model.placing), pixels)

    def _labels_of(self, manifest: Manifest) -> Labels:
        packed = {number: name for number, name in enumerate(manifest.detection.labels) if name}
        return Labels(packed) if packed or self._labels is None else self._labels
