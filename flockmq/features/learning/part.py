"""The part that lets people teach labels to a device. Without `[learn]`, it answers requests with an error."""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import orjson

from flockmq_agent.contract.local_topics import LABELS_TOPIC, TAUGHT_TOPIC, TEACH_TOPIC
from flockmq_agent.core.optional_names.learning import NO_LEARNING
from flockmq_agent.core.parts.base import Part

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from flockmq.features.learning.learner import Learner
    from flockmq.features.learning.requests import TeachingRequests
    from flockmq_agent.core.parts.base import CurrentValues, Listeners
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_broker.api.topics import Delivered

LESSONS: Final = "lessons"
"""The folder of lessons, in the device's state."""


class LearningPart(Part):
    """Connects a device's learner to local MQTT and HTTP clients, and to lessons from other devices."""

    def __init__(self, context: PartContext) -> None:
        self._context = context
        self.learner: Learner | None = None
        self._requests: TeachingRequests | None = None
        if (learn := context.config.learning) is not None:
            from flockmq.features.learning.learner import Learner  # noqa: PLC0415 - few devices need it
            from flockmq.features.learning.requests import TeachingRequests  # noqa: PLC0415 - few devices need it
            from flockmq_agent.inference.part import InferencePart  # noqa: PLC0415 - few devices need it

            assert context.config.model is not None, "device.toml was checked"
            inference = context.parts.require(InferencePart)
            model, folder = inference.own_model, Path(context.config.state) / LESSONS
            self.learner = Learner(
                learn,
                folder,
                context.config.model.name,
                model.client,
                model.follower,
                inference.models.library,
                context.local_device,
                context.world,
            )
            model.observers.append(self.learner)
            model.publisher.label_with(self.learner)
            self._requests = TeachingRequests(self.learner, context.local_device)

    def listens(self) -> Listeners:
        return {TEACH_TOPIC: self._on_request, "lesson": self._on_lesson}

    async def stop(self) -> None:
        if self._requests is not None:
            await self._requests.close()

    def report(self, report: dict[str, Any]) -> None:
        if self.learner is not None:
            report["learning"] = self.learner.summary()

    def names(self) -> Mapping[str, Collection[str]]:
        learn, model = self._context.config.learn, self._context.config.model
        return {"lesson": (model.name,)} if model and learn and learn.share else {}

    def current(self, topic_filter: str) -> CurrentValues:
        if topic_filter == LABELS_TOPIC:
            report = self.learner.report() if self.learner else {"problem": NO_LEARNING}
            yield LABELS_TOPIC, orjson.dumps(report), 1

    def _on_request(self, message: Delivered, _: object) -> None:
        if self._requests is None:
            self._context.local_device.publish_local(TAUGHT_TOPIC, {"problem": NO_LEARNING})
        else:
            self._requests.take(message.payload)

    def _on_lesson(self, *_: object) -> None:
        if self.learner is not None:
            self.learner.wake()
