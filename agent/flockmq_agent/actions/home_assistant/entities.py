"""Entities of Home Assistant that depend on the device: the values that it measures, its rules and hourly counts."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.actions.home_assistant.values import (
    VALUES_MAX,
    Kinds,
    Value,
    entity_of,
    platform_of,
    values_of,
)
from flockmq_broker.base.eviction import Regulars, crowd_of
from flockmq_broker.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from flockmq_agent.world.snapshot import Snapshot

__all__ = ["DeviceEntities"]

_EVENT: Final = (
    "{{ '' if value_json.get('again') else "
    "dict(value_json, event_type=value_json.get('state')) | to_json }}"
)
"""Home Assistant ignores empty results, and retained messages that it gets when it starts."""


FULL_LOOK_NS: Final = 60_000_000_000
"""How often to look for other values while all places are taken, since each change is published and stored."""
FORMER_MAX: Final = 64
"""Values without a place whose entities are deleted; Home Assistant may have been away at the time. Guess."""


class DeviceEntities:
    """The entities of one device. A value stays until the device starts again.

    If there are too many, one that is used no more makes room for one that was heard again.

    Args:
        site: Its site.
        device: Its name.
        rules: The names of its rules.
        hourly: The names of its hourly counts.
        described: Its entities as they were described before the start, by key.
    """

    def __init__(
        self,
        site: str,
        device: str,
        rules: Iterable[str],
        hourly: Iterable[str] = (),
        described: Mapping[str, Mapping[str, Any]] | None = None,
    ) -> None:
        self._site = site
        self._device = device
        self._rules = tuple(rules)
        self._hourly = tuple(hourly)
        self._values: dict[str, Value] = {}
        """By the keys of their entities."""
        self._kinds: dict[str, Kinds] = {}
        """The same."""
        self._described = described or {}
        self._leaving: dict[str, dict[str, Any]] = {}
        """What deletes entities that come again on another platform, with the next description."""
        self._places: Regulars = Regulars(VALUES_MAX)
        self._waiting: dict[str, int] = {}
        """Keys that had no place at the last look, and when their values had arrived."""
        self._former: deque[Value] = deque(maxlen=FORMER_MAX)
        self._look_ns = 0

    @property
    def crowd(self) -> str:
        """Who has taken all places; empty if some are free."""
        is_full = len(self._values) >= VALUES_MAX
        return crowd_of(each.name for each in self._values.values()) if is_full else ""

    def find_values(self, world: Snapshot, now_ns: int) -> bool:
        """Return whether there are other values now, or some mean something else."""
        has_changed, self._leaving = bool(self._leaving), {}
        if len(self._values) >= VALUES_MAX:
            if now_ns < self._look_ns:
                return has_changed
            self._look_ns = now_ns + FULL_LOOK_NS
        others: dict[str, tuple[Value, int]] = {}
        for value, heard_ns in values_of(world, self._device):
            if value.key in self._values or len(self._values) < VALUES_MAX:
                has_changed |= self._use(value, heard_ns)
            else:
                others[value.key] = value, heard_ns
        for key, (value, heard_ns) in others.items():
            if self._waiting.get(key, heard_ns) == heard_ns:
                continue  # it may have come once only
            if self._places.stays_until(self._places.next_to_go()) >= now_ns:
                break  # all are in use
            has_changed |= self._use(value, heard_ns)
        self._waiting = {key: heard_ns for key, (_, heard_ns) in others.items()}
        return has_changed

    def _use(self, value: Value, heard_ns: int) -> bool:
        """Give a value a place, or keep it. Return whether its entity is another one now."""
        key, known = value.key, self._values.get(value.key)
        gone = self._places.use(key, heard_ns)
        if gone is not None:
            self._former.append(self._values.pop(gone))
            del self._kinds[gone]
        if known is None:
            self._kinds[key] = Kinds(self._described.get(key, {}))
        value = value._replace(kind=self._kinds[key].add(value))
        if known is not None and value.kind == known.kind:
            return False
        self._values[key] = value
        if known is not None and platform_of(known) != platform_of(value):
            self._leaving[key] = {"platform": platform_of(known)}
        return True

    def of_values(self) -> dict[str, dict[str, Any]]:
        """Return an entity for each value, by its key, and what deletes former ones."""
        former = {each.key: {"platform": platform_of(each)} for each in self._former}
        entities = {
            key: entity_of(each, self._site, self._device)
            for key, each in sorted(self._values.items())
        }
        return former | self._identified(entities) | self._leaving

    def of_rules(self) -> dict[str, dict[str, Any]]:
        """Return an event for each rule, by its key."""
        return self._identified(_of_rules(self._site, self._rules))

    def of_hourly(self) -> dict[str, dict[str, Any]]:
        """Return a sensor for each hourly count, by its key."""
        return self._identified(
            {
                f"hourly_{name}": {
                    "platform": "sensor",
                    "name": f"Hourly {name}",
                    "state_class": "measurement",
                    "state_topic": topic_names.hourly_topic(
                        site=self._site, device=self._device, name=name
                    ),
                    "value_template": "{{ value_json.count }}",
                }
                for name in self._hourly
            }
        )

    def _identified(self, found: dict[str, dict[str, Any]]) -> dict[str, dict[str, Any]]:
        start = f"flockmq_{self._site}_{self._device}"
        return {key: {**each, "unique_id": f"{start}_{key}"} for key, each in found.items()}


def _of_rules(site: str, rules: Iterable[str]) -> dict[str, dict[str, Any]]:
    return {
        f"rule_{rule}": {
            "platform": "event",
            "name": f"Rule {rule}",
            "event_types": ["on", "off"],
            "state_topic": f"flock/v1/{site}/alert/{rule}/#",
            "value_template": _EVENT,
        }
        for rule in rules
    }
