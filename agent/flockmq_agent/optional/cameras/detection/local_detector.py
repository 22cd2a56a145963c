"""The `Detector` protocol, and the detector that runs a model file.

`published_detector.py` runs a published model instead, and `remote_detector.py` offloads.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol, TypeVar

from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.payloads.resources import ModelUse
from flockmq_agent.inference.engine.model_kinds import Kind
from flockmq_agent.inference.engine.tensors.image_input import Pixels
from flockmq_agent.optional.cameras.detection.formats import Format
from flockmq_agent.optional.cameras.detection.model import ClassSelection, DetectionModel
from flockmq_agent.optional.cameras.detection.model_files import read_own_labels
from flockmq_agent.optional.cameras.detection.shared_worker import LocalModel

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq_agent.core.interfaces.backend import InputArray
    from flockmq_agent.core.problems.finding import ProblemFinding
    from flockmq_agent.inference.engine.results import InferenceResult, ModelInfo
    from flockmq_agent.optional.cameras.capture.reader import FrameSize
    from flockmq_agent.optional.cameras.options import Options

M = TypeVar("M")

PUBLISH_REMEDY: Final = (
    "publish the detector with `flockmq swarm publish` or `flockmq model publish`"
)


class Detector(Protocol):
    """Runs a detection model for a camera and its inference loop."""

    model: DetectionModel
    """Describes the model that is in use, or was used last."""
    local: LocalModel | None
    """Runs the file of `model`; None if the camera has none."""
    frame_size: FrameSize | None = None
    """The frames that `model` wants, if the camera is to follow its changes."""

    @property
    def problem(self) -> str:
        """Why there is no model yet; empty if there is one."""

    @property
    def remedy(self) -> str:
        """What to do about `problem`."""
        return "run `flockmq doctor`, and see the device's log"

    def problems(self) -> Iterable[ProblemFinding]:
        """Return what is wrong although there is a model."""
        return () if self.local is None else self.local.problems()

    async def start(self) -> tuple[int, int]:
        """Wait until there is a model. Return the height and the width of its input.

        Raises:
            SensorError: The model can never be used.
        """

    async def check(self) -> None:
        """Load the model once, for `flockmq doctor`.

        Raises:
            SensorError: The model can never be used.
        """

    async def infer_filled(self, fill: Callable[[InputArray], M]) -> tuple[M, InferenceResult]:
        """See `InferenceClient.infer_filled`."""

    async def stop(self) -> None:
        """Stop the worker, if there is one."""

    def runs_on(self) -> str:
        """Return where the model last ran, for `flockmq status`."""

    def describe_use(self) -> ModelUse:
        """Return the model's name and where it runs, for other devices."""


class LocalDetector(Detector):
    """Uses a model file on this device.

    Args:
        options: The keys of `[sensor]`.

    Raises:
        SensorError: A file cannot be used, or none of `kinds` is a label.
    """

    def __init__(self, options: Options) -> None:
        self._file = options.model
        self._size = None if options.format == "ssd" else options.size
        self.model = DetectionModel(
            Format(options.format),
            read_own_labels(options),
            ClassSelection(options.kinds, options.heights_m),
            Pixels(options.mean, options.deviation),
        )
        self.runner = self.local = LocalModel.of_device(options, self.model.pixels)
        """Runs the model for all cameras of this device that use it."""

    @property
    def problem(self) -> str:
        """See `Detector.problem`."""
        return self.runner.problem

    async def start(self) -> tuple[int, int]:
        """See `Detector.start`. Retries until there is a runtime, and enough memory and time for the model."""
        return self._fit(await self.runner.start())

    async def check(self) -> None:
        """See `Detector.check`. Does nothing if no model can run on this machine now."""
        info = await self.runner.check()
        if info is not None:
            self._fit(info)

    async def infer_filled(self, fill: Callable[[InputArray], M]) -> tuple[M, InferenceResult]:
        """See `InferenceClient.infer_filled`."""
        return await self.runner.infer_filled(fill)

    async def stop(self) -> None:
        """Stop the worker, unless other cameras use it."""
        await self.runner.stop()

    def runs_on(self) -> str:
        """Return the runtime, and why it is not an Edge TPU."""
        return self.runner.runs_on()

    def describe_use(self) -> ModelUse:
        """See `Detector.describe_use`."""
        return ModelUse.of(Path(self._file).name, self.runner.runtime)

    def _fit(self, info: ModelInfo) -> tuple[int, int]:
        """Return the height and width of the model's input. Raises SensorError."""
        if info.input.dtype == "int16":
            raise SensorError(
                f"the model {self._file} takes 16-bit integers; export it with an input of float32 or 8 bits"
            )
        try:
            height, width = self.model.fit(info.input.shape, shapes_of(info))
        except ValueError as error:
            raise SensorError(f"the model {self._file} {error}") from None
        if info.kind is Kind.TFLITE and self._size not in {None, (width, height)}:
            raise SensorError(
                f"the model {self._file} takes pictures of {[width, height]}; remove size in [sensor], or export the "
                "model with that size"
            )
        return height, width


def shapes_of(info: ModelInfo) -> dict[str, tuple[int, ...]]:
    """Return the shapes of a model's outputs, by name."""
    return {tensor.name: tensor.shape for tensor in info.outputs or (info.output,)}
