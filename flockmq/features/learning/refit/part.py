"""The part that keeps a teacher's answers, and lets an operator refit the device's model on its examples."""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from flockmq.features.learning.part import LESSONS
from flockmq.features.learning.refit.keeper import AnswerKeeper
from flockmq.features.learning.refit.messages import SERVICE
from flockmq.features.learning.refit.service import RefitService
from flockmq_agent.core.parts.base import Part
from flockmq_agent.inference.part import InferencePart

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.core.parts.base import PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.core.problems.finding import ProblemFinding


class RefitPart(Part):
    """The refitting of a device with `keep_answers` or `[learn]`."""

    def __init__(self, context: PartContext) -> None:
        config, tls, ask = context.config, context.tls, context.config.ask
        learn = config.learn
        inference = context.parts.require(InferencePart)
        self._keeper: AnswerKeeper | None = None
        answers, teacher_share = None, 0.0
        if ask is not None and ask.keep_answers:
            from flockmq.features.offloading.part import OffloadingPart  # noqa: PLC0415 - only with [ask]

            answers, teacher_share = Path(config.state) / "answers", ask.teacher_share
            self._keeper = AnswerKeeper(answers, ask.keep_answers)
            context.parts.require(
                OffloadingPart
            ).shared_inference.on_teacher_answer = self._keeper.keep
        self._service = RefitService(
            context.local_device,
            tls.seals.models if tls is not None and tls.seals is not None else None,
            inference.own_model.follower,
            inference.models.library,
            answers,
            Path(config.state) / LESSONS,
            teacher_share,
            uses_earlier_lessons=bool(answers or (learn and (learn.refit or learn.share))),
        )
        context.calls.serve(SERVICE, self._service.answer)

    def runs(self) -> PartTasks:
        keeping = {"kept answers": self._keeper.run} if self._keeper is not None else {}
        return {"refit": self._service.run, **keeping}

    def problems(self) -> Iterable[ProblemFinding]:
        return self._keeper.problems() if self._keeper is not None else ()
