"""Home Assistant entities that vary by device: its measured values, its rules and its hourly counts."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from flockmq.features.home_assistant.values import (
    VALUES_MAX,
    KindTracker,
    MeasuredValue,
    entity_of,
    platform_of,
    values_of,
)
from flockmq_broker.api.runtime import EvictionPolicy, describe_common_prefix
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from flockmq_agent.world.snapshot import Snapshot

_EVENT: Final = (
    "{{ '' if value_json.get('again') else "
    "dict(value_json, event_type=value_json.get('state')) | to_json }}"
)
"""Template of a rule's event entity. Home Assistant ignores empty results, and retained messages that it receives when
it starts."""


FULL_SCAN_INTERVAL_NS: Final = 60_000_000_000
"""Interval between scans for new values while all slots are taken, because each change is published and stored."""
FORMER_MAX: Final = 64
"""Maximum number of deletion markers for entities of evicted values. The markers are repeated because Home Assistant
may have been offline at the time of eviction. The value is an estimate, not measured."""


class DeviceEntities:
    """The entities of one device. A value keeps its entity until the device restarts.

    If there are too many values, one that is no longer updated is evicted for one that was received repeatedly.

    Args:
        site: The device's site.
        device: The device's name.
        rules: The names of its rules.
        hourly: The names of its hourly counts.
        described: The entities that were announced before this start, by key.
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
        self._values: dict[str, MeasuredValue] = {}
        """The values that have an entity, by entity key."""
        self._kinds: dict[str, KindTracker] = {}
        """The inferred kind of each value, by entity key."""
        self._described = described or {}
        self._changing_platform: dict[str, dict[str, Any]] = {}
        """Deletion markers for entities that change platform; the next discovery payload recreates them."""
        self._slots: EvictionPolicy = EvictionPolicy(VALUES_MAX)
        self._waiting: dict[str, int] = {}
        """Keys that got no slot in the last scan, with the arrival times of their values."""
        self._evicted: deque[MeasuredValue] = deque(maxlen=FORMER_MAX)
        self._next_scan_ns = 0

    @property
    def crowd(self) -> str:
        """The common prefix of the names that have filled all slots; empty if some slots are free."""
        is_full = len(self._values) >= VALUES_MAX
        return (
            describe_common_prefix(value.name for value in self._values.values()) if is_full else ""
        )

    def find_values(self, world: Snapshot, now_ns: int) -> bool:
        """Scan the world for values. Return whether the set of values or the kind of any value has changed."""
        has_changed, self._changing_platform = bool(self._changing_platform), {}
        if len(self._values) >= VALUES_MAX:
            if now_ns < self._next_scan_ns:
                return has_changed
            self._next_scan_ns = now_ns + FULL_SCAN_INTERVAL_NS
        others: dict[str, tuple[MeasuredValue, int]] = {}
        for value, received_ns in values_of(world, self._device):
            if value.key in self._values or len(self._values) < VALUES_MAX:
                has_changed |= self._use(value, received_ns)
            else:
                others[value.key] = value, received_ns
        for key, (value, received_ns) in others.items():
            if self._waiting.get(key, received_ns) == received_ns:
                continue  # received only once so far
            if self._slots.stays_until(self._slots.eviction_candidate()) >= now_ns:
                break  # all slots are in active use
            has_changed |= self._use(value, received_ns)
        self._waiting = {key: received_ns for key, (_, received_ns) in others.items()}
        return has_changed

    def _use(self, value: MeasuredValue, received_ns: int) -> bool:
        """Give a value a slot, or refresh its slot. Return whether its entity has changed."""
        key, previous = value.key, self._values.get(value.key)
        evicted = self._slots.use(key, received_ns)
        if evicted is not None:
            self._evicted.append(self._values.pop(evicted))
            del self._kinds[evicted]
        if previous is None:
            self._kinds[key] = KindTracker(self._described.get(key, {}))
        value = value._replace(kind=self._kinds[key].add(value))
        if previous is not None and value.kind == previous.kind:
            return False
        self._values[key] = value
        if previous is not None and platform_of(previous) != platform_of(value):
            self._changing_platform[key] = {"platform": platform_of(previous)}
        return True

    def of_values(self) -> dict[str, dict[str, Any]]:
        """Return an entity for each value and a deletion marker for each evicted value, by key."""
        former = {value.key: {"platform": platform_of(value)} for value in self._evicted}
        entities = {
            key: entity_of(value, self._site, self._device)
            for key, value in sorted(self._values.items())
        }
        return former | self._with_unique_ids(entities) | self._changing_platform

    def of_rules(self) -> dict[str, dict[str, Any]]:
        """Return an event entity for each rule, by key."""
        return self._with_unique_ids(_of_rules(self._site, self._rules))

    def of_hourly(self) -> dict[str, dict[str, Any]]:
        """Return a sensor entity for each hourly count, by key."""
        return self._with_unique_ids(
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

    def _with_unique_ids(self, entities: dict[str, dict[str, Any]]) -> dict[str, dict[str, Any]]:
        start = f"flockmq_{self._site}_{self._device}"
        return {key: {**entity, "unique_id": f"{start}_{key}"} for key, entity in entities.items()}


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
