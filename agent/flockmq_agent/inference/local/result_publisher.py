"""Publishes the results of a device's own model on `inference/{device}/{name}`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.engine.tensors.outputs import published_outputs
from flockmq_agent.inference.local.object_results import ObjectResults

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from flockmq_agent.contract.messages import DetectedObject
    from flockmq_agent.core.interfaces.features import Features
    from flockmq_agent.inference.local.input_adapter import Trigger
    from flockmq_agent.inference.local.learner_interface import LearnsLabels
    from flockmq_agent.inference.loop import Decision
    from flockmq_agent.inference.result_topic import ResultTopic
    from flockmq_agent.world.reducer import World


class ResultPublisher:
    """Turns the decisions of a model into messages."""

    def __init__(self, results: ResultTopic, features: Features, world: World) -> None:
        self._results = results
        self._features = features
        self._world = world
        self.forecast: tuple[float, ...] = ()
        """The numbers of the newest result."""
        self.objects_in_sight: frozenset[str] = frozenset()
        """The ids of the objects in sight, if the model takes `objects`."""
        self.is_about_object = False
        """Whether the newest result is about an object."""
        self._objects = ObjectResults()
        self._classes: Collection[str] = ()
        """The classes of the newest result about an object."""
        self.learner: LearnsLabels | None = None
        """The label learner, if `[learn]` is configured."""

    def label_with(self, learner: LearnsLabels) -> None:
        """Let a learner label the results. The model's output then counts as features, however large it is."""
        self._results.has_features = True
        self.learner = learner

    def publish(
        self,
        decision: Decision[Trigger],
        version: str | None,
        about: DetectedObject | None = None,
        reading_id: object = None,
        rows: Mapping[str, tuple[str | None, ...]] | None = None,
    ) -> None:
        """Label a result, and publish it unless its version is unknown or another device has already published it."""
        learner = self.learner
        label = learner.recognise(decision) if learner is not None else ""
        provenance = decision.provenance
        if version is None or (provenance is not None and provenance.published):
            self.forecast = published_outputs(decision.output)
            return
        may_publish = learner is None or learner.may_publish(label)
        is_remote = provenance is not None and provenance.device != self._world.device
        version = version if provenance is None else provenance.version
        others = self._objects.beside(about.id, self.objects_in_sight, version) if about else None
        message = self._results.publish(
            decision.output,
            decision.outputs,
            decision.model.outputs or (decision.model.output,),
            version=version,
            tick_s=decision.reading.tick_s,
            horizon_s=self._features.horizon_s,
            latency_ms=decision.latency_ns / 1e6,
            state_age_ms=decision.state_age_ns / 1e6,
            by=provenance.device if provenance and is_remote else "",
            kind=provenance.kind if provenance is not None else "full",
            further_classes=provenance.further_classes if provenance is not None else None,
            label=label if may_publish else "",
            object=about,
            others=others,
            id=reading_id,
            rows=rows,
        )
        if about is not None:
            self.is_about_object, self._classes = True, message.classes
            self._objects.add(message, self._results.newest_outputs)
        self.forecast = message.forecast
        if label and not may_publish:
            self._world.handlers.withheld_labels[message.name] = message.at_ms, label

    def publish_no_object(self, version: str) -> None:
        """Publish a result without an object, which ends the alerts about objects."""
        self._results.publish_empty(
            version, self._classes or sorted(self._results.consumers.classes)
        )
        self.is_about_object, self.forecast = False, ()
