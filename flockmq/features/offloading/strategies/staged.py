"""Split inference: runs a model in stages on several devices.

Use it if raw data must not leave this device, or if another device needs the result.
"""

from __future__ import annotations

from itertools import takewhile
from typing import TYPE_CHECKING

from flockmq.features.offloading.cutting.model_file import has_fine_grid
from flockmq.features.offloading.serving.served_model import JobRefusedError
from flockmq.features.offloading.strategies.base import OffloadPlan, answer_with_fallback
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.engine.tensors.image_input import picture_layout

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from flockmq.features.offloading.query import OffloadQuery
    from flockmq.features.offloading.runner import JobRunner
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.engine.results import InferenceResult
    from flockmq_agent.models.manifest import Manifest


def stage_problems(config: Config, running: Manifest | None) -> Iterator[ProblemFinding]:
    """Yield the ways in which pictures leave a device that runs the first stages of the version `running`."""
    if config.model is None or config.ask is None or not config.ask.stages:
        return
    for name, table in config.model.picture_inputs.items():
        if (topic := table.get("pictures")) and not topic.startswith("local/"):
            yield ProblemFinding(
                "model", f"the images on {topic} leave this device, although it runs the first stage",
                "the mesh carries every topic that is not below local/",
                f"publish them on local/{topic}, and write that in inputs.{name} of [model]", about=f"inputs.{name}",
            )  # fmt: skip
    if running is None or not running.stages or not config.model.takes_pictures:
        return
    layout, local = picture_layout(running.stages[0].input.info), config.ask.stages
    remote = next((stage for stage in running.stages if stage.name not in local), None)
    is_sent = remote is not None and remote is not running.stages[0]
    if layout and remote and is_sent and has_fine_grid(remote.input.shape, layout):
        yield ProblemFinding(
            "model", f"images can be restored from what this device sends to the stage {remote.name}",
            f"model {running.name} is cut early, at a tensor of shape {remote.input.shape}",
            "cut it after the tensors that `flockmq model cuts` marks as early", NOTE, about=f"{running.name}/cut",
        )  # fmt: skip


class StagedPlan(OffloadPlan):
    """Runs the first stages locally and offloads the rest. The whole model runs locally as the fallback.

    A model whose last stage takes inputs of its own device has no fallback, since this device lacks them.

    Args:
        runner: Runs the stages.
        names: The stages that must run locally. Their inputs never leave the device.
    """

    def __init__(self, runner: JobRunner, names: Collection[str]) -> None:
        self._runner = runner
        self._names = names

    async def answer(self, query: OffloadQuery) -> InferenceResult:
        """See `OffloadPlan.answer`."""
        stages = query.manifest.stages
        local_stages = list(takewhile(lambda stage: stage.name in self._names, stages))
        ids = [stage.id for stage in stages]
        if query.info.joined:
            return await self._ask_without_fallback(query, ids, len(local_stages))
        if not local_stages or any(self._runner.served(stage.id) is None for stage in local_stages):
            return await query.own()  # this version has no stages, or they are not loaded yet
        return await answer_with_fallback(query, self._ask(query, ids, len(local_stages)))

    async def _ask_without_fallback(
        self, query: OffloadQuery, stages: list[str], local_stages: int
    ) -> InferenceResult:
        if not local_stages:
            raise InputRefused(
                f"stages in [ask] must list {query.manifest.stages[0].name}, the first stage"
            )
        if query.purpose is None:
            raise InputRefused(
                f"the last stage takes {', '.join(query.info.joined)} from its device; set decide_at in [ask]"
            )
        try:
            return await self._ask(query, stages, local_stages)
        except JobRefusedError as refusal:
            raise InputRefused(f"its stages give no answer: {refusal.reason}") from None

    async def _ask(
        self, query: OffloadQuery, stages: list[str], local_stages: int
    ) -> InferenceResult:
        job = query.job(*stages)._replace(local_stages=local_stages)
        return query.result(await self._runner.run(job))
