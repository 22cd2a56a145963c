"""The values that a device's rules watch, and whether the condition holds for each.

Values saved before a restart remain valid until new ones arrive (`state_file.py`). A value that has ended, or whose
alert was deleted after a restart, is *dismissed*: its rule ignores it until the next one. This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from flockmq.features.rules.edits import still_reads
from flockmq.features.rules.rule import shown_value
from flockmq.features.rules.state_file import SavedRuleValue
from flockmq.features.rules.timeline import PAUSE_NS, Timeline
from flockmq_agent.contract.text.written_values import is_placeholder

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from flockmq.features.rules.endings import Sources
    from flockmq.features.rules.known_alerts import AlertKey, KnownAlerts, Unsettled
    from flockmq.features.rules.rule import Rule

_S: Final = 1_000_000_000


class WatchedValue:
    """The state of one value that a rule watches."""

    __slots__ = (
        "clock",
        "deaf_ns",
        "holds",
        "is_dismissed",
        "name",
        "received_ns",
        "since_ns",
        "sources",
        "value",
    )

    def __init__(self, now_ns: int) -> None:
        self.value: Any = None
        self.name = ""
        """The name of the reading, counter or set as it was typed, if that is not an id."""
        self.sources: Sources = ()
        """The sources of the last derived value that could keep an alert on."""
        self.clock = 0
        """The hybrid clock of the value's message, which identifies it; 0 if it has none."""
        self.is_dismissed = False
        self.holds: bool | None = None
        """Whether the condition holds; None if the newest value does not decide."""
        self.since_ns = now_ns
        """When `holds` last changed."""
        self.received_ns = now_ns
        self.deaf_ns = 0
        """How long this device was off or stalled since `received_ns`, and could therefore receive nothing."""


