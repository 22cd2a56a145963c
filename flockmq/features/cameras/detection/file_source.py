"""The source of a camera's `model`: a file that runs on this device."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from flockmq.features.cameras.detection.model import ModelDescription, image_size
from flockmq.features.cameras.detection.model_source import DOCTOR_REMEDY, M, ModelSource
from flockmq.features.cameras.detection.shared_worker import LocalModel
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.payloads.resources import ModelUse
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.results import NoModel

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.features.cameras.detection.model_source import Select
    from flockmq.features.cameras.options import Options
    from flockmq_agent.core.interfaces.backend import InputArray
    from flockmq_agent.engine.results import InferenceResult, ModelInfo
    from flockmq_agent.engine.tensors.image_input import Pixels


class FileSource(ModelSource):
    """One camera's use of a model file.

    Args:
        options: The keys of `[sensor]`.
        pixels: How pixels are normalised.

    Raises:
        SensorError: A file cannot be used.
    """

    def __init__(self, options: Options, pixels: Pixels) -> None:
        self.name = Path(options.model).name
        self._title = f"the model {options.model}"
        self._size = None if options.format == "ssd" else options.size
        self.runner = LocalModel.of_device(options, pixels)
        """Runs the model for all cameras of this device that use it."""
        self._loaded: ModelDescription | None = None

    @property
    def remedy(self) -> str:
        """See `ModelSource.remedy`."""
        return DOCTOR_REMEDY

    def adopt(self, info: ModelInfo, select: Select) -> None:
        """Take the model that `runner` has loaded. Raises SensorError if the camera cannot use it."""
        if info.input.dtype == "int16":
            raise SensorError(
                f"{self._title} takes 16-bit integers; export it with an input of float32 or 8 bits"
            )
        outputs = tuple((tensor.name, tensor.shape) for tensor in info.outputs or (info.output,))
        loaded = ModelDescription(self._title, info.input.shape, outputs, info.stated)
        try:
            select(loaded)
        except NoModel as error:
            raise SensorError(error.reason) from None
        height, width = image_size(info.input.shape)
        if info.kind is Kind.TFLITE and self._size not in {None, (width, height)}:
            raise SensorError(
                f"{self._title} expects images of {[width, height]}; remove size in [sensor], or export the "
                "model with that size"
            )
        self._loaded = loaded

    def current(self) -> ModelDescription:
        """See `ModelSource.current`."""
        if self._loaded is None or self.runner.problem:
            raise NoModel(self.runner.problem)
        return self._loaded

    async def infer(
        self, select: Select, fill: Callable[[InputArray], M]
    ) -> tuple[M, InferenceResult]:
        """See `ModelSource.infer`."""
        select(self.current())
        return await self.runner.infer_filled(fill)

    def runs_on(self) -> str:
        """Return the runtime, and why it is not an Edge TPU."""
        return self.runner.runs_on()

    def describe_use(self) -> ModelUse:
        """See `ModelSource.describe_use`."""
        return ModelUse.of(self.name, self.runner.runtime)
