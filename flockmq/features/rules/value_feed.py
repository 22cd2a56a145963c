"""Finds the values of a device's rules in successive snapshots of the world.

Most rules follow messages, so only the items that differ from the last snapshot are read. Functions, shared state and
the floor are looked up in each evaluation.

A value that ends, such as a removed record, ends its alert (`endings.py`). If the rule follows messages, whose names
may never recur, the alert is then deleted too. The removal or revocation of a device ends all its values.

A counter, set or table that nobody has written is empty. But a new board cannot tell that from one that it has not
received yet, so such a value is unknown until the device has caught up. This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from flockmq.features.rules.endings import Endings, sources_of
from flockmq_agent.contract.typed_names import id_for, unless_id
from flockmq_agent.world.kinds.registry import MERGED_KINDS
from flockmq_agent.world.values.floor_values import FloorMoment
from flockmq_agent.world.values.paths import entry, mapping_of_kind
from flockmq_agent.world.views.view import last_measured

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterable, Iterator, Mapping

    from flockmq.features.rules.election import Election
    from flockmq.features.rules.known_alerts import AlertKey, KnownAlerts
    from flockmq.features.rules.rule import Rule
    from flockmq.features.rules.watched_values import WatchedValues
    from flockmq_agent.world.floor.view import Floor
    from flockmq_agent.world.snapshot import Snapshot

DISPLACED_MAX: Final = 1_024
"""Maximum number of values that stay watched after the world has evicted their readings. The estimate allows for the
readings of four full devices."""
MATCHING_MAX: Final = 16_384
"""Size of the cache that maps values to their rules. The cache is cleared when it is full."""


class ValueFeed:
    """Keeps the watched values up to date with the world."""

    def __init__(
        self,
        device: str,
        rules: Mapping[str, Rule],
        election: Election,
        alerts: KnownAlerts,
        values: WatchedValues,
        is_reading_deleted: Callable[[str, str], bool],
    ) -> None:
        self._device = device
        self._rules = rules
        self._election = election
        self._alerts = alerts
        self._values = values
        self._is_reading_deleted = is_reading_deleted
        self._world_values: dict[str, Mapping[Any, Any]] = {}
        self._matching: dict[tuple[str, str, str], tuple[Rule, ...]] = {}
        self._by_kind: dict[str, list[Rule]] = {}
        for rule in rules.values():
            if rule.floor_field is None and not rule.is_looked_up:
                self._by_kind.setdefault(rule.path.kind, []).append(rule)

    def update(self, world: Snapshot, now_ns: int, *, has_caught_up: bool) -> None:
        """Record the values that are new in a snapshot, and end those that are gone."""
        self._update_values(world, now_ns)
        endings = Endings(world, now_ns, self._is_reading_deleted, has_caught_up=has_caught_up)
        self._end_matches(endings)
        self._update_derived_values(world, endings, now_ns, has_caught_up=has_caught_up)

    def note_removed_devices(self, statuses: Mapping[str, Any]) -> None:
        """Find the alerts about devices that have lost their status since the last evaluation."""
        if statuses is self._values.statuses:
            return
        removed = self._values.statuses.keys() - statuses.keys() - {self._device}
        self._alerts.of_removed_devices = {
            key for key in self._alerts.of_removed_devices if key[1] not in statuses
        }
        self._alerts.of_removed_devices.update(
            key
            for key in self._alerts.newest
            if key[1] in removed and self._alerts.is_on(key) and self._election.acts(key[0])
        )
        self._values.statuses = statuses

    def rules_for(self, kind: str, device: str, name: str) -> tuple[Rule, ...]:
        """Return the rules that follow the messages of this kind, device and name."""
        matching = self._matching.get((kind, device, name))
        if matching is None:
            matching = tuple(r for r in self._by_kind[kind] if r.path.matches(device, name))
            if len(self._matching) >= MATCHING_MAX:
                self._matching.clear()
            self._matching[kind, device, name] = matching
        return matching

    def floor_values(
        self, floors: Mapping[str, Floor], now_ns: int
    ) -> Iterator[tuple[Rule, AlertKey, Any]]:
        """Yield each rule about a floor, with the key of its alert and its value or None."""
        for rule in self._rules.values():
            if (field := rule.floor_field) is not None:
                moment = FloorMoment(floors, rule.path.name, self._device, now_ns)
                yield rule, rule.only_key, moment.value(field)

    def _update_values(self, world: Snapshot, now_ns: int) -> None:
        """Compare changed values with the rules that watch them."""
        for kind in self._by_kind:
            before, now = self._world_values.get(kind, {}), mapping_of_kind(world, kind)
            self._world_values[kind] = now
            if now is before:
                continue
            for key, item in now.items():
                if before.get(key) is not item:
                    self._record_message(kind, key, item, now_ns)
            removed = before.keys() - now.keys()
            if removed and kind == "sensor":
                self._handle_removed_readings(removed, {device for device, _ in now})
                continue
            for key in removed if kind != "count" else ():  # a counter ends, or becomes 0
                device, name, *_ = entry(kind, key, before[key])
                for rule in self.rules_for(kind, device, name):
                    self._values.forget((rule.name, device, id_for(name)))

    def _record_message(self, kind: str, key: Any, item: Any, now_ns: int) -> None:
        """Record the value that each rule reads in a new item of `mapping_of_kind`."""
        message = entry(kind, key, item)
        for rule in self.rules_for(kind, message.device, message.name):
            value, clock = rule.value_in(message), getattr(item, "clock", 0)
            received_ns = now_ns if message.received_ns is None else message.received_ns
            if value is None and (last := last_measured(item, rule.path.field)):
                value, received_ns, clock = last  # it may have come since the last evaluation
            if value is not None:
                about = (rule.name, message.device, id_for(message.name))
                self._values.record(rule, about, value, received_ns, clock)
                self._values.watched[about].name = unless_id(message.name)

    def _handle_removed_readings(
        self, removed: Iterable[tuple[str, str]], remaining_devices: Container[str]
    ) -> None:
        """Handle readings that have left the world.

        Readings of removed devices are forgotten. The others were evicted, and stay watched if they may still fall
        silent or their condition or alert is still active.
        """
        for key in [key for key in self._values.evicted if key[1] not in remaining_devices]:
            self._values.forget(key)
        for device, name in removed:
            for rule in self.rules_for("sensor", device, name):
                key = (rule.name, device, id_for(name))
                watched = self._values.watched.get(key)
                if watched is None or device not in remaining_devices:
                    self._values.forget(key)
                elif (
                    rule.silent_ns
                    or watched.holds
                    or self._alerts.is_on(key)
                    or key in self._alerts.webhook_pending
                ):
                    self._values.evicted[key] = None
                else:
                    self._values.give_up(key)
        while len(self._values.evicted) > DISPLACED_MAX:
            self._values.give_up(next(iter(self._values.evicted)))

    def _end_matches(self, endings: Endings) -> None:
        """End the alerts of ended values, with their commands and webhooks, and then give the values up."""
        for key in self._alerts.newest | self._values.watched:
            rule, watched = self._rules[key[0]], self._values.watched.get(key)
            name = (
                self._alerts.newest[key].shown_name if watched is None else watched.name or key[2]
            )
            if (
                rule.is_looked_up
                or not self._alerts.is_about_own_rule(key)
                or not (
                    key in self._alerts.of_removed_devices
                    or endings.has_match_ended(rule, key[1], name)
                )
            ):
                continue
            if (
                self._alerts.is_on(key)
                or key in self._alerts.partial
                or key in self._alerts.webhook_pending
            ):
                self._values.end(rule, key)
            else:
                self._values.give_up(key)

    def _update_derived_values(
        self, world: Snapshot, endings: Endings, now_ns: int, *, has_caught_up: bool
    ) -> None:
        """Compare derived values with their rules. While a value is unknown, an alert neither begins nor ends."""
        for rule, key, value in (
            *self.floor_values(world.floors, now_ns),
            *self._fleet_values(world, now_ns, has_caught_up=has_caught_up),
        ):
            watched = self._values.watched.get(key)
            if self._alerts.is_on(key) and endings.has_failed_source(
                rule, watched.sources if watched else ()
            ):
                continue
            if value is not None:
                self._values.record(rule, key, value, now_ns)
                watched = self._values.watched[key]
                if rule.path.kind in MERGED_KINDS and not rule.path.function:
                    watched.name = unless_id(rule.path.name)
                watched.sources = () if watched.holds is False else sources_of(rule, world, now_ns)
            elif (watched or self._alerts.is_on(key)) and endings.has_derived_ended(
                rule, watched.sources if watched else ()
            ):
                self._values.end(rule, key)
            elif watched is not None:
                watched.value = None
                self._values.set_condition(key, watched, holds=None, at_ns=now_ns)

    def _fleet_values(
        self, world: Snapshot, now_ns: int, *, has_caught_up: bool
    ) -> Iterator[tuple[Rule, AlertKey, Any]]:
        """Yield (rule, key, value) for the rules that must be polled: looked-up values, and counts that are still 0."""
        for rule in self._rules.values():
            path = rule.path
            is_unwritten = path.is_unwritten(world)
            if rule.is_looked_up or is_unwritten:
                match = next(path.find(world, now_ns, rule.fresh_ms), None)
                is_known = has_caught_up or not is_unwritten
                yield rule, rule.only_key, match.value if match and is_known else None
