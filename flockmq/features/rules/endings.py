"""Tells a value that has *ended* from one that is merely unknown at the moment.

A rule has no value in either case. But an alert ends with the record, reading or obstacle that it rests on, whereas it
stays on while a sensor is silent or a device is lost.

Stored state, such as a table, cannot pause: what a device lacks after it has caught up has been removed. For a function
of readings, and for the nearest object, the answer depends on the *sources* of the last value. This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from flockmq_agent.contract.typed_names import id_for
from flockmq_agent.world.values.floor_values import FAR_M, FloorMoment
from flockmq_agent.world.values.paths import entry
from flockmq_agent.world.views.view import last_measured

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.features.rules.rule import Rule
    from flockmq_agent.world.snapshot import Snapshot
    from flockmq_agent.world.values.floor_values import FloorField
    from flockmq_agent.world.views.tables import TableQuery

Sources: TypeAlias = tuple[tuple[str, str], ...]
"""Device and name of each reading or observer behind a value. The name is empty for a reported obstacle."""
_WITHOUT_OBJECTS: Final = {"distance_m": FAR_M, "present": False}


def sources_of(rule: Rule, world: Snapshot, now_ns: int) -> Sources:
    """Return the sources of the present value of a rule that derives it from messages or from the floor."""
    path, field = rule.path, rule.floor_field
    if field is None:
        matches = (
            path.fresh_matches(world, now_ns, rule.fresh_ms) if path.argument.is_regular else ()
        )
        return tuple((match.device, match.name) for match in matches)
    if field.zone:
        return ()
    moment = FloorMoment(world.floors, path.name, world.device, now_ns)
    nearest = next(moment.nearby((field.kind,) if field.kind else ()), None)
    return (
        tuple((observed.device, observed.sensor) for observed in nearest.source.observed_tracks)
        if nearest
        else ()
    )


def last_measured_query(rule: Rule) -> TableQuery:
    """Return the query that a world must watch for `rests_on_failed_record`."""
    return rule.path.table_query._replace(takes_last_measured=True)


def rests_on_failed_record(rule: Rule, world: Snapshot) -> bool:
    """Return whether a rule reads records with NaN, whose last measured values would keep its alert on."""
    path = rule.path
    if path.kind != "table":
        return False
    last = world.table_values.get(last_measured_query(rule))
    if last is None or last == world.table_values.get(path.table_query):
        return False
    as_measured = msgspec.structs.replace(world, table_values={path.table_query: last})
    return any(rule.holds(match.value) is not False for match in path.find(as_measured, 0))


class Endings:
    """The values that have ended, as one snapshot shows them.

    Args:
        world: The snapshot.
        now_ns: Its time.
        is_reading_deleted: Returns whether the reading of a device and id was deleted.
        has_caught_up: Whether the snapshot has the fleet's state, so that an absence means something.
    """

    def __init__(
        self,
        world: Snapshot,
        now_ns: int,
        is_reading_deleted: Callable[[str, str], bool],
        *,
        has_caught_up: bool,
    ) -> None:
        self._world, self._now_ns = world, now_ns
        self._is_reading_deleted = is_reading_deleted
        self._has_caught_up = has_caught_up

    def has_match_ended(self, rule: Rule, device: str, name: str) -> bool:
        """Return whether one of the values has ended that a rule follows message by message."""
        path, world = rule.path, self._world
        if path.kind == "sensor":
            return (device, name) not in world.all_readings and self._is_reading_deleted(
                device, id_for(name)
            )
        if path.kind == "count":  # a counter that the rule names is 0 instead
            return path.has_wildcard and self._has_caught_up and name not in world.counts
        if (
            path.kind == "resources"
            and path.field.startswith("agents.")
            and device in world.resources
        ):
            return rule.value_in(entry(path.kind, device, world.resources[device])) is None
        return False

    def has_derived_ended(self, rule: Rule, sources: Sources) -> bool:
        """Return whether the one value of a rule, which is missing now, has ended. `sources` is empty if unknown."""
        path, world = rule.path, self._world
        if rule.floor_field is not None:
            return self._has_obstacle_ended(rule, rule.floor_field, sources)
        if path.argument.is_regular:
            return bool(sources) and all(
                self._has_source_ended(rule, *source) for source in sources
            )
        if not self._has_caught_up:
            return False
        if path.kind in {"retained", "setting"}:
            return path.name not in (world.retained if path.kind == "retained" else world.settings)
        return path.kind in {"table", "count"}

    def has_failed_source(self, rule: Rule, sources: Sources) -> bool:
        """Return whether a rule's value lacks a source that now has NaN, and whose last value might still count.

        For a reading, that happens only after a restart, since the world does not store its last values.
        """
        for source in sources if rule.path.kind == "sensor" else ():
            last = last_measured(self._world.all_readings.get(source), rule.path.field)
            if (
                last
                and last.message is None
                and self._now_ns - last.published_ns <= rule.fresh_ms * 1e6
            ):
                return True
        return rests_on_failed_record(rule, self._world)

    def _has_source_ended(self, rule: Rule, device: str, name: str) -> bool:
        """Return whether a reading was deleted, or has left the fleet together with its device."""
        if self.has_match_ended(rule, device, name):
            return True
        source = rule.path.argument._replace(device=device, name=name)
        return device not in self._world.status and not any(
            source.last_matches(self._world, self._now_ns)
        )

    def _has_obstacle_ended(self, rule: Rule, field: FloorField, sources: Sources) -> bool:
        """Return whether a condition rested on reported obstacles, and no known object fulfils it now.

        What a scan has shown does not end like this, since its observer may have failed.
        """
        moment = FloorMoment(self._world.floors, rule.path.name, self._world.device, self._now_ns)
        was_scanned = any(name for _, name in sources) if sources else moment.floor.needs_scans
        if field.zone or was_scanned:
            return False
        kinds = moment.floor.kinds
        if field.kind in kinds if field.kind else kinds:
            return moment.pose is not None and rule.holds(moment.known_value(field)) is False
        return field.measure not in _WITHOUT_OBJECTS or not rule.holds(
            _WITHOUT_OBJECTS[field.measure]
        )
