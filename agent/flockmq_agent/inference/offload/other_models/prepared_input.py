"""Keeps an input that was prepared for the published version away from versions that take another one."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.inference.offload.runner import JobAdapter, ModelMisfitError
from flockmq_agent.inference.offload.wire.model_interface import ModelInterface

if TYPE_CHECKING:
    from flockmq_agent.inference.models.manifest import Manifest
    from flockmq_agent.inference.offload.other_models.interfaces import HelperInterfaces
    from flockmq_agent.inference.offload.runner import InferenceJob
    from flockmq_agent.inference.offload.scheduling.worker_selection import RemoteWorker

__all__ = ["PreparedInput"]


class PreparedInput(JobAdapter):
    """A shared detector's frame. During a rollout, the version that answers may have other classes.

    Args:
        published: The version for which the frame was prepared.
        interfaces: Tells what a helper's version takes and gives.
    """

    def __init__(self, published: ModelInterface, interfaces: HelperInterfaces) -> None:
        self._published = published
        self._interfaces = interfaces
        self.asked = published
        """The interface of the version that was asked last, and so of the one that has answered."""

    async def for_helper(self, job: InferenceJob, worker: RemoteWorker) -> InferenceJob:
        """See `JobAdapter.for_helper`. A helper that does not describe its version is taken to run a similar one."""
        return self._adapt(job, await self._interfaces.of(worker, job.due_s) or self._published)

    async def for_this_device(self, job: InferenceJob, manifest: Manifest) -> InferenceJob:
        """See `JobAdapter.for_this_device`."""
        return self._adapt(job, ModelInterface.of(manifest) if manifest.plain else self._published)

    def _adapt(self, job: InferenceJob, running: ModelInterface) -> InferenceJob:
        published = self._published
        if _preparation(running) != _preparation(published):
            raise ModelMisfitError(
                f"it runs version {running.version}, which takes other pictures than the published {published.version}"
            )
        self.asked = running
        return job._replace(output_shape=running.output.shape)


def _preparation(interface: ModelInterface) -> object:
    return interface.input.shape, interface.pixels, interface.detection.format
