"""The inference part of a device with `[share]` or `[ask]`."""

# ruff: noqa: D102 - `Part` documents the overridden methods

import asyncio
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

from flockmq.features.offloading.service import OffloadManager
from flockmq.features.offloading.serving.stage_inputs import StageInputs
from flockmq_agent.contract.messages import Resources
from flockmq_agent.core.optional_names.fleet_models import HasFleetModels
from flockmq_agent.core.parts.base import Listeners, PartTasks
from flockmq_agent.core.parts.context import PartContext
from flockmq_agent.core.parts.events import ResourcesChangedEvent
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.inference.part import InferencePart
from flockmq_agent.world.values.paths import ValuePath

OFFERS_S: Final = 1.0
"""Interval at which the device checks whether the set of models that it offers to other devices has changed."""


class OffloadingPart(InferencePart, HasFleetModels):
    """Extends inference by the models that this device runs for others, and those that it asks others to run."""

    def __init__(self, context: PartContext) -> None:
        super().__init__(context)
        config, world, own = context.config, context.world, self._own_model
        share, ask, follower = config.share, config.ask, own.follower if own else None
        self._stage_inputs = StageInputs(share, world) if share and share.inputs else None
        self.shared_inference = shared = OffloadManager(
            config,
            context.local_device,
            self.calls,
            world,
            self.models,
            follower,
            self._stage_inputs,
        )
        self.fleet_models = shared.models
        if ask is not None and own is not None:
            own.run_through(
                partial(shared.client, ask),
                is_split=bool(ask.stages),
                is_published_elsewhere=ask.decide_at is not None,
            )
        for client in self.models.clients:
            if own is None or client is not own.client:
                client.remember_edge_tpu(Path(config.state))

    def count_results(self) -> int:
        return super().count_results() + self.shared_inference.served_others

    def input_paths(self) -> Iterator[tuple[str, ValuePath]]:
        yield from super().input_paths()
        for path in self._stage_inputs.paths if self._stage_inputs is not None else ():
            yield "an input of [share]", path

    def listens(self) -> Listeners:
        inputs = self._stage_inputs
        return {**super().listens(), **(dict.fromkeys(inputs.kinds, inputs.hear) if inputs else {})}

    def reads(self, topic: str) -> bool:
        inputs = self._stage_inputs
        return (inputs is not None and inputs.reads(topic)) or super().reads(topic)

    def runs(self) -> PartTasks:
        return {**super().runs(), **self.shared_inference.runs, "offers": self._watch_offers}

    async def stop(self) -> None:
        await super().stop()
        await self.shared_inference.stop()

    def report(self, report: dict[str, Any]) -> None:
        super().report(report)
        report["together"] = self.shared_inference.report()
        report["shares"] = self.shared_inference.shares

    def problems(self) -> list[ProblemFinding]:
        return [*super().problems(), *self.shared_inference.problems()]

    def resources(self, resources: Resources) -> Resources:
        return self.shared_inference.add_offers(super().resources(resources))

    async def _watch_offers(self) -> None:
        before: frozenset[object] = frozenset()
        while True:
            await asyncio.sleep(OFFERS_S)
            if (offered := self.shared_inference.offered()) != before:
                before = offered
                self._emit(ResourcesChangedEvent())
