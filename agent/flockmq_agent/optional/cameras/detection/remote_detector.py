"""Offloads a camera's detection model to other devices.

The shared model is requested by name. The package of the version that a helper runs says how its frames are sized and
scaled, and names the classes. If no device answers in time, this device's local model is the fallback.
Without a local model the frame counts as failed, so that a street never wrongly looks empty.
"""

from __future__ import annotations

import asyncio
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

import numpy as np

from flockmq_agent.contract.errors import NoAnswer, SensorError
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.contract.payloads.resources import ModelUse
from flockmq_agent.core.interfaces.backend import InvokeFailed, TensorInfo
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.inference.engine.results import InferenceResult, ModelInfo, NoModel
from flockmq_agent.inference.engine.tensors.image_input import PixelConverter, Pixels
from flockmq_agent.inference.engine.tensors.picture_tensor import picture_as_input
from flockmq_agent.inference.models.label_files.label_notations import Labels
from flockmq_agent.inference.models.label_files.reader import read_label_file
from flockmq_agent.optional.cameras.detection.formats import JOINED, Format
from flockmq_agent.optional.cameras.detection.local_detector import PUBLISH_REMEDY, Detector
from flockmq_agent.optional.cameras.detection.model import ClassSelection, DetectionModel
from flockmq_agent.optional.offloading.fleet_models import packed_input
from flockmq_agent.optional.offloading.wire.model_interface import ModelInterface
from flockmq_broker.api.runtime import log_failure

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from flockmq_agent.core.interfaces.backend import InputArray
    from flockmq_agent.inference.models.manifest import Manifest
    from flockmq_agent.optional.cameras.detection.local_detector import LocalDetector
    from flockmq_agent.optional.cameras.options import Options
    from flockmq_agent.optional.offloading.fleet_models import SharedModels
    from flockmq_agent.optional.offloading.wire.tensors import PackedTensor

M = TypeVar("M")

POLL_S: Final = 1.0
"""Interval for checking whether the shared model has been published."""
VERSIONS_MAX: Final = 4
"""Number of versions whose descriptions are cached. During a rollout, helpers run two."""


class _Version(NamedTuple):
    """How a camera uses one version of a shared detector."""

    model: DetectionModel
    size: tuple[int, int]
    """Height and width of its input."""
    convert: Callable[[InputArray], InputArray]
    """Scales pixels for it."""


