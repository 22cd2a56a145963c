"""Warns when a path or a retained value gives another result than it did up to release 0.9.0.

Programs of 0.10.0 rely on the new meanings, so these stay. The parts run only on a device that has run 0.9.0
or earlier, and warn only when the fleet's data shows that a program uses the old meaning.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING

from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.config.short_forms import SHORT_FORMS
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.world.values.paths import DEVICE, ValuePath, ValuePathError, parse_path
from flockmq_broker.api.node import RecordsEnded, expiry_ms, is_record_topic

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.core.parts.base import Listeners
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_broker.api.node import Event
    from flockmq_broker.api.topics import Delivered


class LiteralPlaceholders(Part):
    """Finds the paths that have a value only if `{device}` is taken literally, as 0.9.0 took it."""

    def __init__(self, context: PartContext) -> None:
        self._world, config = context.world, context.config
        texts = [rule.when for rule in config.rule] + [hourly.count for hourly in config.hourly]
        if config.model and config.model.features == SHORT_FORMS["model"]["inputs"]:
            inputs = config.model.options.get("inputs")
            texts += _paths_in(list(inputs.values())) if isinstance(inputs, dict) else ()
        self._paths: dict[ValuePath, ValuePath] = {}
        """By each path as 0.9.0 read it, the path that is read now."""
        for text in texts:
            with suppress(ValuePathError):  # 0.9.0 has refused it, too
                if DEVICE in text and not (literal := parse_path(text)).function:
                    self._paths[literal] = parse_path(text, config.device)
                    literal.watch(self._world)

    def problems(self) -> Iterator[ProblemFinding]:
        for literal, current in self._paths.items():
            if self._has_value(literal) and not self._has_value(current):
                yield ProblemFinding(
                    "path",
                    f"{literal} exists, but this device reads {current}",
                    f"{DEVICE} in a path was literal text up to release 0.9.0, and now means the device's name",
                    "rename the topic, element or field, both in the path and in the program that writes it",
                    about=str(literal),
                )

    def _has_value(self, path: ValuePath) -> bool:
        matches = path.find(self._world.snapshot(), time.monotonic_ns())
        # The path of a set gives false for an absent element.
        return any(match.value or path.kind != "set" for match in matches)


def _paths_in(source: object) -> Iterator[str]:
    """Yield the paths in a model's input, which is a path, a table or a list of them."""
    if isinstance(source, str):
        yield source
    elif isinstance(source, dict):
        yield from _paths_in(source.get("of"))
    elif isinstance(source, list):
        for part in source:
            yield from _paths_in(part)


class ExpiredPlainValues(Part):
    """Notes when a subscriber gets an empty message for a value that was retained on a record's topic without `put`."""

    def __init__(self, context: PartContext) -> None:
        self._node = context.node
        self._prefix = f"flock/v1/{context.world.site}/table/"
        self._expiring: set[str] = set()
        """The topics of such values. The quota of records limits their number."""
        self._last_topic = ""
        self._times = 0
        self._node.watch_events(self._on_event)

    def subscribes(self) -> tuple[str]:
        return (self._prefix,)

    def listens(self) -> Listeners:
        return {"other": self._on_other}

    def problems(self) -> Iterator[ProblemFinding]:
        if self._times:
            yield ProblemFinding(
                "record",
                f"subscribers got an empty message when {self._last_topic} expired",
                "the topic was plain MQTT up to release 0.9.0, and is a table's record now",
                "use a topic outside table/, or write the record with put and ttl_s",
                NOTE,
                times=self._times,
            )

    def _on_other(self, message: Delivered, _: object) -> None:
        topic = message.topic
        if not (topic.startswith(self._prefix) and is_record_topic(topic)):
            return
        entry = self._node.retained_entry(topic)
        # A record that `put` has written expires only if it has the field ttl_s.
        if (
            entry
            and entry.payload
            and expiry_ms(entry.properties)
            and b'"ttl_s"' not in entry.payload
        ):
            self._expiring.add(topic)
        else:
            self._expiring.discard(topic)

    def _on_event(self, event: Event) -> None:
        if isinstance(event, RecordsEnded):
            for topic in event.topics:
                if topic in self._expiring and not self._node.retained_value(topic):
                    self._expiring.remove(topic)
                    if self._node.has_subscribers(topic):
                        self._last_topic = topic
                        self._times += 1