class WatchedValues:
    """The state of all watched values, by the keys of their alerts."""

    def __init__(
        self, rules: Mapping[str, Rule], time: Timeline, alerts: KnownAlerts, unsettled: Unsettled
    ) -> None:
        self._rules = rules
        self._time = time
        self._alerts = alerts
        self._unsettled = unsettled
        self.watched: dict[AlertKey, WatchedValue] = {}
        self.restored: dict[AlertKey, SavedRuleValue] = {}
        """Restored values that have not been received again since the start."""
        self.former: dict[AlertKey, SavedRuleValue] = {}
        """Saved values that their edited rules no longer read. Each stays saved until its alert has been reviewed."""
        self.new_rules: set[str] = set()
        """The rules that had no saved values at the start. Any of them may be an earlier rule under a new name."""
        self.evicted: dict[AlertKey, None] = {}
        """Watched values whose readings the world has evicted, oldest first."""
        self.statuses: Mapping[str, Any] = {}
        """The devices that have a status in the world."""
        self.type_errors: dict[AlertKey, str] = {}
        """Error text for each value that could not be compared with its rule."""
        self.has_changed = False
        """Whether the state has changed since the last call of `remember`."""

    def record(
        self, rule: Rule, key: AlertKey, value: Any, received_ns: int, clock: int = 0
    ) -> None:
        """Take a new value, and compare it with its rule. A repeated or outdated message changes nothing."""
        watched = self.watched.get(key)
        if watched is None:
            watched = self.watched[key] = WatchedValue(received_ns)
            self.has_changed = True
        elif rule.silent_ns is not None and is_placeholder(value):
            return
        elif clock and clock == watched.clock:
            self.evicted.pop(key, None)
            self.restored.pop(key, None)
            return  # the same message, restored or fetched again
        elif key in self.restored and received_ns < watched.received_ns - PAUSE_NS:
            return  # a stored or repaired reading that is older than the saved value
        # A reading from before the start does not show what the sensor sent while this device was off.
        watched.deaf_ns = min(watched.deaf_ns, max(0, self._time.started_ns - received_ns))
        watched.value, watched.received_ns, watched.clock = value, received_ns, clock
        watched.is_dismissed = False
        self.evicted.pop(key, None)
        self.restored.pop(key, None)
        if rule.silent_ns is None:
            self._compare(rule, key, watched, received_ns)

    def reconsider(self, rule: Rule, now_ns: int) -> None:
        """Re-evaluate the known values of a rule whose limits have changed."""
        if rule.silent_ns is None:
            for key, watched in self.watched.items():
                if key[0] == rule.name and watched.value is not None:
                    self._compare(rule, key, watched, now_ns)

    def _compare(self, rule: Rule, key: AlertKey, watched: WatchedValue, at_ns: int) -> None:
        """Evaluate a rule's condition for a value. A value of the wrong type never ends a numeric condition."""
        mismatch, holds = rule.type_mismatch(watched.value), rule.holds(watched.value)
        if mismatch:
            self.type_errors[key] = f"{key[1]}/{key[2]} is {mismatch}"
        else:
            self.type_errors.pop(key, None)
        if holds is not None or not mismatch:
            self.set_condition(key, watched, holds=holds, at_ns=at_ns)

    def check_silence(self, now_ns: int) -> None:
        """Evaluate the conditions of the rules with `silent_s`."""
        if all(rule.silent_ns is None for rule in self._rules.values()):
            return
        for key, watched in self.watched.items():
            silent_ns = self._rules[key[0]].silent_ns
            if silent_ns is None or watched.is_dismissed:
                continue
            began_ns = watched.received_ns + watched.deaf_ns
            # Any earlier, this device may merely have missed a value while it was off or stalled.
            if self._time.has_come(
                max(began_ns, min(self._time.listening_ns, began_ns + silent_ns)) + silent_ns
            ):
                self.set_condition(key, watched, holds=True, at_ns=now_ns)
            elif self._time.has_come(watched.received_ns + silent_ns):
                # So old a value cannot end an alert that another device has raised meanwhile.
                self.set_condition(key, watched, holds=watched.holds or None, at_ns=now_ns)
            elif key not in self.restored:
                self.set_condition(key, watched, holds=False, at_ns=now_ns)

    def set_condition(
        self, key: AlertKey, watched: WatchedValue, *, holds: bool | None, at_ns: int
    ) -> None:
        """Record whether a value's condition holds. A change may need an action."""
        if holds is not watched.holds:
            watched.holds, watched.since_ns = holds, at_ns
            self._unsettled[key] = None
            self.has_changed = True

    def end(self, rule: Rule, key: AlertKey) -> None:
        """Record that a value has ended, so that its alert ends."""
        # The mere absence of a value that this device has never had is no newer than an alert. A deletion is.
        is_deletion = (
            key in self.watched or key in self._alerts.of_removed_devices or rule.path.is_regular
        )
        watched = self.watched.setdefault(key, WatchedValue(self._time.started_ns))
        self.restored.pop(key, None)
        if not watched.is_dismissed or watched.holds is None:
            if is_deletion:
                watched.received_ns = self._time.now_ns
            self.has_changed = True
            self.dismiss(key, watched, holds=False)

    def dismiss(self, key: AlertKey, watched: WatchedValue, *, holds: bool | None) -> None:
        """Ignore a value until the next one comes. With `holds=False`, its alert ends."""
        watched.value, watched.is_dismissed = None, True
        self.type_errors.pop(key, None)
        self.set_condition(key, watched, holds=holds, at_ns=self._time.now_ns)

    def give_up(self, key: AlertKey) -> None:
        """Stop watching a value, and have its alert deleted."""
        self._alerts.of_removed_devices.discard(key)
        if key in self._alerts.newest:
            self._alerts.obsolete.append(key)
        self.forget(key)

    def forget(self, key: AlertKey) -> None:
        """Stop watching a value."""
        self.watched.pop(key, None)
        self.type_errors.pop(key, None)
        self.restored.pop(key, None)
        self.evicted.pop(key, None)
        if key not in self._alerts.in_world:
            self._alerts.forget(key)
        self.has_changed = True

    def forget_removed(self) -> None:
        """Forget restored values whose device has been removed."""
        for key, saved in tuple(self.restored.items()):
            if saved.is_listed and key[1] not in self.statuses:
                self.forget(key)

    def drop_alerts(self, keys: Iterable[AlertKey]) -> None:
        """Forget the alerts that have left the world."""
        for key in keys:
            # Keep alerts that the world dropped for lack of capacity, or they would be republished endlessly.
            is_deleted = self._alerts.deleted_clock(key) is not None
            if key in self._alerts.newest and (key not in self.watched or is_deleted):
                self._alerts.forget(key)
                if key in self.evicted:
                    self.forget(key)  # the sensor was removed

    def restore(self, values: Sequence[SavedRuleValue], off_ns: int, now_ns: int) -> None:
        """Restore the state that was saved when this device stopped, `off_ns` ago. Call before `evaluate`."""
        self.new_rules = self._rules.keys() - {saved.rule for saved in values}
        for saved in values:
            for name in [saved.rule] if saved.rule in self._rules else sorted(self.new_rules):
                key = name, saved.device, saved.name
                if still_reads(self._rules[name], saved):
                    self._restore_value(key, saved, off_ns, now_ns)
                else:
                    self.former[key] = saved
        for key in self.watched:
            self.former.pop(key, None)

    def _restore_value(
        self, key: AlertKey, saved: SavedRuleValue, off_ns: int, now_ns: int
    ) -> None:
        rule, before_ns = self._rules[key[0]], now_ns - off_ns
        watched = self.watched[key] = WatchedValue(before_ns - int(saved.heard_s * _S))
        watched.value = saved.value
        watched.clock, watched.is_dismissed = saved.clock, saved.is_dismissed
        watched.name, watched.sources = saved.typed_name, saved.sources
        watched.deaf_ns = off_ns + int(saved.deaf_s * _S)
        self.restored[key] = saved
        self._unsettled[key] = None
        if saved.rule == rule.name:  # of a rule with another name, only the value applies
            watched.holds, watched.since_ns = saved.holds, before_ns - int(saved.since_s * _S)
            if saved.on_s is not None:
                self._alerts.on_ns[key] = before_ns - int(saved.on_s * _S)
        if rule.silent_ns is None and saved.value is not None:
            self._compare(rule, key, watched, now_ns)  # the limit may have changed since

    def remember(self, now_ns: int) -> list[SavedRuleValue]:
        """Return the state of all watched values, for `restore` after a restart."""
        self.has_changed = False
        return list(dict.fromkeys(self.former.values())) + [
            SavedRuleValue(
                rule, str(self._rules[rule].path), device, name, shown_value(watched.value), watched.holds,
                since_s=(now_ns - watched.since_ns) / _S,
                heard_s=(now_ns - watched.received_ns) / _S,
                deaf_s=watched.deaf_ns / _S,
                is_listed=device in self.statuses,
                on_s=self._on_s((rule, device, name), now_ns),
                clock=watched.clock,
                is_dismissed=watched.is_dismissed,
                typed_name=watched.name,
                sources=watched.sources,
            )
            for (rule, device, name), watched in self.watched.items()
        ]  # fmt: skip

    def _on_s(self, key: AlertKey, now_ns: int) -> float | None:
        return (now_ns - self._alerts.on_ns[key]) / _S if key in self._alerts.on_ns else None
