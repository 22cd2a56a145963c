"""Runs models of the fleet by name, for sensors and Python programs of this device."""

from __future__ import annotations

import asyncio
import time
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.features.offloading.other_models.detector_frame import DetectorFrame
from flockmq.features.offloading.other_models.interfaces import HelperInterfaces
from flockmq.features.offloading.runner import InferenceJob, JobRunner
from flockmq.features.offloading.scheduling.worker_selection import (
    RemoteWorkerSelector,
    SelectionPenalties,
)
from flockmq.features.offloading.serving.served_model import JobRefusedError
from flockmq.features.offloading.wire.model_interface import ModelInterface
from flockmq.features.offloading.wire.tensors import PackedTensor, WireTensorInfo
from flockmq_agent.contract.errors import NoAnswer
from flockmq_agent.core.optional_names.fleet_models import Answered
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.engine.tensors.named_arrays import array_for
from flockmq_agent.models.published_models import PublishedModels

if TYPE_CHECKING:
    from collections.abc import Iterator

    import numpy.typing as npt

    from flockmq.features.offloading.other_models.detector_frame import PrepareFrame
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.models.manifest import Manifest, Tensor
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.node import RpcEndpoint

DISCOVERY_S: Final = 10.0
"""Time after start-up by which a device has received all offers. They are published every 5 s, and links take a moment
to connect."""
POLL_S: Final = 0.05


class SharedModels:
    """The models that this device and other devices share.

    Args:
        published: Provides the models' current versions.
        runner: Runs the jobs.
        interfaces: Tells what the versions of helpers take and give.
    """

    def __init__(
        self, published: PublishedModels, runner: JobRunner, interfaces: HelperInterfaces
    ) -> None:
        self._interfaces = interfaces
        self._published = published
        self._runner = runner
        self._started_s = time.monotonic()
        self.asked: dict[str, None] = {}
        """The names of the models that were requested, as an ordered set."""

    def manifest(self, name: str) -> Manifest | None:
        """Return the manifest of a model's current version; None if there is none."""
        return self._published.manifest(name)

    async def infer(self, name: str, values: npt.ArrayLike, *, deadline_ms: float) -> Answered:
        """Run a model on the device that answers soonest.

        Args:
            name: The model's name.
            values: The input: real numbers, or the quantised integers that the model file expects.
            deadline_ms: How long the answer may take.

        Raises:
            NoAnswer: No device answers in time, or the input does not fit the model.
        """
        due_s = time.monotonic() + deadline_ms / 1000
        await self._wait_for(name, due_s)
        manifest = self._published.manifest(name)
        if manifest is None:
            self.asked.pop(name, None)
            raise NoAnswer(f"no version of {name} is published; use `flockmq model publish`")
        if manifest.why_not_shared:
            raise NoAnswer(f"{name} cannot be run on other devices: {manifest.why_not_shared}")
        self.asked[name] = None
        job = InferenceJob(
            packed_input(name, manifest.inputs[0], values), due_s, time.monotonic(), model=name
        )
        with _as_no_answer(name):
            result = await self._runner.run(job)
            return Answered(result.values(manifest.outputs[0].shape), result.steps[-1].device)

    async def detect(
        self, manifest: Manifest, prepare: PrepareFrame, *, deadline_ms: float
    ) -> tuple[Answered, ModelInterface]:
        """Run a detector on the frame that `prepare` gives. Raises NoAnswer, and whatever `prepare` raises.

        Returns:
            The answer, and the interface of the version that has given it.
        """
        name, due_s = manifest.name, time.monotonic() + deadline_ms / 1000
        frame = DetectorFrame(ModelInterface.of(manifest), prepare, self._interfaces)
        await self._wait_for(name, due_s)
        self.asked[name] = None
        job = InferenceJob(frame.packed, due_s, time.monotonic(), model=name, adapter=frame)
        with _as_no_answer(name):
            result = await self._runner.run(job)
            step = result.steps[-1]
            interface = frame.interface_of(step.version)
            return Answered(result.values(interface.output.shape), step.device), interface

    async def _wait_for(self, name: str, due_s: float) -> None:
        """Shortly after start-up, wait until this device knows whether any device runs the model.

        Raises:
            NoAnswer: The deadline passed first.
        """
        while time.monotonic() < self._started_s + DISCOVERY_S and not self._availability_known(
            name
        ):
            if time.monotonic() >= due_s:
                raise NoAnswer(
                    f"this device has just started, and knows no device yet that runs {name}; ask again, or allow "
                    f"{DISCOVERY_S:.0f} s"
                )
            await asyncio.sleep(POLL_S)

    def _availability_known(self, name: str) -> bool:
        """Return whether waiting can end: some device runs the model, or it is clear that none can answer."""
        manifest, served = self._published.manifest(name), self._runner.served(name)
        if manifest is None:
            return not self._published.joining
        runs_here = served is not None and bool(served.id)
        return runs_here or bool(manifest.why_not_shared or self._runner.ranked(name, 0))


def models_of_others(local_device: LocalDevice, calls: RpcEndpoint, world: World) -> SharedModels:
    """Return the shared models for a member of the fleet that runs none itself."""
    runner = JobRunner(local_device, calls, world, RemoteWorkerSelector(SelectionPenalties()), [])
    published = PublishedModels(local_device)
    return SharedModels(published, runner, HelperInterfaces(published, calls))


def packed_input(name: str, tensor: Tensor, values: npt.ArrayLike) -> PackedTensor:
    """Return real numbers, or quantised integers, as the input of the model `name`. Raises NoAnswer."""
    try:
        model_input = np.asarray(values)
        if model_input.dtype.kind not in "biuf":  # such as a row from a CSV file or a database
            model_input = model_input.astype(np.float64)
    except (TypeError, ValueError, OverflowError) as error:
        raise NoAnswer(f"the input for {name} is not an array of numbers: {error}") from None
    try:
        array = array_for(model_input, tensor.info, f"the input for {name}")
    except InputRefused as refused:
        raise NoAnswer(refused.reason) from None
    # The caller may reuse its array while the job waits.
    return PackedTensor(WireTensorInfo.of(tensor), values=array.copy())


@contextmanager
def _as_no_answer(name: str) -> Iterator[None]:
    try:
        yield
    except JobRefusedError as refusal:
        raise NoAnswer(f"no answer from {name}: {refusal.reason}") from None
