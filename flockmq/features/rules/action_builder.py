"""Builds the messages with which an alert begins or ends.

An `off` command that is shared by all values of a rule, such as for one fan that serves two rooms, is sent when the
last alert ends. This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import msgspec

from flockmq.features.rules.rule import shown_value
from flockmq_agent.contract.payloads.alert import (
    CALLS_MAX,
    VALUE_CHARACTERS_MAX,
    Alert,
    PendingWebhookCall,
)
from flockmq_broker.api.node import wall_ms_of

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq.features.rules.known_alerts import AlertKey, KnownAlerts, PartialAlert
    from flockmq.features.rules.rule import Rule, RuleCommand
    from flockmq.features.rules.watched_values import WatchedValues


class RuleAction(NamedTuple):
    """Messages to publish now: first the commands, then the alert."""

    commands: list[RuleCommand]
    alert: Alert


class ActionBuilder:
    """Fills in alerts and their commands, once it is decided that they are due."""

    def __init__(
        self, device: str, rules: Mapping[str, Rule], alerts: KnownAlerts, values: WatchedValues
    ) -> None:
        self._device = device
        self._rules = rules
        self._alerts = alerts
        self._values = values

    def build(
        self, key: AlertKey, partial: PartialAlert, clock: int, *, is_withdrawn: bool = False
    ) -> RuleAction:
        """Return an alert with its unpublished commands. `is_withdrawn` says that an edit of its rule ends it."""
        rule, last, watched = (
            self._rules[key[0]],
            self._alerts.newest.get(key),
            self._values.watched.get(key),
        )
        earlier: tuple[PendingWebhookCall, ...] = ()
        if last is not None and last.webhook == "waiting":
            earlier = (
                *last.earlier,
                PendingWebhookCall(last.id, last.state, last.value, last.at_ms),
            )
        typed_name = "" if watched is None else watched.name
        if last is not None and partial.state == "off":
            typed_name = last.typed_name  # `off` goes to the same topics as `on`
        alert = Alert(
            rule=key[0], device=key[1], name=key[2], state=partial.state, id=partial.id,
            value=None if watched is None else shown_value(watched.value),
            field=rule.path.field[:VALUE_CHARACTERS_MAX], limit=rule.limit[:VALUE_CHARACTERS_MAX],
            by=self._device, at_ms=wall_ms_of(clock), typed_name=typed_name,
            webhook="waiting" if rule.webhook else "",
            earlier=earlier[-CALLS_MAX:] if rule.webhook else (),
        )  # fmt: skip
        commands = rule.commands(alert)
        if is_withdrawn:
            later = self._commands_of_others(alert)
            commands = [command for command in commands if command[:2] not in later]
        elif (
            partial.state == "off"
            and any(command.is_common for command in commands)
            and self._others_are_on(key)
        ):
            commands = [command for command in commands if not command.is_common]
        if commands:
            done = f"published {', '.join(command.topic for command in commands)}"
            alert = msgspec.structs.replace(alert, done=done[:VALUE_CHARACTERS_MAX])
        return RuleAction(
            [command for command in commands if command.mark.number not in partial.done], alert
        )

    def _others_are_on(self, key: AlertKey) -> bool:
        """Return whether the same rule has another alert that stays on and that a future value can end."""
        return any(
            other[0] == key[0]
            and other != key
            and self._alerts.is_on(other)
            and self._values.watched[other].holds is not False
            for other in self._values.watched.keys() - self._values.evicted.keys()
        )

    def _commands_of_others(self, off: Alert) -> set[tuple[str, str]]:
        """Return topic and payload of the commands that the rule's other alerts will publish when they end."""
        rule = self._rules[off.rule]
        endings = (
            msgspec.structs.replace(
                off, device=other.device, name=other.name, typed_name=other.typed_name
            )
            for key, other in self._alerts.newest.items()
            if key[0] == off.rule and key[1:] != (off.device, off.name) and other.state == "on"
        )
        return {command[:2] for ending in endings for command in rule.commands(ending)}
