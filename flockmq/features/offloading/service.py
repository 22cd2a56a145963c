"""Sets up inference offloading in both directions, as configured by `[share]` and `[ask]` of device.toml.

Each model or stage that this device serves to others has its own worker process, with a lower CPU priority than the
device's other processes. Its versions are rolled out like those of `[model]`: fetched, tested, monitored and, if
necessary, rolled back.
"""

from __future__ import annotations

import asyncio
import os
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq.features.offloading.client import OffloadingClient
from flockmq.features.offloading.fleet_models import SharedModels
from flockmq.features.offloading.other_models.consultant import Consultant
from flockmq.features.offloading.other_models.interfaces import HelperInterfaces
from flockmq.features.offloading.privacy import FILE, Privacy, PrivacyBudget
from flockmq.features.offloading.runner import JobRunner
from flockmq.features.offloading.scheduling.status import (
    OffloadTarget,
    describe,
    offload_targets,
)
from flockmq.features.offloading.scheduling.worker_selection import (
    RemoteWorkerSelector,
    SelectionPenalties,
)
from flockmq.features.offloading.serving.second_worker import SecondWorker
from flockmq.features.offloading.serving.served_model import ServedModel
from flockmq.features.offloading.serving.stage_inputs import StageInputs, describe_mismatch
from flockmq.features.offloading.strategies.experts import ExpertsPlan
from flockmq.features.offloading.strategies.lowest_latency import LowestLatencyPlan
from flockmq.features.offloading.strategies.staged import StagedPlan, stage_problems
from flockmq.features.offloading.strategies.student_first import (
    StudentFirstPlan,
    margin_uncertainty,
)
from flockmq.features.offloading.strategies.voting import VotingPlan
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.contract.payloads.resources import ModelUse
from flockmq_agent.core.interfaces.features import KnowsDoubt
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.reports.fields import (
    OffloadedModelStatus,
    OffloadingStatus,
    ServedModelStatus,
)
from flockmq_agent.core.reports.process_usage import battery_percent, memory_free_mb
from flockmq_agent.engine.edge_tpu.ownership import TpuPriority
from flockmq_agent.engine.edge_tpu.runner import EdgeTpuPreference
from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.limits import InferenceLimits
from flockmq_agent.engine.runtimes.onnx import GPU
from flockmq_agent.inference.consumers import Consumers
from flockmq_agent.inference.result_topic import ResultTopic
from flockmq_agent.models.published_models import PublishedModels

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from flockmq.features.offloading.scheduling.worker_selection import RemoteWorker
    from flockmq.features.offloading.strategies.base import OffloadPlan
    from flockmq.features.offloading.teacher_answer import TeacherAnswer
    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.interfaces.features import Features, InputOrigin
    from flockmq_agent.core.optional_names.offloading import AskConfig, ShareConfig
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.engine.results import ModelInfo
    from flockmq_agent.engine.tensors.picture_tensor import PictureAtSize
    from flockmq_agent.models.manager import DeviceModels
    from flockmq_agent.models.manifest import Manifest
    from flockmq_agent.models.rollout.acceptance import AcceptedManifest
    from flockmq_agent.models.rollout.follower import ModelFollower
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.node import RpcEndpoint


NICE: Final = 5
"""Niceness of workers that serve other devices. Under contention they get a third of the CPU time of a local worker."""
ACCELERATORS: Final = {"Edge TPU": "edgetpu", "GPU": GPU}
"""Maps each accelerator's name to a substring of the names of the runtimes that use it."""


