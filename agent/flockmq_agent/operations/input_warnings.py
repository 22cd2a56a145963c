"""The part that warns of messages which are accepted, but probably do not do what their sender means.

A program may rely on their effect, so they are not refused. The parsers in
`world/kinds/` judge payloads. This part judges the rest of a message: its topic, its retain flag and its expiry.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.operations import InputWarning
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.world.kinds.registry import KINDS, PREFIX, topics_of_verb
from flockmq_agent.world.views.retained_values import decode_value
from flockmq_broker.api.node import expiry_ms, is_record_topic
from flockmq_broker.api.runtime import get_logger
from flockmq_broker.api.topics import is_answer_topic, is_operation, observer_of

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.core.parts.base import Listeners
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_broker.api.topics import Delivered

logger = get_logger(__name__)

_IGNORED_EXPIRY: Final = InputWarning(
    "its message expiry interval does not set the TTL of what it writes",
    "give the TTL as ttl_s in the payload",
)
_IGNORED_TTL: Final = InputWarning(
    "ttl_s is ignored in a record that is retained directly, so the record does not expire",
    f"publish it on {PREFIX}table/NAME/KEY/put, or give it a message expiry interval",
)
_NO_DELETION: Final = InputWarning(
    "an empty retained message does not delete the record, but writes {}",
    "use the verb remove to delete it, or publish {} for an empty record",
)


class InputWarnings(Part):
    """The latest warning of each kind about the messages of one device's clients and programs."""

    def __init__(self, context: PartContext) -> None:
        self._device = context.local_device.device
        self._records = f"flock/v1/{context.local_device.site}/table/"
        self._findings: dict[str, ProblemFinding] = {}
        """By remedy. No remedy quotes a message, so there are few."""

    def subscribes(self) -> tuple[str]:
        return (self._records,)

    def listens(self) -> Listeners:
        return {"local": self._on_local, "other": self._on_other}

    def problems(self) -> Iterable[ProblemFinding]:
        return self._findings.values()

    def warn(self, topic: str, warning: InputWarning) -> None:
        """List a warning among the problems, and log the first of its kind."""
        if (before := self._findings.get(warning.remedy)) is None:
            logger.warning("%s: %.100s: %s; %s", self._device, topic, *warning)
        self._findings[warning.remedy] = ProblemFinding(
            "operation", f"a message on {topic:.100} is probably a mistake", warning.reason, warning.remedy,
            about=warning.remedy, times=before.times + 1 if before else 1,
        )  # fmt: skip

    def _on_local(self, message: Delivered, _: object) -> None:
        topic = message.topic
        if message.rebuild or not topic.startswith(PREFIX):
            return
        if not is_operation(topic):
            self._check_topic(topic)
        elif message.retained and not message.payload and topic.endswith("/put"):
            self.warn(topic, _NO_DELETION)
        elif (
            message.properties
            and topic.endswith(("/put", "/report"))
            and expiry_ms(message.properties)
            and b'"ttl_s"' not in message.payload
        ):
            self.warn(topic, _IGNORED_EXPIRY)

    def _check_topic(self, topic: str) -> None:
        """Warn of a topic that has a name and a verb, but no kind. An ACL for the kind would not cover it."""
        kind, *levels = topic.removeprefix(PREFIX).lower().split("/")
        if len(levels) < 2 or is_answer_topic(topic) or observer_of(topic):
            return
        if topics := topics_of_verb(levels[-1], [kind] if kind in KINDS else KINDS):
            reason = "its topic is not that of an operation, so it has changed nothing"
            self.warn(topic, InputWarning(reason, f"publish on {topics}"))

    def _on_other(self, message: Delivered, _: object) -> None:
        if message.origin != self._device or message.rebuild or not message.retained:
            return
        is_record = message.topic.startswith(self._records) and is_record_topic(message.topic)
        if is_record and b'"ttl_s"' in message.payload and not expiry_ms(message.properties):
            record = decode_value(message.payload)
            if isinstance(record, dict) and record.get("ttl_s") is not None:
                self.warn(message.topic, _IGNORED_TTL)
