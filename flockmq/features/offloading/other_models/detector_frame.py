"""Prepares a camera's frame for whichever version of a shared detector is asked.

During a rollout, or after a failed trial, a helper runs another version than the published one. It may have another
size, scaling, format or classes. The frame travels as a tensor, since JPEG would change what the detector finds.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, TypeAlias

from msgspec.structs import replace

from flockmq.features.offloading.runner import JobAdapter, ModelMismatchError
from flockmq.features.offloading.serving.served_model import JobRefusedError
from flockmq.features.offloading.wire.model_interface import ModelInterface
from flockmq.features.offloading.wire.tensors import PackedTensor
from flockmq_agent.engine.results import NoModel

if TYPE_CHECKING:
    from flockmq.features.offloading.other_models.interfaces import HelperInterfaces
    from flockmq.features.offloading.runner import InferenceJob
    from flockmq.features.offloading.scheduling.worker_selection import RemoteWorker

PrepareFrame: TypeAlias = Callable[[ModelInterface], PackedTensor]
"""Returns the newest frame as the input of a version. Raises NoModel if the camera cannot use that version."""


class DetectorFrame(JobAdapter):
    """One request to a shared detector.

    Args:
        published: The detector's published version, for which the frame is prepared first.
        prepare: Prepares the frame.
        interfaces: Tells what a helper's version takes and gives.
    """

    def __init__(
        self, published: ModelInterface, prepare: PrepareFrame, interfaces: HelperInterfaces
    ) -> None:
        self._published = published
        self._prepare = prepare
        self._interfaces = interfaces
        self._prepared_for = published
        self.packed = prepare(published)
        self._asked: ModelInterface | None = None
        """The version that was asked last; None if its device does not describe it."""

    async def for_helper(self, job: InferenceJob, worker: RemoteWorker) -> InferenceJob:
        """See `JobAdapter.for_helper`."""
        return self._adapt(job, await self._interfaces.of(worker, job.due_s, is_detector=True))

    async def for_this_device(
        self, job: InferenceJob, running: ModelInterface | None
    ) -> InferenceJob:
        """See `JobAdapter.for_this_device`."""
        return self._adapt(job, running)

    def interface_of(self, answered: str) -> ModelInterface:
        """Return the interface of the version that has answered.

        Raises:
            JobRefusedError: The helper has just changed to a version for which the frame was not prepared.
        """
        if (
            self._asked is None
        ):  # a version that is not described is taken to be like the published one
            return self._published
        for interface in (self._asked, self._published):
            if interface.version == answered and _preparation(interface) == _preparation(
                self._asked
            ):
                return interface
        raise JobRefusedError("busy", "its version has just changed")

    def _adapt(self, job: InferenceJob, running: ModelInterface | None) -> InferenceJob:
        self._asked, version = running, running or self._published
        before = self._prepared_for
        if replace(version, stated=before.stated, own_keys=before.own_keys) != before:
            try:
                self.packed = self._prepare(version)
            except NoModel as error:
                raise ModelMismatchError(f"in version {version.version}, {error.reason}") from None
            self._prepared_for = version
        return job._replace(packed=self.packed)


def _preparation(interface: ModelInterface) -> object:
    return interface.input.shape, interface.pixels, interface.channels, interface.detection.format
