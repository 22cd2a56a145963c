"""Reports each rule, command and input that names a class or an output which a model's published version lacks.

The trial of a new version checks only the rules of the device that runs it, and a class that a result does not list
counts as 0. So a rule on another device would never fire again, without any error. Every device has the manifests, and
therefore checks its own consumers (`inference/consumers.py`) here.

A device publishes its verdict as soon as a manifest arrives, with that manifest's counter. `flockmq model publish
--wait-for` waits for these verdicts, and prints them.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

from typing import TYPE_CHECKING, TypeAlias

import msgspec

from flockmq_agent.contract.limits import MODELS_READ_MAX
from flockmq_agent.contract.payloads.problem import PROBLEMS_SENT_MAX, READER
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import ResourcesChangedEvent
from flockmq_agent.core.parts.protocols import HasInputPaths
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.problems.problem_list import problem_of
from flockmq_agent.inference.consumers import Consumers, describe_lack, paths_in
from flockmq_agent.models.class_mapping import ClassMapping, class_mapping
from flockmq_agent.models.published_models import PublishedModels

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.parts.base import Listeners
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.models.manifest import Manifest

_Advisers: TypeAlias = set[tuple[str, tuple[str, ...]]]
"""Pairs of a model, and the teacher or the experts that some device asks beside it."""


class ConsumerCheckPart(Part):
    """Checks that the published models have the outputs and classes that this device's configuration uses."""

    def __init__(self, context: PartContext) -> None:
        self._world, self._emit = context.world, context.parts.emit
        self._published = PublishedModels(context.local_device)
        inference = context.parts.find(HasInputPaths)
        self._config = context.config
        self._inputs = inputs = list(inference.input_paths()) if inference is not None else []
        paths = [*paths_in(context.config), *((who, path, None) for who, path in inputs)]
        self._consumers = [consumer for consumer in paths if consumer[1].kind == "inference"]
        self._checked: object = None
        """The manifests, teachers and experts for which `_findings` is cached. Many classes take milliseconds."""
        self._findings: list[ProblemFinding] = []

    def listens(self) -> Listeners:
        return {"model": lambda *_: self._emit(ResourcesChangedEvent())} if self._consumers else {}

    def problems(self) -> list[ProblemFinding]:
        if not (self._consumers or self._config.command):
            return []
        manifests, advisers = self._manifests(), self._advisers()
        if (manifests, advisers) != self._checked:
            self._checked = manifests, advisers
            self._findings = [
                *self._check(manifests, advisers),
                *self._check_advisers(manifests, advisers),
            ]
        return self._findings

    def resources(self, resources: Resources) -> Resources:
        if not self._consumers:
            return resources
        # The device's list of problems is up to a second old, so it may be about the version before.
        listed = {
            problem.about: problem for problem in resources.problems if problem.kind == READER
        }
        own = [
            problem_of(finding, listed[finding.about].for_s if finding.about in listed else 0)
            for finding in (
                own._replace(device=self._world.device)
                for own in self.problems()
                if own.kind == READER
            )
        ]
        others = [problem for problem in resources.problems if problem.kind != READER]
        room = max(1, PROBLEMS_SENT_MAX - len(others))
        named = {path.name for _, path, _ in self._consumers}
        reads = dict.fromkeys(sorted(named - {"+"}), 0) | {
            name: manifest.counter
            for name, manifest in self._manifests().items()
            if named & {name, "+"}
        }
        return msgspec.structs.replace(
            resources,
            problems=(*own[:room], *others)[:PROBLEMS_SENT_MAX],
            reads=dict([*reads.items()][:MODELS_READ_MAX]),
        )

    def _manifests(self) -> dict[str, Manifest]:
        manifests = {name: self._published.manifest(name) for name in self._published}
        return {name: manifest for name, manifest in manifests.items() if manifest is not None}

    def _advisers(self) -> _Advisers:
        return {
            pair
            for heard in self._world.snapshot().resources.values()
            for pair in heard.message.consults.items()
        }

    def _check_advisers(
        self, manifests: dict[str, Manifest], advisers: _Advisers
    ) -> Iterator[ProblemFinding]:
        """Yield a problem for each use of a class that a model has, but that its teacher or all its experts lack."""
        for name, others in sorted(advisers):
            mappings = _mappings(name, others, manifests)
            if not others or len(mappings) < len(others):
                continue
            consumers, listed = Consumers(self._config, name), ", ".join(others)
            for who, path in self._inputs:
                consumers.add(who, path)
            for who, read in consumers.by_class(manifests[name].results):
                if all(read in mapping.lacking for mapping in mappings):
                    yield ProblemFinding(
                        "model",
                        f"{who} reads the class {read} of model {name}, which {listed} "
                        f"{'does' if len(others) == 1 else 'do'} not give",
                        "its score is 0 whenever a teacher or an expert answers",
                        "pack the models with the same name for that class", about=f"{name}/{who}/{read}",
                    )  # fmt: skip

    def _check(
        self, manifests: dict[str, Manifest], advisers: _Advisers
    ) -> Iterator[ProblemFinding]:
        """Yield a problem for each rule, command or input whose field is missing in all models that it reads."""
        for who, path, equals in self._consumers:
            lacks = {}
            for name in manifests.keys() if path.name == "+" else manifests.keys() & {path.name}:
                further = [
                    class_name
                    for model, others in advisers
                    if model == name
                    for mapping in _mappings(name, others, manifests)
                    for _, class_name in mapping.further
                ]
                lacks[name] = describe_lack(path.field, equals, manifests[name].results, further)
            if lacks and all(lacks.values()):
                name = min(lacks)
                value = "" if equals is None else f" = {equals}"
                yield ProblemFinding(
                    READER,
                    f"{who} reads {path.field}{value}, which model {name} does not give in version "
                    f"{manifests[name].version}",
                    lacks[name], "correct it in device.toml, or publish a version that has it",
                    about=f"{path.name}/{who}/{path.field}",
                )  # fmt: skip


def _mappings(
    name: str, others: tuple[str, ...], manifests: dict[str, Manifest]
) -> list[ClassMapping]:
    """Match a model's classes with those of each other model whose classes are matched by name."""
    own, *theirs = (
        manifests[model].options.classes if model in manifests else None
        for model in (name, *others)
    )
    mappings = [
        class_mapping(own, classes) for classes in theirs if own is not None and classes is not None
    ]
    is_teacher = len(others) == 1  # a gate chooses among several experts
    return [mapping for mapping in mappings if not (is_teacher and mapping.may_be_renamed)]
