"""The part that runs the published detectors of this device's cameras.

A detector is rolled out like the model of `[model]`, by the same code: its manifest is checked, its files are fetched,
and it has canaries, a trial and a health window. Cameras that name the same detector share its workers, and a version
must suit all of them.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING, Any

from flockmq.features.cameras.detection.published_source import (
    PublishedSource,
    describe_unusable,
)
from flockmq.features.cameras.sensor import CameraSensor
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.parts.base import Part
from flockmq_agent.engine.edge_tpu.ownership import TpuPriority
from flockmq_agent.engine.edge_tpu.runner import EdgeTpuPreference
from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.runtimes.edgetpu import LIBRARY
from flockmq_agent.inference.part import InferencePart
from flockmq_agent.models.rollout.input_fit import ModelInputs
from flockmq_broker.api.runtime import reason_of, run_to_completion

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.parts.base import PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.models.manifest import Manifest


class DetectorsPart(Part):
    """The published detectors of a device without `[ask]` and `[share]`.

    Raises:
        AgentError: A camera's settings cannot be used.
    """

    def __init__(self, context: PartContext) -> None:
        cameras: dict[str, list[CameraSensor]] = {}
        for sensor in context.sensors.values():
            if isinstance(sensor, CameraSensor) and sensor.published_detector:
                cameras.setdefault(sensor.published_detector, []).append(sensor)
        self._detectors = {
            name: _FollowedDetector(context, name, users) for name, users in cameras.items()
        }

    def runs(self) -> PartTasks:
        return {f"detector {name}": detector.run for name, detector in self._detectors.items()}

    async def stop(self) -> None:
        await asyncio.gather(*(detector.client.stop() for detector in self._detectors.values()))

    def report(self, report: dict[str, Any]) -> None:
        report["detectors"] = list(self._detectors)
        for name, detector in self._detectors.items():
            if (state := detector.follower.report()) is not None:
                report["models"][name] = state


class _FollowedDetector:
    """The workers and the rollout of one detector."""

    def __init__(self, context: PartContext, name: str, cameras: Sequence[CameraSensor]) -> None:
        config, inference = context.config, context.parts.require(InferencePart)
        if config.model is not None and config.model.name == name:
            raise ConfigError(
                f"detector in [sensor] and name in [model] are both {name}; give each model a name of its own"
            )
        if any(camera.options.unsigned for camera in cameras):
            if config.tls is not None:
                raise ConfigError(
                    "unsigned in [sensor] is for fleets without identities, but there is [tls]; remove it"
                )
            inference.unsigned_models.add(name)
        self._title = f"the detector {name}"
        library = config.model.edge_tpu_library if config.model is not None else ""
        self.client = FailoverClient(
            num_threads=max(camera.options.threads for camera in cameras),
            edge_tpu=EdgeTpuPreference(self._title, TpuPriority.CAMERA, library=library or LIBRARY),
        )
        self.client.remember_edge_tpu(Path(config.state))
        self.follower = inference.models.follow(
            self.client, name, inputs=ModelInputs(describe_unusable=self._describe_unusable)
        )
        source = PublishedSource(name, self.client, self.follower)
        self._cameras = cameras
        for camera in cameras:
            camera.use_published(source)

    async def run(self) -> None:
        """Keep the detector at the fleet's current version, until cancelled."""
        await self.client.start_with_retries(f"{self._title} is unavailable for now")
        try:
            await self.follower.run()
        except Exception as error:  # the supervisor restarts this task
            self.follower.publish_stopped(f"it has crashed because of a bug: {reason_of(error)}")
            await run_to_completion(self.client.stop())
            raise

    def _describe_unusable(self, manifest: Manifest, running: Manifest | None) -> str:
        reasons = (
            describe_unusable(camera.model_settings, manifest, running) for camera in self._cameras
        )
        return next(filter(None, reasons), "")
