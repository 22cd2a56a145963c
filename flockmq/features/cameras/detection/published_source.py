"""The source of a camera's `detector`: a published model that runs on this device. No frame leaves the device.

Every frame is prepared for the version that examines it, which after a failure in the health window is the previous
one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq.features.cameras.detection.detections import match_names
from flockmq.features.cameras.detection.model import DetectionModel, ModelDescription
from flockmq.features.cameras.detection.model_source import (
    DOCTOR_REMEDY,
    PUBLISH_REMEDY,
    M,
    ModelSource,
)
from flockmq_agent.contract.payloads.resources import ModelUse
from flockmq_agent.contract.text.model_states import state_phrase
from flockmq_agent.engine.results import NoModel
from flockmq_agent.models.label_files.label_notations import is_placeholder

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.features.cameras.detection.model import ModelSettings
    from flockmq.features.cameras.detection.model_source import Select
    from flockmq_agent.core.interfaces.backend import InputArray
    from flockmq_agent.engine.failover_client import FailoverClient
    from flockmq_agent.engine.results import InferenceResult, ModelInfo
    from flockmq_agent.models.manifest import Manifest
    from flockmq_agent.models.rollout.follower import ModelFollower


class PublishedSource(ModelSource):
    """Runs a published detector for all cameras of this device that use it.

    Args:
        name: The model's name.
        client: Runs the model.
        follower: Rolls out its versions.
    """

    def __init__(self, name: str, client: FailoverClient, follower: ModelFollower) -> None:
        self.name = name
        self._client = client
        self._follower = follower

    @property
    def remedy(self) -> str:
        """See `ModelSource.remedy`."""
        status = self._follower.status
        if self._client.start_problem:
            return DOCTOR_REMEDY
        if status is not None and status.state in {"missing", "waiting"}:
            return "wait for its files and its canaries; see the device's log if this persists"
        if status is not None or self._follower.refused:
            return "publish a corrected version, or correct the camera in device.toml"
        return PUBLISH_REMEDY

    def current(self) -> ModelDescription:
        """See `ModelSource.current`."""
        return self._describe(self._client.in_use)

    async def infer(
        self, select: Select, fill: Callable[[InputArray], M]
    ) -> tuple[M, InferenceResult]:
        """See `ModelSource.infer`."""
        self.current()  # the client cannot tell why it has no version
        return await self._client.infer_filled(
            fill, is_reading=False, pixels_for=lambda info: select(self._describe(info)).pixels
        )

    def runs_on(self) -> str:
        """Return the runtime, and why it is not the device's Edge TPU."""
        return self._client.describe_runtime(expects_edge_tpu=self._client.wants_compiled)

    def describe_use(self) -> ModelUse:
        """See `ModelSource.describe_use`."""
        return ModelUse.of(self.name, self._client.describe_runtime())

    def _describe(self, info: ModelInfo | None) -> ModelDescription:
        """Describe the version of a loaded file. Raises NoModel."""
        status, refused = self._follower.status, self._follower.last_refused
        if info is not None and (manifest := self._follower.manifest_of(info.sha256)):
            return ModelDescription.of_version(manifest, info.stated)
        if self._client.start_problem:
            raise NoModel(f"{self.name} cannot run: {self._client.start_problem}")
        if status is not None:
            raise NoModel(
                f"version {status.version} of {self.name} {state_phrase(status.state)}: {status.reason}"
            )
        if refused:
            raise NoModel(f"a version of {self.name} was refused: {refused}")
        raise NoModel(f"no version of {self.name} is published")


def describe_unusable(settings: ModelSettings, manifest: Manifest, running: Manifest | None) -> str:
    """Return why a camera cannot change from the running version to another; empty if it can."""
    try:
        model = DetectionModel(ModelDescription.of_version(manifest), settings)
    except ValueError as error:
        return f"it is not a usable detector: it {error}"
    if (
        model.missing_kind and not manifest.rollout.is_urgent
    ):  # after going back, the status names it
        return f"it is missing a class that a camera needs: {model.missing_kind}"
    if running is None or settings.kinds or manifest.may_change_outputs_of(running):
        return ""
    # Any device may read what this camera reports, so only `kinds` or an operator can say that a class may go.
    before = running.detection.labels or (settings.labels.names.values() if settings.labels else ())
    _, lost = match_names((name for name in before if not is_placeholder(name)), model.names)
    if not lost:
        return ""
    return (
        f'it is missing the class "{lost[0]}", which a camera reports; correct its labels, list the classes that you '
        "need as kinds in [sensor], or publish with --ignore-readers"
    )
