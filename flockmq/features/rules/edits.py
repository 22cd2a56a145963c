"""Decides what becomes of an alert whose rule has been edited or renamed.

An alert is retained, so it outlives the rule that raised it. It records that rule's field and limit, and `rules.json`
records the path. If today's rule would not have raised the alert, the alert lasts only if today's value supports it.
For example, an alert about `exhaust` ends when `sensor/+/+/ppm` is narrowed to `sensor/+/cellar/ppm`, whereas one about
`cellar` stays on, even while that sensor is silent.

This module does no I/O and keeps no state.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING

import msgspec

from flockmq_agent.contract.payloads.alert import VALUE_CHARACTERS_MAX, alert_number
from flockmq_agent.world.values.paths import ValuePathError, parse_path

if TYPE_CHECKING:
    from collections.abc import Container, Iterable

    from flockmq.features.rules.rule import Rule
    from flockmq.features.rules.state_file import SavedRuleValue
    from flockmq_agent.contract.payloads.alert import Alert


class Edit(Enum):
    """How a rule differs from the one that has raised an alert."""

    NONE = auto()
    """The alert's value would keep it on under this rule, too."""
    LIMIT = auto()
    """The rule has another limit. A value between `until` and the new limit still supports the alert."""
    MEANING = auto()
    """The rule reads another value, or has another kind of condition. That condition must hold."""


def edit_since(alert: Alert, rule: Rule) -> Edit:
    """Compare a rule with what an alert records of its own. Alerts of early releases record no field and no limit."""
    limit = alert.limit or rule.limit
    has_other_field = alert.field not in {"", rule.path.field[:VALUE_CHARACTERS_MAX]}
    if has_other_field or limit.partition(" ")[0] != rule.limit.partition(" ")[0]:
        return Edit.MEANING
    if rule.tests_equality:  # its limit in words omits the value
        is_whole = alert.value is not None and len(str(alert.value)) < VALUE_CHARACTERS_MAX
        return Edit.MEANING if is_whole and rule.holds(alert.value) is False else Edit.NONE
    if limit != rule.limit and (rule.silent_ns is not None or rule.holds(alert.value) is False):
        return Edit.LIMIT
    return Edit.NONE


def still_reads(rule: Rule, saved: SavedRuleValue) -> bool:
    """Return whether a rule reads a value that was saved under the same or another path."""
    if not rule.can_watch(saved.device, saved.name):
        return False
    path = rule.path
    if str(path) == saved.when:
        return True
    try:
        former = parse_path(saved.when)
    except ValuePathError:
        return False
    if (former.kind, former.field, former.function) != (path.kind, path.field, path.function):
        return False
    if path.function:
        return bool(saved.sources) and all(path.matches(*source) for source in saved.sources)
    return not path.is_fleet_value and rule.floor_field is None


def successor_of(alert: Alert, rules: Iterable[Rule], new_rules: Container[str]) -> Rule | None:
    """Return the rule that an alert's rule has evidently been renamed to; None if it was just removed.

    That is a rule which would have raised the same alert, or else a new rule that publishes on one of the same topics.
    An older rule that merely shares a topic does not qualify, since its `off` messages may mean something else.
    """
    published = set(alert.done.removeprefix("published ").split(", ")) - {""}
    similar = []
    for rule in rules:
        topics = {command.topic for command in rule.commands(alert)}
        is_same_value = rule.can_watch(alert.device, alert.name) and alert.field == rule.path.field
        is_same_limit = (
            rule.holds(alert.value) if rule.tests_equality else alert.limit == rule.limit
        )
        if is_same_value and is_same_limit and topics == published:
            return rule
        if rule.name in new_rules and topics & published:
            similar.append((is_same_value, rule))
    return max(similar, key=lambda pair: pair[0])[1] if similar else None


def renamed(alert: Alert, rule: Rule) -> Alert:
    """Return an alert as it would be if this rule had raised it."""
    alert = msgspec.structs.replace(
        alert, rule=rule.name, id=f"{rule.name}-{alert_number(alert.id)}"
    )
    return alert if rule.webhook else msgspec.structs.replace(alert, webhook="", earlier=())
