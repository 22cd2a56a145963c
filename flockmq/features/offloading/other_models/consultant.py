"""Asks teachers, gates and experts, and returns their answers in terms of the device's own model."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from flockmq.features.offloading.other_models.comparison import (
    describe_assumption,
    is_renamed_teacher,
    kind_of_scores,
)
from flockmq.features.offloading.other_models.question import Question, Role
from flockmq.features.offloading.serving.served_model import JobRefusedError
from flockmq.features.offloading.wire.model_interface import ModelInterface
from flockmq_agent.contract.payloads.problem import BAD, NOTE
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.engine.results import InferenceResult, Provenance
from flockmq_agent.models.class_mapping import MappedScores, class_mapping

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq.features.offloading.other_models.interfaces import HelperInterfaces
    from flockmq.features.offloading.query import OffloadQuery
    from flockmq.features.offloading.runner import InferenceJob, JobResult, JobRunner
    from flockmq.features.offloading.scheduling.worker_selection import RemoteWorkerSelector
    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.core.optional_names.offloading import AskConfig


class OtherAnswer(NamedTuple):
    """The answer of a teacher or an expert."""

    result: InferenceResult
    """The answer as a result of the device's own model."""
    best: int | None
    """The position of the best class among the own model's; None if that lacks the class, or may lack it."""


class _Caveat(NamedTuple):
    """Why a model's answer may not mean what the own model's would; empty if it does."""

    why: str = ""
    remedy: str = ""
    level: str = NOTE


class Consultant:
    """Asks the other models that `[ask]` names. Each method raises JobRefusedError if there is no usable answer.

    Args:
        ask: `[ask]` of device.toml.
        runner: Sends the requests.
        selector: Knows the helpers.
        interfaces: Tells what a helper's version takes and gives.
    """

    def __init__(
        self,
        ask: AskConfig,
        runner: JobRunner,
        selector: RemoteWorkerSelector,
        interfaces: HelperInterfaces,
    ) -> None:
        self._ask = ask
        self._runner = runner
        self._selector = selector
        self._interfaces = interfaces
        self._caveats: dict[str, _Caveat] = {}
        """By model, about its last answer."""

    async def ask_teacher(self, query: OffloadQuery, name: str) -> OtherAnswer:
        """Ask a teacher on another device, unless none is expected to answer in time."""
        size_bytes = query.size_bytes if query.picture is None else 0  # a JPEG file is small
        ranked, now_s = self._runner.ranked(name, size_bytes), time.monotonic()
        left_ms = max(0.0, (query.due_s - now_s) * 1000)
        if not ranked or ranked[0].expected_ms > left_ms:
            self._selector.on_skipped(name, ranked, left_ms, now_s)
            raise JobRefusedError("late", f"no device is expected to answer for {name} in time")
        question, job = self._question(query, name, "teacher")
        return self._translate(query, name, question, await self._runner.run_remotely(job))

    async def ask_expert(self, query: OffloadQuery, name: str) -> OtherAnswer:
        """Ask an expert, on this or another device."""
        if not self._runner.ranked(name, 0):
            self._selector.on_skipped(name, (), 0.0, time.monotonic())
        question, job = self._question(query, name, "expert")
        return self._translate(query, name, question, await self._runner.run(job))

    async def ask_gate(self, query: OffloadQuery, name: str) -> FloatArray:
        """Return the weight of each expert, from the gate on this device."""
        _, job = self._question(query, name, "gate")
        return (await self._runner.run(job._replace(local_stages=1))).values().ravel()

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield the models whose last answer may have been misread."""
        for name, (why, remedy, level) in self._caveats.items():
            if why:
                what = f"the answers of {name} may be misread"
                yield ProblemFinding("model", what, why, remedy, level, about=f"{name}/package")

    def _question(
        self, query: OffloadQuery, name: str, role: Role
    ) -> tuple[Question, InferenceJob]:
        question = Question(
            ModelInterface.of(query.manifest), query.picture, role, self._interfaces, self._ask
        )
        return question, query.job(model=name)._replace(adapter=question)

    def _translate(
        self, query: OffloadQuery, name: str, question: Question, answered: JobResult
    ) -> OtherAnswer:
        own, other, output = ModelInterface.of(query.manifest), question.asked, answered.values()
        assert other is not None, "it has answered"
        self._caveats[name] = _caveat_about(name, other, output, query)
        if question.role == "teacher" and is_renamed_teacher(own, other):
            self._caveats[name] = _Caveat(
                "it has no class name in common with this device's model, so its classes are taken to be the same in "
                "that order, and no answer is kept for a refit",
                f"if they are the same, pack {name} with the --labels of {query.manifest.name}, and publish it",
                BAD,
            )
            scores = MappedScores(output, {}, None)
        elif own.classes is None or other.classes is None:
            scores = MappedScores(output, {}, int(output.argmax()))
        else:
            mapping = class_mapping(own.classes, other.classes)
            scores = mapping.apply(output, own.output.shape)
            if mapping.may_be_partly_renamed and not self._caveats[name].why:
                self._caveats[name] = _Caveat(
                    f'it has "{mapping.further[0][1]:.40}" in the place of a class of this device\'s model, and '
                    "classes with different names are taken to be different",
                    f"if they are the same, pack {name} with the --labels of {query.manifest.name}, and publish it",
                )
        step = answered.steps[-1]
        provenance = Provenance(
            step.device, step.version, answered.kind, further_classes=scores.further
        )
        result = InferenceResult(scores.output, int(step.ran_ms * 1e6), query.info, provenance)
        return OtherAnswer(result, scores.best)


def _caveat_about(
    name: str, other: ModelInterface, output: FloatArray, query: OffloadQuery
) -> _Caveat:
    """Return the caveat about an answer, if the two packages do not show that it means the same."""
    own = ModelInterface.of(query.manifest)
    if assumption := describe_assumption(own, other, is_picture=query.picture is not None):
        return _Caveat(assumption, f"pack {name} with the missing options, and publish it")
    if own.classes is not None:
        # A rule's limit, such as `above = 0.5`, and the mean of several experts need one kind of scores.
        ours = kind_of_scores(np.array(query.manifest.sample.expected, np.float32), own.output)
        theirs = kind_of_scores(output, other.output)
        if ours and theirs and ours != theirs:
            return _Caveat(
                f"it gives {theirs}, but this device's model gives {ours}",
                f"pack {name if theirs == 'logits' else query.manifest.name} with --softmax, and publish it",
            )
    return _Caveat()
