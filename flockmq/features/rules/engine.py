"""Rule engine with failover: decides which alert a device publishes next, and which commands go with it.

Every device that has a rule tracks the rule's values and alerts. The first live device by name is active; the others
stand by. The next action depends on two facts that all of them know: whether the condition holds, and the newest alert.
A standby device can therefore continue where a lost device stopped.

    condition       newest alert    the active device
    holds           off or none     publishes commands and alert `on`, after `for_s` and `pause_s`
    does not hold   on              publishes commands and alert `off`
    otherwise                       does nothing

The engine makes that decision. `value_feed.py` and `watched_values.py` provide the first fact, `known_alerts.py` the
second, and `election.py` says whether this device is active. `review.py` deals with the alerts of edited rules.

After its process starts or stalls, a device waits for WAIT_NS to learn what other devices have done. A reading that
returns after a restart is no new event, so it does not raise an alert again that has been deleted.

The caller evaluates at `next_deadline_ns`, when `would_act` or `would_act_on_floor` says that a change matters, and
often enough to tell a stall from a quiet time (`PAUSE_NS`).

This module does no I/O: `now_ns` is monotonic time and `clock` is the hybrid clock. In a network partition, each side
acts on the values that it sees.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from flockmq.features.rules.action_builder import ActionBuilder, RuleAction
from flockmq.features.rules.election import Election
from flockmq.features.rules.known_alerts import AlertKey, KnownAlerts, PartialAlert, Unsettled
from flockmq.features.rules.review import AlertReview
from flockmq.features.rules.timeline import Timeline
from flockmq.features.rules.value_feed import ValueFeed
from flockmq.features.rules.watched_values import WatchedValue, WatchedValues
from flockmq_agent.contract.payloads.alert import Alert, alert_number
from flockmq_agent.contract.typed_names import id_for
from flockmq_agent.world.values.paths import entry
from flockmq_broker.api.node import wall_ms_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from flockmq.features.rules.rule import Rule
    from flockmq.features.rules.state_file import SavedRuleValue
    from flockmq_agent.world.floor.view import Floor
    from flockmq_agent.world.snapshot import Snapshot
    from flockmq_broker.api.mqtt import AlertMark

_S: Final = 1_000_000_000
WAIT_NS: Final = 10 * _S
"""Wait before acting after a start or stall. Resources messages arrive every 5 s, and one may be lost."""
TAKEOVER_NS: Final = 1 * _S
"""Delay before taking over from a lost device, whose last messages may be in flight. An estimate, not measured."""
FIRST_READINGS_NS: Final = 60 * _S
"""Time after a start by which most sensors have reported. An estimate, not measured."""


class RuleEngine:
    """Evaluates the rules of one device.

    Args:
        device: The device's name.
        rules: The device's rules.
        now_ns: The start time.
        deleted_clock: Returns the hybrid clock of an alert's deletion; None if the alert was not deleted, even if the
            world has dropped it for lack of capacity.
        is_reading_deleted: Returns whether the reading of a device and name was deleted.
        verified_ns: Returns when the world last had all quiet readings of a device; None if that is unknown.
    """

    def __init__(
        self,
        device: str,
        rules: Sequence[Rule],
        now_ns: int,
        deleted_clock: Callable[[AlertKey], int | None] = lambda _: None,
        is_reading_deleted: Callable[[str, str], bool] = lambda *_: False,
        verified_ns: Callable[[str], int | None] = lambda _: None,
    ) -> None:
        self._verified_ns = verified_ns
        self._rules = by_name = {rule.name: rule for rule in rules}
        self._unsettled: Unsettled = {}
        self._time = time = Timeline(now_ns, WAIT_NS)
        self._election = election = Election(device, by_name, time, TAKEOVER_NS)
        self._alerts = alerts = KnownAlerts(device, by_name, self._unsettled, deleted_clock)
        self._values = values = WatchedValues(by_name, time, alerts, self._unsettled)
        self._feed = ValueFeed(device, by_name, election, alerts, values, is_reading_deleted)
        self._actions = ActionBuilder(device, by_name, alerts, values)
        self._review = AlertReview(device, by_name, time, election, alerts, values, self._actions)
        self.has_caught_up = True
        """Whether this device has had the fleet's state at some time, or is in no fleet."""

    def evaluate(self, world: Snapshot, now_ns: int, clock: int) -> Iterator[RuleAction]:
        """Evaluate the rules against `world` and yield actions. Call `published` for each that succeeds."""
        if stalled_ns := self._time.note_stall(now_ns):
            for watched in self._values.watched.values():
                watched.deaf_ns += stalled_ns
        self._feed.note_removed_devices(world.status)
        self._time.advance(now_ns)
        self._election.elect(world, now_ns)
        self._values.drop_alerts(self._alerts.update(world.alerts, now_ns, clock))
        self._review.inherit_alerts(world)
        self._feed.update(world, now_ns, has_caught_up=self.has_caught_up)
        if self._time.has_listened():
            self._values.forget_removed()
        self._values.check_silence(now_ns)
        for key in tuple(self._unsettled):
            if (action := self._next_action(key, clock)) is not None:
                yield action
        # New alerts come first, so that a fan which one of them needs is not switched off in between.
        if self._time.has_listened():
            yield from self._review.review_alerts(world, clock)

    def _next_action(self, key: AlertKey, clock: int) -> RuleAction | None:
        """Return the action that is due for a value, if any."""
        rule = self._rules[key[0]]
        acts = self._election.acts(rule.name)
        partial = self._alerts.partial.get(key)
        if partial is not None and self._was_deleted(key, partial):
            del self._alerts.partial[key]
        elif partial is not None:
            return self._actions.build(key, partial, clock) if acts else None
        watched = self._values.watched.get(key)
        holds = None if watched is None else watched.holds
        if holds is None or holds is self._alerts.is_on(key):
            del self._unsettled[key]
            return None
        if watched is not None and holds and self._is_cleared(rule, key, watched, clock):
            self._values.dismiss(key, watched, holds=None)
            return None
        if not acts or watched is None or self._needs_newer_value(rule, key, watched):
            return None
        if holds:
            due_ns = watched.since_ns + rule.for_ns
            if key in self._alerts.on_ns:
                due_ns = max(due_ns, self._alerts.on_ns[key] + rule.pause_ns)
            if not self._time.has_come(due_ns):
                return None
        return self._actions.build(
            key, self._alerts.begin(key, "on" if holds else "off", clock), clock
        )

    def _needs_newer_value(self, rule: Rule, key: AlertKey, watched: WatchedValue) -> bool:
        """Return whether the newest alert may rest on a value that this device has missed."""
        alert_ns = self._alerts.received_ns.get(key)
        if (
            watched.is_dismissed
            and alert_ns is not None
            and watched.received_ns < alert_ns
            and not rule.needs_new_value
        ):
            # After a partition, an alert may arrive before the record that has raised it.
            return not self._time.has_come(alert_ns + WAIT_NS)
        if not rule.needs_new_value or alert_ns is None or watched.received_ns > alert_ns:
            return False
        if (
            rule.path.kind != "sensor"
            or key in self._values.restored
            or key in self._values.evicted
        ):
            return True
        # An older reading counts once its origin has confirmed it, after the time that a repair takes.
        verified_ns = self._verified_ns(key[1])
        return verified_ns is None or verified_ns <= alert_ns + WAIT_NS

    def _was_deleted(self, key: AlertKey, partial: PartialAlert) -> bool:
        """Return whether an alert only seems unpublished: neighbours repeat its commands after a start."""
        watched = self._values.watched.get(key)
        if watched is not None and watched.is_dismissed and watched.holds is None:
            return True
        return (self._alerts.deleted_clock(key) or 0) > alert_number(partial.id)

    def _is_cleared(self, rule: Rule, key: AlertKey, watched: WatchedValue, clock: int) -> bool:
        """Return whether a value is from before the start, and the alert that it caused has been deleted."""
        deleted = (
            self._alerts.deleted_clock(key) if watched.received_ns < self._time.started_ns else None
        )
        if deleted is None:
            return False
        deleted_ns = self._time.now_ns - (wall_ms_of(clock) - wall_ms_of(deleted)) * 1_000_000
        return deleted_ns > max(watched.received_ns, watched.since_ns + rule.for_ns)

    # When to evaluate.

    @property
    def next_deadline_ns(self) -> int | None:
        """When, as of the last evaluation, the passing of time alone can next change what this device does."""
        return self._time.next_deadline_ns

    def would_act(self, kind: str, key: Any, item: Any) -> bool:
        """Return whether a new item of `mapping_of_kind` may lead to an action. Other items can wait."""
        message = entry(kind, key, item)
        return any(
            self._matters(
                rule, (rule.name, message.device, id_for(message.name)), rule.value_in(message)
            )
            for rule in self._feed.rules_for(kind, message.device, message.name)
        )

    def would_act_on_floor(self, floors: Mapping[str, Floor], now_ns: int) -> bool:
        """Return whether a change of the floors may lead to an action."""
        return any(
            self._matters(*floor_value) for floor_value in self._feed.floor_values(floors, now_ns)
        )

    def _matters(self, rule: Rule, key: AlertKey, value: Any) -> bool:
        """Return whether a value changes its condition, or is the newer value that an action waits for."""
        if value is None:
            return False
        holds = False if rule.silent_ns is not None else rule.holds(value)
        if holds is None:
            return False
        watched = self._values.watched.get(key)
        if watched is None or self._needs_newer_value(rule, key, watched):
            return holds is not self._alerts.is_on(key) and self._election.acts(rule.name)
        return holds is not watched.holds and self._election.acts(rule.name)

    def reconsider(self, rule: Rule, now_ns: int) -> None:
        """Re-evaluate the known values of a rule whose limits have changed."""
        self._values.reconsider(rule, now_ns)

    # Publishing.

    def note(self, mark: AlertMark) -> None:
        """Record that this or another device has published the command with this mark."""
        self._alerts.note(mark)

    def published(self, alert: Alert, now_ns: int, clock: int) -> None:
        """Record an alert that this device has published, with the hybrid clock of its message."""
        self._alerts.published(alert, now_ns, clock)
        self._review.published((alert.rule, alert.device, alert.name))

    def take_obsolete(self) -> list[AlertKey]:
        """Return and forget the alerts to delete because their values or their rules are gone."""
        obsolete, self._alerts.obsolete = self._alerts.obsolete, []
        return [key for key in obsolete if key[0] not in self._rules or self._election.acts(key[0])]

    def calls(self, rule: str, about: tuple[str, str] | None) -> Iterator[Alert]:
        """Yield the alerts still to be sent to a rule's webhook (`KnownAlerts.calls`); none while on standby."""
        if self.acts(rule):
            yield from self._alerts.calls(rule, about)

    def answered(self, sent: Alert) -> Alert | None:
        """Return the updated alert to publish after a webhook call has succeeded or was abandoned.

        Return None if another device has become active. That device repeats the call, because an update from this
        device could overwrite a newer alert.
        """
        return self._alerts.answered(sent) if self.acts(sent.rule) else None

    # Persistence across restarts.

    @property
    def has_changed(self) -> bool:
        """Whether the state has changed since the last call of `remember`."""
        return self._values.has_changed

    def remember(self, now_ns: int) -> list[SavedRuleValue]:
        """Return the state of all watched values, for `restore` after a restart."""
        return self._values.remember(now_ns)

    def restore(self, values: Sequence[SavedRuleValue], off_ns: int, now_ns: int) -> None:
        """Restore the state that was saved when this device stopped, `off_ns` ago. Call before `evaluate`."""
        self._values.restore(values, off_ns, now_ns)

    # Status for the report.

    def acts(self, rule: str) -> bool:
        """Return whether this device is the active device for a rule."""
        return self._election.acts(rule)

    def counted(self, rule: str) -> tuple[int, int]:
        """Return how many values a rule watches, and for how many its alert is on."""
        watched = sum(
            key[0] == rule and not v.is_dismissed for key, v in self._values.watched.items()
        )
        return watched, sum(
            key[0] == rule and a.state == "on" for key, a in self._alerts.newest.items()
        )

    def has_ended(self, rule: str) -> bool:
        """Return whether a rule has had a value that has ended, which shows that its path is right."""
        return any(
            key[0] == rule and watched.is_dismissed for key, watched in self._values.watched.items()
        )

    def problem(self, rule: str) -> str:
        """Describe a problem with one of a rule's values; return an empty string if there is none."""
        for key, text in self._values.type_errors.items():
            if key[0] == rule:
                return text
        if self._time.now_ns - self._time.listening_ns < FIRST_READINGS_NS:
            return ""
        for key, alert in self._alerts.newest.items():
            has_value = key in self._values.watched and key not in self._values.restored
            if key[0] == rule and alert.state == "on" and not has_value:
                return f"the alert for {key[1]}/{key[2]} is on, but no value has arrived since the device started"
        return ""
