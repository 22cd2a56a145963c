"""Warns when a topic that was plain MQTT up to release 0.9.0 now reaches a consumer that has not named it.

Since 0.10.0, a message on a topic such as `sensor/pump/cpu_temp` is a reading. A wildcard or Python features that were
written before may not expect it. The warning ends once `not_readings` in `[broker]` shows that the user has decided.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.payloads.problem import BAD, NOTE
from flockmq_agent.contract.typed_names import id_for
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import ProgramReadingEvent
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.world.values.paths import parse_path
from flockmq_agent.world.views.fields import value_at

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from flockmq_agent.core.parts.context import PartContext

SHOWN_MAX: Final = 4
"""Topics that a warning names, so that it fits a line."""
_SUBSCRIBER: Final = "a client's wildcard subscription twice"
"""This consumer gets only a note, since it may be somebody who watches all messages."""


class EarlierTopicsPart(Part):
    """Finds the readings with typed names that this device takes without having named them."""

    def __init__(self, context: PartContext) -> None:
        self._context, config = context, context.config
        texts = {f"the rule {rule.name}": rule.when for rule in config.rule}
        texts |= {f"the hourly count {hourly.name}": hourly.count for hourly in config.hourly}
        # A path with a function was written for 0.10.0 or later, and does not count as a wildcard.
        self._wildcards = {
            consumer: path
            for consumer, text in texts.items()
            if (path := parse_path(text, config.device)).has_wildcard
            and (path.kind, path.name) == ("sensor", "+")
        }

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield a warning for each consumer that takes such readings."""
        taken: dict[str, list[tuple[str, str]]] = {}
        for (device, name), heard in self._context.world.snapshot().all_readings.items():
            if id_for(name) != name:
                for consumer in self._consumers(device, name, heard.message):
                    taken.setdefault(consumer, []).append((device, name))
        for consumer, readings in taken.items():
            yield _warning(consumer, sorted(readings))

    def _consumers(self, device: str, name: str, reading: Mapping[str, object]) -> Iterator[str]:
        local_device = self._context.local_device
        for consumer, path in self._wildcards.items():
            if path.matches(device, name) and value_at(reading, path.field) is not None:
                yield consumer
        if self._context.parts.has_listeners(ProgramReadingEvent):
            yield "the model's Python features"  # their snapshot has the readings of all devices
        prefix = f"flock/v1/{local_device.site}/sensor/{device}/"
        if all(
            local_device.node.has_subscribers(prefix + spelling)
            for spelling in (name, id_for(name))
        ):
            yield _SUBSCRIBER


def _warning(consumer: str, readings: list[tuple[str, str]]) -> ProblemFinding:
    topics = ", ".join(f"sensor/{device}/{name}" for device, name in readings[:SHOWN_MAX])
    if len(readings) > SHOWN_MAX:
        topics += f" and {len(readings) - SHOWN_MAX} more"
    device, name = readings[0]
    return ProblemFinding(
        "reading",
        f"messages on {topics} now reach {consumer}",
        "such topics were plain MQTT up to release 0.9.0, and are readings now",
        f"to exclude one, write not_readings = [{name!r}] in [broker] of {device}; to accept them, write "
        "not_readings = [] on this device",
        NOTE if consumer == _SUBSCRIBER else BAD,
        about=consumer,
    )