class SharedDetector(Detector):
    """A detector that offloads a shared model to other devices.

    Args:
        name: The shared model's name.
        options: The keys of `[sensor]`.
        own: The local fallback; None if this device has no model.

    Raises:
        SensorError: The file of `labels` cannot be used.
    """

    def __init__(self, name: str, options: Options, own: LocalDetector | None) -> None:
        self.models: SharedModels | None = None
        """The client for the fleet's shared models; set it before `start`."""
        self._name = name
        self._options = options
        self._labels = read_label_file(Path(options.labels)) if options.labels else None
        # Reserve half of the deadline for the local model, in case no other device answers.
        self._deadline_ms = options.deadline_ms / (1 if own is None else 2)
        self._own = own
        self.local = None if own is None else own.runner
        self._starting: asyncio.Task[tuple[int, int]] | None = None
        """The task that starts the local model."""
        self._manifest: Manifest | None = None
        self._size = (0, 0)
        """Height and width of the shared model's input."""
        self._shared = self.model = self._describe(
            Format(options.format), self._labels, is_published=False
        )
        """`_shared` describes the published version; `model` describes the model that is in use."""
        self._fit = lru_cache(maxsize=VERSIONS_MAX)(self._describe_version)
        self._ran_on = ""
        self._helper: str | None = None
        """The device that has answered last."""
        self._problem = ""

    @property
    def problem(self) -> str:
        """See `Detector.problem`."""
        return self._problem

    @property
    def remedy(self) -> str:
        """See `Detector.remedy`."""
        return PUBLISH_REMEDY

    def problems(self) -> Iterator[ProblemFinding]:
        """See `Detector.problems`."""
        yield from super().problems()
        packed = self._manifest.detection.labels if self._manifest else ()
        if self._labels is not None and (name := _renumbered(packed, self._labels)):
            yield ProblemFinding(
                "model", f"labels in [sensor] is not used for the detector {self._name}",
                f'it gives "{name:.40}" a different number than the package, which takes precedence',
                "remove labels; if the package is wrong, pack it with the right --labels, and publish it", NOTE,
                about=f"{self._name}/labels",
            )  # fmt: skip

    async def start(self) -> tuple[int, int]:
        """See `Detector.start`."""
        if self.models is None:
            raise SensorError(
                f"[sensor] has both model and detector; remove model to run the published {self._name} on this device, "
                "or add [ask] to device.toml so that other devices run it"
            )
        if self._own is not None:
            # Other devices can answer while this device lacks a runtime or memory.
            name = f"the camera's own model beside {self._name}"
            self._starting = asyncio.create_task(self._own.start(), name=name)
            while not self._starting.done() and not self._own.problem:
                await asyncio.wait({self._starting}, timeout=POLL_S)
        while True:
            own = None
            if self._starting is not None and self._starting.done():
                own = self._starting.result()
            try:
                self._current()
            except NoModel as error:
                if own is not None:
                    assert self._own is not None, "it has started"
                    self.model = self._own.model
                    return own
                self._problem = error.reason
                await asyncio.sleep(POLL_S)
            else:
                self._problem = ""
                if self._starting is not None:
                    self._starting.add_done_callback(log_failure)  # nobody awaits it any more
                self.model = self._shared
                return self._size

    async def check(self) -> None:
        """Check this device's own model, if there is one. Raises SensorError."""
        if self._own is not None:
            await self._own.check()

    async def infer_filled(self, fill: Callable[[InputArray], M]) -> tuple[M, InferenceResult]:
        """See `InferenceClient.infer_filled`. Calls `fill` again if this device's own model has to answer."""
        try:
            return await self._infer_shared(fill)
        except (InvokeFailed, NoModel):
            if self._own is None or self._own.problem:
                raise
        self._ran_on = self._own.runs_on()
        self.model = self._own.model
        return await self._own.infer_filled(fill)

    async def stop(self) -> None:
        """Stop this device's own worker, if there is one."""
        if self._starting is not None:
            self._starting.cancel()
            await asyncio.gather(self._starting, return_exceptions=True)
        if self._own is not None:
            await self._own.stop()

    def runs_on(self) -> str:
        """Return the device or local runtime that answered last."""
        return self._ran_on

    def describe_use(self) -> ModelUse:
        """See `Detector.describe_use`."""
        if self._own is not None and self.model is self._own.model:
            return self._own.describe_use()
        return ModelUse(self._name, helper=self._helper)

    async def _infer_shared(self, fill: Callable[[InputArray], M]) -> tuple[M, InferenceResult]:
        """Run one inference on the shared model. Raises InvokeFailed, NoModel, and whatever `fill` raises."""
        assert self.models is not None, "start() checked it"
        manifest = self._current()
        filled: list[M] = []

        def prepare(version: ModelInterface) -> PackedTensor:
            self.model, _, convert = self._fit(version)
            picture = np.empty(version.input.shape, np.uint8)
            filled.append(fill(picture))
            return packed_input(self._name, version.input, convert(picture))

        try:
            (output, device), answered = await self.models.detect(
                manifest, prepare, deadline_ms=self._deadline_ms
            )
        except NoAnswer as error:
            raise InvokeFailed(str(error)) from None
        self.model = self._fit(answered).model
        self._ran_on = self._helper = device
        return filled[-1], InferenceResult(output, 0, _info(manifest, answered))

    def _current(self) -> Manifest:
        """Return the manifest of the model's current version.

        Raises:
            NoModel: No version is published, or it is not a detection model.
        """
        assert self.models is not None, "start() checked it"
        manifest = self.models.manifest(self._name)
        if manifest is None:
            raise NoModel(f"no version of {self._name} is published")
        if not manifest.is_single_tensor:
            raise NoModel(
                f"{self._name} has several inputs or outputs; pack it again with --format, such as --format detr"
            )
        if manifest is not self._manifest:
            self._shared, self._size, _ = self._fit(ModelInterface.of(manifest))
            self._manifest = manifest
        return manifest

    def _describe_version(self, version: ModelInterface) -> _Version:
        """Return how the camera uses a version. Raises NoModel."""
        labels = _labels_for(version.detection.labels, self._labels)
        try:
            model = self._describe(Format(version.detection.format or self._options.format), labels)
            size = model.fit(version.input.shape, {JOINED: version.output.shape})
            return _Version(model, size, _converter(version, model.pixels))
        except ValueError as error:
            raise NoModel(f"{self._name} {error}") from None
        except SensorError as error:
            raise NoModel(str(error)) from None

    def _describe(
        self, format_: Format, labels: Labels | None, *, is_published: bool = True
    ) -> DetectionModel:
        options, selection = self._options, ClassSelection()
        if is_published or labels is not None:  # otherwise the model may bring the names
            selection = ClassSelection(options.kinds, options.heights_m)
        return DetectionModel(format_, labels, selection, Pixels(options.mean, options.deviation))


def _labels_for(packed: Sequence[str], of_camera: Labels | None) -> Labels | None:
    """Return the class names of a package. The camera's `labels` may rename its classes, but not renumber them."""
    if not packed:
        return of_camera
    if of_camera is not None and not _renumbered(packed, of_camera):
        renames = any(name not in packed for name in of_camera.fit(None).values())
        if renames:
            return of_camera
    return Labels({number: name for number, name in enumerate(packed) if name})


def _renumbered(packed: Sequence[str], of_camera: Labels) -> str:
    """Return a class that has another number in the camera's `labels` than in a package; empty if there is none."""
    names = [label.casefold() for label in packed]
    for at, name in of_camera.fit(None).items():
        if name.casefold() in names and name.casefold() not in names[at : at + 1]:
            return name
    return ""


def _converter(version: ModelInterface, default: Pixels) -> Callable[[InputArray], InputArray]:
    """Return the function that scales a frame as a package says, or else by the format's or the camera's default."""
    tensor, layout = version.input_info, version.layout
    if version.pixels is None or layout is None:
        return PixelConverter(tensor, default).convert
    axes = (1, 2, 0) if layout.channels_first else (0, 1, 2)
    return lambda frame: picture_as_input(frame[0].transpose(axes), tensor)


def _info(manifest: Manifest, answered: ModelInterface) -> ModelInfo:
    """Return a `ModelInfo` for the version that has answered, as if it were loaded."""
    tensor, output = (
        TensorInfo(spec.shape, spec.dtype, spec.scale, spec.zero_point, JOINED)
        for spec in (answered.input, answered.output)
    )
    content = manifest.variants[0].content
    return ModelInfo(content.sha256, content.size_bytes, tensor, output)
