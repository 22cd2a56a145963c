"""The source of a camera's `detector` with `[ask]` or `[share]`: the devices that share the published model.

The model is requested by name. A helper may run another version than the published one, and describes that itself.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING

import numpy as np

from flockmq.features.cameras.detection.formats import JOINED
from flockmq.features.cameras.detection.model import MODELS_MAX, ModelDescription
from flockmq.features.cameras.detection.model_source import PUBLISH_REMEDY, M, ModelSource
from flockmq.features.offloading.fleet_models import packed_input
from flockmq.features.offloading.wire.model_interface import ModelInterface
from flockmq_agent.contract.errors import NoAnswer, SensorError
from flockmq_agent.contract.payloads.resources import ModelUse
from flockmq_agent.core.interfaces.backend import InvokeFailed
from flockmq_agent.engine.results import InferenceResult, ModelInfo, NoModel
from flockmq_agent.engine.tensors.image_input import PixelConverter

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.features.cameras.detection.model_source import Select
    from flockmq.features.offloading.fleet_models import SharedModels
    from flockmq.features.offloading.wire.tensors import PackedTensor
    from flockmq_agent.core.interfaces.backend import InputArray
    from flockmq_agent.models.manifest import Manifest


class RemoteSource(ModelSource):
    """One camera's use of a shared detector.

    Args:
        name: The model's name.
        deadline_ms: How long to wait for an answer.
    """

    def __init__(self, name: str, deadline_ms: float) -> None:
        self.name = name
        self.models: SharedModels | None = None
        """The client for the fleet's shared models; set it before the camera starts."""
        self._deadline_ms = deadline_ms
        self._converter = lru_cache(MODELS_MAX)(PixelConverter)
        self._helper: str | None = None
        """The device that has answered last."""

    @property
    def remedy(self) -> str:
        """See `ModelSource.remedy`."""
        return PUBLISH_REMEDY

    def current(self) -> ModelDescription:
        """See `ModelSource.current`."""
        return self._describe(ModelInterface.of(self._published()))

    async def infer(
        self, select: Select, fill: Callable[[InputArray], M]
    ) -> tuple[M, InferenceResult]:
        """See `ModelSource.infer`."""
        manifest = self._published()
        assert self.models is not None, "_published() checked it"
        filled: list[M] = []

        def prepare(version: ModelInterface) -> PackedTensor:
            convert = self._converter(version.input.info, select(self._describe(version)).pixels)
            picture = np.empty(version.input.shape, np.uint8)
            filled.append(fill(picture))
            return packed_input(self.name, version.input, convert.convert(picture))

        try:
            (output, self._helper), answered = await self.models.detect(
                manifest, prepare, deadline_ms=self._deadline_ms
            )
        except NoAnswer as error:
            raise InvokeFailed(str(error)) from None
        select(self._describe(answered))
        content = manifest.variants[0].content
        tensors = (
            tensor.info._replace(name=JOINED) for tensor in (answered.input, answered.output)
        )
        info = ModelInfo(content.sha256, content.size_bytes, next(tensors), next(tensors))
        return filled[-1], InferenceResult(output, 0, info)

    def runs_on(self) -> str:
        """Return the device that has answered last."""
        return self._helper or ""

    def describe_use(self) -> ModelUse:
        """See `ModelSource.describe_use`."""
        return ModelUse(self.name, helper=self._helper)

    def _published(self) -> Manifest:
        """Return the manifest of the model's current version. Raises NoModel, SensorError."""
        if self.models is None:
            raise SensorError(
                f"[sensor] has both model and detector; remove model to run the published {self.name} on this device, "
                "or add [ask] to device.toml so that other devices run it"
            )
        manifest = self.models.manifest(self.name)
        if manifest is None:
            raise NoModel(f"no version of {self.name} is published")
        if not manifest.is_single_tensor:
            raise NoModel(
                f"{self.name} has several inputs or outputs; pack it again with --format, such as --format detr"
            )
        return manifest

    def _describe(self, version: ModelInterface) -> ModelDescription:
        return ModelDescription(
            f"version {version.version} of {self.name}",
            version.input.shape,
            ((JOINED, version.output.shape),),
            version.stated,
            version.detection,
            version.pixels,
            may_be_renamed="labels" not in version.own_keys,
            own_keys=version.own_keys,
            channels=version.channels,
        )