class OffloadManager:
    """Owns the served models, the job runner and the offloading client of one device.

    Args:
        config: The device's configuration.
        local_device: This device.
        calls: The device's RPC layer.
        world: The device's world.
        models: Tracks and rolls out model versions.
        main: The follower of the model in `[model]`; None if there is no such model.
        stage_inputs: The `inputs` of `[share]`, if it has any.
    """

    def __init__(
        self,
        config: Config,
        local_device: LocalDevice,
        calls: RpcEndpoint,
        world: World,
        models: DeviceModels,
        main: ModelFollower | None,
        stage_inputs: StageInputs | None,
    ) -> None:
        self._device = config.device
        self._models = models
        self._config = config
        self._local_device = local_device
        self._stage_inputs = stage_inputs
        self._main = main
        self._main_name = config.model.name if config.model is not None else ""
        self._ask = config.ask
        self._has_detector = any(
            {"source", "detector"} <= sensor.options.keys() for sensor in config.sensors
        )
        self._client: OffloadingClient | None = None
        """The offloading client of the device's own model."""
        self._clients: list[FailoverClient] = []
        self.runs: dict[str, Callable[[], Awaitable[None]]] = {}
        """For each served model, the task that starts its worker and tracks its versions. Cancel these before `stop`.
        """
        self._served: list[ServedModel] = []
        if config.share is not None:
            self._serve_others(config.share)
        penalties, privacy = SelectionPenalties(), None
        if config.ask is not None:
            self._serve_itself(config.ask)
            penalties = SelectionPenalties(
                config.ask.battery_penalty_ms, config.ask.heat_penalty_ms
            )
            protect = config.ask.privacy
            if protect is not None:
                path = Path(config.state) / FILE
                budget = PrivacyBudget(path, protect.epsilon_per_day, local_device.now_ms)
                privacy = Privacy(protect, budget)
        self._privacy = privacy
        self.helpers = RemoteWorkerSelector(penalties)
        self.runner = JobRunner(local_device, calls, world, self.helpers, self._served, privacy)
        published = PublishedModels(local_device)
        self._interfaces = HelperInterfaces(published, calls)
        self.models = SharedModels(published, self.runner, self._interfaces)
        """The interface through which this device's sensors and programs run models by name."""
        self._consultant: Consultant | None = None
        self.on_teacher_answer: Callable[[TeacherAnswer], None] = lambda _: None
        """Gets each usable answer of the teacher, before it is published. It must neither block nor raise."""

    async def stop(self) -> None:
        """Stop the workers."""
        await asyncio.gather(*(client.stop() for client in self._clients))

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield what is wrong with helpers, and with the inputs and the results of last stages."""
        yield from (miss.problem for miss in self.runner.lasting_misses())
        yield from stage_problems(self._config, self._manifest())
        if self._has_detector and self._ask is None:
            yield ProblemFinding(
                "model", "a camera's frames may leave this device",
                "with [share], its detector runs on whichever device shares it",
                "add [ask] to device.toml if you want that, or remove [share] to run the detector only here", NOTE,
                about="detector/share",
            )  # fmt: skip
        if self._consultant is not None:
            yield from self._consultant.problems()
        if self._stage_inputs is not None:
            yield from self._stage_inputs.problems()
        for served in self._served:
            yield from served.problems()

    def offered(self) -> frozenset[tuple[str, str, bool]]:
        """Return the parts of this device's offers whose change other devices must learn at once."""
        offers = (served.offer() for served in self._served)
        return frozenset(
            (offer.id, offer.version, offer.jpeg) for offer in offers if offer is not None
        )

    @property
    def served_others(self) -> int:
        """The number of answers that this device has computed for others."""
        return sum(served.served for served in self._served)

    @property
    def shares(self) -> list[str]:
        """The names of the models that this device serves."""
        return list(dict.fromkeys(served.model for served in self._served))

    def client(
        self,
        ask: AskConfig,
        own: FailoverClient,
        origin: Callable[[Any], InputOrigin],
        features: Features,
        picture: Callable[[], PictureAtSize | None],
    ) -> OffloadingClient:
        """Create the offloading client, with the plan that `[ask]` selects.

        Args:
            ask: `[ask]` of device.toml.
            own: Runs the device's own model.
            origin: Returns the capture time and age of an input, given the result of `fill`.
            features: The model's features, which may provide an uncertainty measure.
            picture: Returns the picture behind the input that was just filled, if it is one.
        """
        self._consultant = consultant = Consultant(ask, self.runner, self.helpers, self._interfaces)
        plan: OffloadPlan
        if ask.stages:
            plan = StagedPlan(self.runner, ask.stages)
        elif ask.voters > 1:
            plan = VotingPlan(self.runner, self.helpers, ask.voters, ask.combine)
        elif ask.teacher is not None:
            uncertainty = features.doubt if isinstance(features, KnowsDoubt) else margin_uncertainty
            plan = StudentFirstPlan(
                self._device, consultant, ask.teacher, ask.teacher_share, uncertainty, self._pass_on
            )
        elif ask.gate is not None:
            plan = ExpertsPlan(consultant, ask.gate, ask.experts, ask.experts_at_once)
        else:
            plan = LowestLatencyPlan(self.runner)

        self._client = OffloadingClient(
            own, self._manifest, plan, ask.deadline_ms, origin, ask.decide_at, picture
        )
        return self._client

    def add_offers(self, resources: Resources) -> Resources:
        """Return the device's resource report with its offers, and the runtimes of the served models."""
        others = (served for served in self._served if served.name != self._main_name)
        uses = tuple(ModelUse.of(served.name, served.runtime) for served in others)
        resources = msgspec.structs.replace(resources, other_models=uses)
        offers = tuple(offer for served in self._served if (offer := served.offer()) is not None)
        if not offers:
            return resources
        used = " ".join(served.runtime for served in self._served)
        accelerators = tuple(name for name, mark in ACCELERATORS.items() if mark in used)
        return msgspec.structs.replace(
            resources,
            cores=os.cpu_count() or 1,
            memory_free_mb=memory_free_mb(),
            accelerators=accelerators,
            battery_percent=battery_percent(),
            serves=offers,
        )

    def report(self) -> OffloadingStatus:
        """Return the offloading status: served models, requested models, remote workers and privacy budget."""
        own_ms = self._client.own_ms if self._client is not None else 0.0
        targets = [OffloadTarget(name, name, dtype=self._dtype(name)) for name in self.models.asked]
        if self._ask is not None and self._wants_help_with_own_model(self._ask):
            active = self._active(self._main)
            manifest = active.manifest if active is not None else None
            targets += offload_targets(self._ask, manifest, own_ms)
        return OffloadingStatus(
            serves={
                served.name: ServedModelStatus(
                    version=served.manifest.version if served.manifest is not None else None,
                    why_not=served.why_not,
                    runtime=served.runtime,
                    processor=served.processor,
                    waiting=served.waiting,
                    served=served.served,
                    refused={str(why): times for why, times in served.refused.items()},
                )
                for served in self._served
            },
            helped=self.runner.helped,
            asks={target.name: self._describe(target) for target in targets},
            helpers=self.helpers.report(time.monotonic()),
            privacy_left=self._privacy.budget.left if self._privacy is not None else None,
        )

    # Internal.

    def _wants_help_with_own_model(self, ask: AskConfig) -> bool:
        """Return False if `[ask]` is evidently there for other models, such as a camera's detector."""
        has_plan = ask.stages or ask.voters > 1 or ask.teacher or ask.experts
        has_other_use = self._has_detector or self.models.asked.keys() - {self._main_name}
        return bool(has_plan or not has_other_use or self._ranked(self._main_name))

    def _pass_on(self, answer: TeacherAnswer) -> None:
        self.on_teacher_answer(answer)

    def _manifest(self) -> Manifest | None:
        """Return the manifest of the version that `[model]` runs; None if none runs or it cannot be offloaded."""
        active = self._active(self._main)
        if active is None:
            return None
        in_stages = self._ask is not None and self._ask.stages and active.manifest.stages
        return active.manifest if active.manifest.is_single_tensor or in_stages else None

    def _dtype(self, name: str) -> str:
        """Return the type of a published model's input; empty if there is no such model."""
        manifest = self.models.manifest(name)
        return (
            manifest.inputs[0].dtype if manifest is not None and manifest.is_single_tensor else ""
        )

    def _describe(self, target: OffloadTarget) -> OffloadedModelStatus:
        """Return the remote workers for a target, and the reason if it is not offloaded."""
        why_not = self._privacy.why_not(target.dtype) if self._privacy is not None else ""
        return (
            OffloadedModelStatus(devices={}, why_not=why_not)
            if why_not
            else describe(target, self._ranked, self.runner.lasting_misses())
        )

    def _ranked(self, id_or_name: str) -> list[RemoteWorker]:
        return self.runner.ranked(id_or_name, 0)

    def _serve_others(self, share: ShareConfig) -> None:
        for name in share.models or (self._main_name,):
            model, _, stage = name.partition("/")
            preference = EdgeTpuPreference(f"the shared model {name}", TpuPriority.SHARED)
            edge_tpu = preference if share.edge_tpu == "auto" else None
            self._serve(model, stage, share.threads, edge_tpu, share.waiting_max, shared=True)

    def _serve_itself(self, ask: AskConfig) -> None:
        """Load the stages and the gate that `[ask]` needs on this device."""
        needed = [(self._main_name, stage) for stage in ask.stages]
        if ask.gate is not None:
            needed.append((ask.gate, ""))
        already_served = {(served.model, served.stage) for served in self._served}
        for model, stage in needed:
            if (model, stage) not in already_served:
                self._serve(model, stage, 1, None, 0, shared=False)

    def _serve(
        self,
        model: str,
        stage: str,
        threads: int,
        edge_tpu: EdgeTpuPreference | None,
        waiting_max: int,
        *,
        shared: bool,
    ) -> None:
        nice = NICE if shared else 0
        consumers = Consumers(self._config, model)
        for path in self._stage_inputs.paths if self._stage_inputs else ():
            consumers.add("an input of [share]", path)

        def describe_silenced(info: ModelInfo, running: ModelInfo | None) -> str:
            return consumers.describe_silenced(running.outputs, info.outputs) if running else ""

        if self._main is not None and model == self._main_name and not stage:
            client = FailoverClient(InferenceLimits(), num_threads=threads, nice=nice)
            second = SecondWorker(client, self._models.library, lambda: self._active(self._main))
            running, run = (lambda: second.running), second.run
        else:
            client = FailoverClient(
                InferenceLimits(),
                num_threads=threads,
                edge_tpu=edge_tpu,
                nice=nice,
                foreign_inputs=shared,
            )
            follower = self._models.follow(
                client,
                model,
                stage,
                describe_mismatch=lambda info: (
                    describe_mismatch(self._stage_inputs, info) if stage else ""
                ),
                describe_silenced=describe_silenced,
            )
            running, run = (lambda: self._active(follower)), follower.run
        served = ServedModel(
            self._device,
            model,
            stage,
            client,
            running,
            waiting_max,
            shared=shared,
            inputs=self._stage_inputs,
            results=ResultTopic(self._local_device, model, consumers),
        )
        self._clients.append(client)
        self._served.append(served)
        self.runs[f"serving {served.name}"] = partial(self._run, client, run)

    @staticmethod
    def _active(follower: ModelFollower | None) -> AcceptedManifest | None:
        return follower.active if follower is not None else None

    async def _run(self, client: FailoverClient, run: Callable[[], Awaitable[None]]) -> None:
        """Start a worker, retrying until it starts, and then run the task that tracks its versions."""
        await client.start_with_retries(
            f"{self._device} cannot run models for other devices for now"
        )
        try:
            await run()
        except Exception:
            await client.stop()  # the supervisor restarts this task, which starts the client again
            raise
