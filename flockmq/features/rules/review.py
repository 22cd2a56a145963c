"""Brings the fleet's alerts in line with rules that have been edited or renamed.

`edits.py` says how a rule differs from the one that has raised an alert. This module decides which device deals with
that, and ends the alert or updates it. An updated alert has today's name, field and limit, so it is reviewed only once.
This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from flockmq.features.rules.action_builder import ActionBuilder, RuleAction
from flockmq.features.rules.edits import Edit, edit_since, renamed, successor_of
from flockmq.features.rules.known_alerts import NUMBER_MAX, AlertKey, KnownAlerts
from flockmq.features.rules.rule import shown_value
from flockmq_agent.contract.payloads.alert import VALUE_CHARACTERS_MAX, Alert, alert_number
from flockmq_agent.world.values.paths import FLEET

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from flockmq.features.rules.election import Election
    from flockmq.features.rules.rule import Rule
    from flockmq.features.rules.timeline import Timeline
    from flockmq.features.rules.watched_values import WatchedValue, WatchedValues
    from flockmq_agent.world.snapshot import Snapshot


class AlertReview:
    """Reviews the alerts for which this device is responsible."""

    def __init__(
        self,
        device: str,
        rules: Mapping[str, Rule],
        time: Timeline,
        election: Election,
        alerts: KnownAlerts,
        values: WatchedValues,
        actions: ActionBuilder,
    ) -> None:
        self._device = device
        self._rules = rules
        self._time = time
        self._election = election
        self._alerts = alerts
        self._values = values
        self._actions = actions
        self._inherited: dict[AlertKey, AlertKey] = {}
        """The alerts of renamed rules that are not yet published under their new keys, each with its former key."""
        self._replaced: set[str] = set()
        """The ids of the former alerts that have been dealt with, until the world shows their deletion."""

    def review_alerts(self, world: Snapshot, clock: int) -> Iterator[RuleAction]:
        """End the alerts that their edited rules do not support, and update those that they do."""
        for key, alert in tuple(self._alerts.newest.items()):
            rule, watched = self._rules[key[0]], self._values.watched.get(key)
            # A wildcard also matches the key of a former function's alert, such as fleet/max.
            was_function = (
                watched is None and key[1] == FLEET != rule.path.device and not rule.is_looked_up
            )
            is_watchable = rule.can_watch(*key[1:]) and not was_function
            if alert.state == "off":
                is_done = not is_watchable and key not in self._alerts.webhook_pending
                if is_done and self._election.acts(rule.name) and self._reviews(alert, world):
                    self._values.give_up(key)
                continue
            edit = (
                edit_since(alert, rule)
                if is_watchable and key not in self._values.former
                else Edit.MEANING
            )
            is_current = edit is Edit.NONE and key not in self._inherited
            if is_current or key in self._alerts.partial or not self._reviews(alert, world):
                continue
            if edit is Edit.NONE or self._supports(rule, watched, edit):
                yield RuleAction([], self._restated(alert, rule, watched))
                continue
            if watched is not None and watched.holds:  # that was the former condition
                self._values.set_condition(key, watched, holds=None, at_ns=self._time.now_ns)
            yield self._actions.build(
                key, self._alerts.begin(key, "off", clock), clock, is_withdrawn=True
            )
        self._drop_former_values(world)

    def _drop_former_values(self, world: Snapshot) -> None:
        """Stop saving the values of former paths whose alerts have ended, or are supported by a new value."""
        for key, saved in tuple(self._values.former.items()):
            former = world.alerts.get((saved.rule, *key[1:]))
            is_on = self._alerts.is_on(key) or (former is not None and former.message.state == "on")
            if not is_on or (key in self._values.watched and self._values.watched[key].holds):
                del self._values.former[key]
                self._values.has_changed = True

    def inherit_alerts(self, world: Snapshot) -> None:
        """Continue the alerts of renamed rules under their new names."""
        foreign = {
            key: heard.message
            for key, heard in world.alerts.items()
            if key[0] not in self._rules and heard.message.state == "on"
        }
        self._replaced &= {alert.id for alert in foreign.values()}
        for former_key, alert in foreign.items():
            if alert.id in self._replaced or not self._is_orphan(alert, world):
                continue
            rule = successor_of(alert, self._rules.values(), self._values.new_rules)
            if (
                rule is None
                or not self._election.acts(rule.name)
                or (rule.is_relative and alert.by != self._device)
            ):
                continue
            self._replaced.add(alert.id)
            key = rule.name, alert.device, alert.name
            if self._alerts.is_on(key):
                self._alerts.obsolete.append(former_key)
            else:
                self._inherited[key] = former_key
                self._alerts.record(key, renamed(alert, rule), self._time.now_ns)

    def published(self, key: AlertKey) -> None:
        """Have the former alert of a renamed rule deleted, now that its successor is published."""
        if key in self._inherited:
            self._alerts.obsolete.append(self._inherited.pop(key))

    def _is_orphan(self, alert: Alert, world: Snapshot) -> bool:
        """Return whether an alert's publisher is known to have dropped its rule, and no live device has that."""
        if alert.by != self._device:
            resources = world.resources.get(alert.by)
            if resources is None or alert.rule in resources.message.rules:
                return False
        is_forged = alert_number(alert.id) >= NUMBER_MAX
        return not is_forged and not any(
            self._election.runs(device, alert.rule, world) for device in world.peers
        )

    def _reviews(self, alert: Alert, world: Snapshot) -> bool:
        """Return whether this device's version of a rule decides about an alert.

        That of the active device does, except that a device which may act for itself decides about its own values.
        """
        if alert.by == alert.device == self._device:
            return True
        may_be_relative = alert.by == alert.device or self._rules[alert.rule].is_relative
        return self._election.acts(alert.rule) and not (
            may_be_relative and self._election.runs(alert.device, alert.rule, world)
        )

    def _supports(self, rule: Rule, watched: WatchedValue | None, edit: Edit) -> bool:
        """Return whether the present value keeps an alert on that the edited rule would not have raised."""
        if watched is None or watched.value is None:
            return rule.silent_ns is not None and edit is Edit.LIMIT
        if rule.silent_ns is not None:
            return self._time.now_ns - watched.received_ns >= rule.silent_ns
        holds = rule.holds(watched.value)
        return edit is Edit.LIMIT if holds is None else holds

    def _restated(self, alert: Alert, rule: Rule, watched: WatchedValue | None) -> Alert:
        """Return the update of an alert that gives it the field and the limit of today's rule."""
        return msgspec.structs.replace(
            alert, again=True, by=self._device,
            value=shown_value(watched.value) if watched and watched.holds else alert.value,
            field=rule.path.field[:VALUE_CHARACTERS_MAX], limit=rule.limit[:VALUE_CHARACTERS_MAX],
        )  # fmt: skip
