"""The part that lets people teach labels to a device. Without `[learn]`, it answers requests with an error."""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

from abc import abstractmethod
from typing import TYPE_CHECKING, Final, Protocol

import orjson

from flockmq_agent.contract.local_topics import LABELS_TOPIC, TAUGHT_TOPIC, TEACH_TOPIC
from flockmq_agent.core.parts.base import Part

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

    from flockmq_agent.core.config.tables.models import LearnConfig
    from flockmq_agent.core.parts.base import CurrentValues, Listeners
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.inference.learning.learner import Learner
    from flockmq_agent.inference.learning.requests import TeachingRequests
    from flockmq_agent.inference.models.packages.library import ModelLibrary
    from flockmq_agent.inference.models.rollout.follower import ModelFollower
    from flockmq_agent.inference.offload.teacher_answer import TeacherAnswer
    from flockmq_broker.api.topics import Delivered

LESSONS: Final = "lessons"
"""The folder of lessons, in the device's state."""
NO_LEARNING: Final = "to teach this device labels, add [learn] to its device.toml"


class MakesLearner(Protocol):
    """The inference part, which is in a higher layer. `core/parts/protocols.py` is too low to name `Learner`."""

    @abstractmethod
    def learn(self, config: LearnConfig) -> Learner:
        """Enable label learning for the device's own model."""

    @abstractmethod
    def versions(self) -> tuple[ModelFollower, ModelLibrary]:
        """Return what provides the running version of that model, and its files."""

    @abstractmethod
    def hear_teacher(self, listener: Callable[[TeacherAnswer], None]) -> None:
        """Pass each answer of that model's teacher to a listener."""


class LearningPart(Part):
    """Connects a device's learner to local MQTT and HTTP clients, and to lessons from other devices."""

    def __init__(self, context: PartContext) -> None:
        self._context = context
        self.learner: Learner | None = None
        self._requests: TeachingRequests | None = None
        if (learn := context.config.learning) is not None:
            from flockmq_agent.inference.learning.requests import TeachingRequests  # noqa: PLC0415 - few devices need it

            self.learner = learner = context.parts.require(MakesLearner).learn(learn)
            self._requests = TeachingRequests(learner, context.here)

    def listens(self) -> Listeners:
        return {"local": self._on_local, "lesson": self._on_lesson}

    async def stop(self) -> None:
        if self._requests is not None:
            await self._requests.close()

    def names(self) -> Mapping[str, Collection[str]]:
        learn, model = self._context.config.learn, self._context.config.model
        return {"lesson": (model.name,)} if model and learn and learn.share else {}

    def current(self, topic_filter: str) -> CurrentValues:
        if topic_filter == LABELS_TOPIC:
            known = self.learner.report() if self.learner else {"problem": NO_LEARNING}
            yield LABELS_TOPIC, orjson.dumps(known), 1

    def _on_local(self, message: Delivered, _: object) -> None:
        if message.topic != TEACH_TOPIC:
            return
        if self._requests is None:
            self._context.here.publish_local(TAUGHT_TOPIC, {"problem": NO_LEARNING})
        else:
            self._requests.take(message.payload)

    def _on_lesson(self, *_: object) -> None:
        if self.learner is not None:
            self.learner.wake()
