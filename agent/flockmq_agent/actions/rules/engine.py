"""Rule engine with failover: decides which alert a device publishes next, and which commands go with it.

Every device that has a rule tracks the rule's values and alerts. The first live device by name is active; the others
stand by. The next action depends on two facts that all of them know: whether the condition holds, and the newest alert.
A standby device can therefore continue where a lost device stopped.

    condition       newest alert    the active device
    holds           off or none     publishes commands and alert `on`, after `for_s` and `pause_s`
    does not hold   on              publishes commands and alert `off`
    otherwise                       does nothing

An `off` command that is shared by all values of a rule, such as for one fan that serves two rooms, is sent when the
last alert ends.

Each command carries a mark that identifies its alert. If the active device dies between the commands and the alert, its
successor has seen the marks, publishes the rest under the same id, and repeats nothing. After its process starts or
stalls, a device waits for WAIT_NS to learn what other devices have done. Values saved before a restart remain valid
until new ones arrive (`state_file.py`).

A reading that returns after a restart is no new event. If its alert has been deleted, the value is *dismissed*: the
rule ignores it until the next one.

A value that ends, such as a removed record, ends its alert (`endings.py`). If the rule follows messages, whose names
may never recur, the alert is then deleted too. The removal or revocation of a device ends all its values. An alert
also ends if its rule has been edited and no longer supports it (`edits.py`).

A rule about the object that is nearest to a device, or with `{device}` in its path, has no standby: each device acts on
its own value.

A counter, set or table that nobody has written is empty. But a new board cannot tell that from one that it has not
received yet, so such a value is unknown until `has_caught_up`.

The caller evaluates at `next_deadline_ns`, when `would_act` or `would_act_on_floor` says that a change matters, and
often enough to tell a stall from a quiet time (`PAUSE_NS`).

This module does no I/O: `now_ns` is monotonic time and `clock` is the hybrid clock. In a network partition, each side
acts on the values that it sees.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

import msgspec

from flockmq_agent.actions.rules.edits import Edit, edit_since, renamed, still_reads, successor_of
from flockmq_agent.actions.rules.endings import Endings, Sources, sources_of
from flockmq_agent.actions.rules.rule import shown_value
from flockmq_agent.actions.rules.state_file import SavedRuleValue
from flockmq_agent.contract.payloads.alert import (
    CALLS_MAX,
    VALUE_CHARACTERS_MAX,
    Alert,
    PendingWebhookCall,
    alert_number,
)
from flockmq_agent.contract.text.written_values import is_placeholder
from flockmq_agent.contract.typed_names import id_for, unless_id
from flockmq_agent.world.kinds.registry import MERGED_KINDS
from flockmq_agent.world.values.floor_values import FloorMoment
from flockmq_agent.world.values.paths import FLEET, entry, mapping_of_kind
from flockmq_agent.world.view import last_measured
from flockmq_broker.api.node import wall_ms_of

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence

    from flockmq_agent.actions.rules.rule import Rule, RuleCommand
    from flockmq_agent.contract.payloads.alert import State
    from flockmq_agent.world.floor.view import Floor
    from flockmq_agent.world.snapshot import Heard, Snapshot
    from flockmq_broker.api.mqtt import AlertMark

_S: Final = 1_000_000_000
WAIT_NS: Final = 10 * _S
"""Wait before acting after a start or stall. Resources messages arrive every 5 s, and one may be lost."""
UNKNOWN_NS: Final = 30 * _S
"""How long a live device is assumed to have every rule while its resources message has not arrived."""
TAKEOVER_NS: Final = 1 * _S
"""Delay before taking over from a lost device, whose last messages may be in flight. An estimate, not measured."""
PAUSE_NS: Final = 2 * _S
"""Shortest stall after which other devices may consider this device lost; their timeout is 3 s."""
NUMBER_MAX: Final = 10**18
"""Limit of alert numbers. Hybrid clocks reach it in the year 2453, so a greater number is forged and is ignored."""
UNHEARD_NS: Final = 60 * _S
"""Time after a start by which most sensors have reported. An estimate, not measured."""
BEGUN_MAX: Final = 4_096
"""Maximum number of alerts of which only commands have arrived. An alert usually arrives with its commands."""
DISPLACED_MAX: Final = 1_024
"""Maximum number of values that stay watched after the world has evicted their readings. The estimate allows for the
readings of four full devices."""
MATCHING_MAX: Final = 16_384
"""Size of the cache that maps values to their rules. The cache is cleared when it is full."""

AlertKey: TypeAlias = tuple[str, str, str]
"""(rule, device, name), as in the alert's topic."""


class RuleAction(NamedTuple):
    """Messages to publish now: first the commands, then the alert."""

    commands: list[RuleCommand]
    alert: Alert


class _WatchedValue:
    """The state of one value that a rule watches."""

    __slots__ = (
        "clock",
        "deaf_ns",
        "heard_ns",
        "holds",
        "is_dismissed",
        "name",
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
        self.heard_ns = now_ns
        self.deaf_ns = 0
        """How long this device was off or stalled since `heard_ns`, and could therefore receive nothing."""


class _PartialAlert(NamedTuple):
    """An alert that is not published yet, with the numbers of its commands that are."""

    id: str
    state: State
    done: frozenset[int]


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
        self._device = device
        self._deleted_clock = deleted_clock
        self._is_reading_deleted = is_reading_deleted
        self._verified_ns = verified_ns
        self._rules = {rule.name: rule for rule in rules}
        self._by_kind: dict[str, list[Rule]] = {}
        for rule in rules:
            if rule.floor_field is None and not rule.is_looked_up:
                self._by_kind.setdefault(rule.path.kind, []).append(rule)
        self.next_deadline_ns: int | None = None
        """When, as of the last evaluation, the passing of time alone can next change what this device does."""
        self.has_caught_up = True
        """Whether this device has had the fleet's state at some time, or is in no fleet."""
        self._started_ns = now_ns
        self._listening_ns = self._evaluated_ns = now_ns
        """Since when this device has been receiving without a stall, and when `evaluate` last ran."""
        self._world_values: dict[str, Mapping[Any, Any]] = {}
        self._matching: dict[tuple[str, str, str], tuple[Rule, ...]] = {}
        self._watched: dict[AlertKey, _WatchedValue] = {}
        self._restored: dict[AlertKey, SavedRuleValue] = {}
        """Restored values that have not been received again since the start."""
        self._former: dict[AlertKey, SavedRuleValue] = {}
        """Saved values that their edited rules no longer read. Each stays saved until its alert has been reviewed."""
        self._new_rules: set[str] = set()
        """The rules that had no saved values at the start. Any of them may be an earlier rule under a new name."""
        self._inherited: dict[AlertKey, AlertKey] = {}
        """The alerts of renamed rules that are not yet published under their new keys, each with its former key."""
        self._replaced: set[str] = set()
        """The ids of the former alerts that have been dealt with, until the world shows their deletion."""
        self._evicted: dict[AlertKey, None] = {}
        """Watched values whose readings the world has evicted, oldest first."""
        self._obsolete: list[AlertKey] = []
        """Values that are no longer watched and whose alerts must be deleted."""
        self._statuses: Mapping[str, Any] = {}
        """The devices that have a status in the world."""
        self._of_removed_devices: set[AlertKey] = set()
        """The alerts that this device must still end. It keeps them although `fleet remove` has deleted them."""
        self.has_changed = False
        """Whether the state has changed since the last call of `remember`."""
        self._world_alerts: Mapping[AlertKey, Heard[Alert]] = {}
        self._alerts: dict[AlertKey, Alert] = {}
        self._on_ns: dict[AlertKey, int] = {}
        """When the last `on` alert of each value arrived."""
        self._alert_received_ns: dict[AlertKey, int] = {}
        """When the newest alert of each value arrived. Its sender may have had a newer value than this device."""
        self._published_clocks: dict[AlertKey, int] = {}
        """The clock of this device's newest alert about each value. The world may still show an earlier one."""
        self._partial: dict[AlertKey, _PartialAlert] = {}
        self._unsettled: dict[AlertKey, None] = {}
        """Values that may need an action."""
        self._webhook_pending: dict[AlertKey, None] = {}
        """Values with an alert that has not been delivered to the webhook."""
        self._first_ns: dict[str, int] = {}
        """By rule: since when this device has been the first live device with that rule."""
        self._unknown_ns: dict[str, int] = {}
        """By live device: since when its list of rules has been unknown."""
        self._last_number = 0
        self._type_errors: dict[AlertKey, str] = {}
        """Error text for each value that could not be compared with its rule."""

    # Persistence across restarts.

    def restore(self, values: Sequence[SavedRuleValue], off_ns: int, now_ns: int) -> None:
        """Restore the state that was saved when this device stopped, `off_ns` ago. Call before `evaluate`."""
        self._new_rules = self._rules.keys() - {saved.rule for saved in values}
        for saved in values:
            for name in [saved.rule] if saved.rule in self._rules else sorted(self._new_rules):
                key = name, saved.device, saved.name
                if still_reads(self._rules[name], saved):
                    self._restore_value(key, saved, off_ns, now_ns)
                else:
                    self._former[key] = saved
        for key in self._watched:
            self._former.pop(key, None)

    def _restore_value(
        self, key: AlertKey, saved: SavedRuleValue, off_ns: int, now_ns: int
    ) -> None:
        rule, before_ns = self._rules[key[0]], now_ns - off_ns
        watched = self._watched[key] = _WatchedValue(before_ns - int(saved.heard_s * _S))
        watched.value = saved.value
        watched.clock, watched.is_dismissed = saved.clock, saved.is_dismissed
        watched.name, watched.sources = saved.typed_name, saved.sources
        watched.deaf_ns = off_ns + int(saved.deaf_s * _S)
        self._restored[key] = saved
        self._unsettled[key] = None
        if saved.rule == rule.name:  # of a rule with another name, only the value applies
            watched.holds, watched.since_ns = saved.holds, before_ns - int(saved.since_s * _S)
            if saved.on_s is not None:
                self._on_ns[key] = before_ns - int(saved.on_s * _S)
        if rule.silent_ns is None and saved.value is not None:
            self._compare(rule, key, watched, now_ns)  # the limit may have changed since

    def remember(self, now_ns: int) -> list[SavedRuleValue]:
        """Return the state of all watched values, for `restore` after a restart."""
        self.has_changed = False
        return list(dict.fromkeys(self._former.values())) + [
            SavedRuleValue(
                rule, str(self._rules[rule].path), device, name, shown_value(watched.value), watched.holds,
                since_s=(now_ns - watched.since_ns) / _S,
                heard_s=(now_ns - watched.heard_ns) / _S,
                deaf_s=watched.deaf_ns / _S,
                is_listed=device in self._statuses,
                on_s=self._on_s((rule, device, name), now_ns),
                clock=watched.clock,
                is_dismissed=watched.is_dismissed,
                typed_name=watched.name,
                sources=watched.sources,
            )
            for (rule, device, name), watched in self._watched.items()
        ]  # fmt: skip

    def _on_s(self, key: AlertKey, now_ns: int) -> float | None:
        return (now_ns - self._on_ns[key]) / _S if key in self._on_ns else None

    # Inputs.

    def evaluate(self, world: Snapshot, now_ns: int, clock: int) -> Iterator[RuleAction]:
        """Evaluate the rules against `world` and yield actions. Call `published` for each that succeeds."""
        if now_ns - self._evaluated_ns > PAUSE_NS:
            self._listening_ns = now_ns
            for watched in self._watched.values():
                watched.deaf_ns += now_ns - self._evaluated_ns
        self._note_removed_devices(world.status)
        self._evaluated_ns, self._statuses, self.next_deadline_ns = now_ns, world.status, None
        self._elect(world, now_ns)
        self._update_alerts(world.alerts, now_ns, clock)
        self._inherit_alerts(world)
        self._update_values(world, now_ns)
        endings = Endings(world, now_ns, self._is_reading_deleted, has_caught_up=self.has_caught_up)
        self._end_matches(endings)
        self._update_derived_values(world, endings, now_ns)
        if self._has_come(self._listening_ns + WAIT_NS):
            self._forget_removed()
        self._check_silence(now_ns)
        for key in tuple(self._unsettled):
            act = self._next_action(key, clock)
            if act is not None:
                yield act
        # New alerts come first, so that a fan which one of them needs is not switched off in between.
        if self._has_come(self._listening_ns + WAIT_NS):
            yield from self._review_alerts(world, clock)

    def would_act(self, kind: str, key: Any, held: Any) -> bool:
        """Return whether a new item of `mapping_of_kind` may lead to an action. Other items can wait."""
        each = entry(kind, key, held)
        return any(
            self._matters(rule, (rule.name, each.device, id_for(each.name)), rule.value_in(each))
            for rule in self._rules_for(kind, each.device, each.name)
        )

    def would_act_on_floor(self, floors: Mapping[str, Floor], now_ns: int) -> bool:
        """Return whether a change of the floors may lead to an action."""
        return any(self._matters(*each) for each in self._floor_values(floors, now_ns))

    def _matters(self, rule: Rule, key: AlertKey, value: Any) -> bool:
        """Return whether a value changes its condition, or is the newer value that an action waits for."""
        if value is None:
            return False
        holds = False if rule.silent_ns is not None else rule.holds(value)
        if holds is None:
            return False
        watched = self._watched.get(key)
        if watched is None or self._needs_newer_value(rule, key, watched):
            return holds is not self._is_on(key) and self.acts(rule.name)
        return holds is not watched.holds and self.acts(rule.name)

    def reconsider(self, rule: Rule, now_ns: int) -> None:
        """Re-evaluate the known values of a rule whose limits have changed."""
        if rule.silent_ns is None:
            for key, watched in self._watched.items():
                if key[0] == rule.name and watched.value is not None:
                    self._compare(rule, key, watched, now_ns)

    def note(self, mark: AlertMark) -> None:
        """Record that this or another device has published the command with this mark."""
        key = (mark.rule, mark.device, mark.name)
        alert, partial = self._alerts.get(key), self._partial.get(key)
        if not self._is_about_own_rule(key) or alert_number(mark.id) >= NUMBER_MAX:
            return
        if alert is not None and alert_number(alert.id) >= alert_number(mark.id):
            return
        if partial is not None and alert_number(partial.id) > alert_number(mark.id):
            return
        done = partial.done if partial is not None and partial.id == mark.id else frozenset()
        self._partial.pop(key, None)  # reinsert to keep the oldest entry first
        self._partial[key] = _PartialAlert(mark.id, mark.state, done | {mark.number})
        self._unsettled[key] = None
        if len(self._partial) > BEGUN_MAX:
            del self._partial[next(iter(self._partial))]

    def published(self, alert: Alert, now_ns: int, clock: int) -> None:
        """Record an alert that this device has published, with the hybrid clock of its message."""
        key = (alert.rule, alert.device, alert.name)
        self._published_clocks[key] = clock
        if key in self._inherited:
            self._obsolete.append(self._inherited.pop(key))
        if not alert.again:
            self._alert_received_ns[key] = now_ns
        self._record_alert(key, alert, self._on_ns.get(key, now_ns) if alert.again else now_ns)

    def take_obsolete(self) -> list[AlertKey]:
        """Return and forget the alerts to delete because their values or their rules are gone."""
        obsolete, self._obsolete = self._obsolete, []
        return [key for key in obsolete if key[0] not in self._rules or self.acts(key[0])]

    # Webhooks.

    def calls(self, rule: str, about: tuple[str, str] | None) -> Iterator[Alert]:
        """Yield the alerts still to be sent to a rule's webhook, in payload form; none while on standby.

        Alerts about the same value are yielded in order. `about` selects one value, by its device and name.
        """
        if not self.acts(rule):
            return
        for key in tuple(self._webhook_pending) if about is None else [(rule, *about)]:
            if key[0] == rule and key in self._webhook_pending:
                alert = self._alerts[key]
                as_sent = msgspec.structs.replace(alert, webhook="", again=False, earlier=())
                for call in alert.earlier:
                    yield msgspec.structs.replace(
                        as_sent, id=call.id, state=call.state, value=call.value, at_ms=call.at_ms
                    )
                yield as_sent

    def answered(self, sent: Alert) -> Alert | None:
        """Return the updated alert to publish after a webhook call has succeeded or was abandoned.

        Return None if another device has become active. That device repeats the call, because an update from this
        device could overwrite a newer alert.
        """
        alert = self._alerts.get((sent.rule, sent.device, sent.name))
        if alert is None or not self.acts(sent.rule):
            return None
        if alert.id == sent.id:
            return msgspec.structs.replace(alert, webhook="done", again=True, earlier=())
        earlier = tuple(call for call in alert.earlier if call.id != sent.id)
        if earlier == alert.earlier:
            return None
        return msgspec.structs.replace(alert, earlier=earlier, again=True)

    # Status for the report.

    def acts(self, rule: str) -> bool:
        """Return whether this device is the active device for a rule."""
        first_ns = self._first_ns.get(rule)
        return (
            first_ns is not None
            and self._evaluated_ns - first_ns >= TAKEOVER_NS
            and self._evaluated_ns - self._listening_ns >= WAIT_NS
        )

    def counted(self, rule: str) -> tuple[int, int]:
        """Return how many values a rule watches, and for how many its alert is on."""
        watched = sum(key[0] == rule and not v.is_dismissed for key, v in self._watched.items())
        return watched, sum(key[0] == rule and a.state == "on" for key, a in self._alerts.items())

    def has_ended(self, rule: str) -> bool:
        """Return whether a rule has had a value that has ended, which shows that its path is right."""
        return any(key[0] == rule and each.is_dismissed for key, each in self._watched.items())

    def problem(self, rule: str) -> str:
        """Describe a problem with one of a rule's values; return an empty string if there is none."""
        for key, text in self._type_errors.items():
            if key[0] == rule:
                return text
        if self._evaluated_ns - self._listening_ns < UNHEARD_NS:
            return ""
        for key, alert in self._alerts.items():
            has_value = key in self._watched and key not in self._restored
            if key[0] == rule and alert.state == "on" and not has_value:
                return f"the alert for {key[1]}/{key[2]} is on, but no value has arrived since the device started"
        return ""

    # Internals.

    def _has_come(self, at_ns: int) -> bool:
        """Return whether a time has come in this evaluation. If it has not, it becomes a deadline."""
        self._add_deadline(at_ns)
        return at_ns <= self._evaluated_ns

    def _add_deadline(self, at_ns: int) -> None:
        if self._evaluated_ns < at_ns <= (self.next_deadline_ns or at_ns):
            self.next_deadline_ns = at_ns

    def _is_about_own_rule(self, key: AlertKey) -> bool:
        """Return whether this device may have to continue an alert."""
        rule = self._rules.get(key[0])
        return rule is not None and (not rule.is_relative or key[1] == self._device)

    def _needs_newer_value(self, rule: Rule, key: AlertKey, watched: _WatchedValue) -> bool:
        """Return whether the newest alert may rest on a value that this device has missed."""
        alert_ns = self._alert_received_ns.get(key)
        if (
            watched.is_dismissed
            and alert_ns is not None
            and watched.heard_ns < alert_ns
            and not rule.needs_new_value
        ):
            # After a partition, an alert may arrive before the record that has raised it.
            return not self._has_come(alert_ns + WAIT_NS)
        if not rule.needs_new_value or alert_ns is None or watched.heard_ns > alert_ns:
            return False
        if rule.path.kind != "sensor" or key in self._restored or key in self._evicted:
            return True
        # An older reading counts once its origin has confirmed it, after the time that a repair takes.
        verified_ns = self._verified_ns(key[1])
        return verified_ns is None or verified_ns <= alert_ns + WAIT_NS

    def _elect(self, world: Snapshot, now_ns: int) -> None:
        """Find the rules for which this device is the first live device by name."""
        taken: set[str] = set()
        unknown: dict[str, int] = {}
        for device in world.alive(now_ns):
            if device >= self._device:
                break
            peer, resources = world.peers[device], world.resources.get(device)
            self._add_deadline(peer.heard_ns + peer.patience_ns * world.patience_factor)
            if resources is not None:
                taken.update(resources.message.rules)
            else:
                unknown[device] = self._unknown_ns.get(device, now_ns)
                if not self._has_come(unknown[device] + UNKNOWN_NS):
                    taken.update(self._rules)
        self._unknown_ns = unknown
        for name, rule in self._rules.items():
            if name in taken and not rule.is_relative:
                self._first_ns.pop(name, None)
            else:
                self._add_deadline(self._first_ns.setdefault(name, now_ns) + TAKEOVER_NS)

    def _note_removed_devices(self, statuses: Mapping[str, Any]) -> None:
        """Find the alerts about devices that have lost their status since the last evaluation."""
        if statuses is self._statuses:
            return
        removed = self._statuses.keys() - statuses.keys() - {self._device}
        self._of_removed_devices = {
            key for key in self._of_removed_devices if key[1] not in statuses
        }
        self._of_removed_devices.update(
            key
            for key in self._alerts
            if key[1] in removed and self._is_on(key) and self.acts(key[0])
        )

    def _update_alerts(
        self, heard: Mapping[AlertKey, Heard[Alert]], now_ns: int, clock: int
    ) -> None:
        before, self._world_alerts = self._world_alerts, heard
        if heard is before:
            return
        for key, each in heard.items():
            alert = each.message
            is_new = before.get(key) is not each and alert_number(alert.id) < NUMBER_MAX
            is_new = is_new and each.clock >= self._published_clocks.get(key, 0)
            was_own = key in self._alerts or (alert.by == self._device and key[0] in self._rules)
            if is_new and (was_own or self._is_about_own_rule(key)):
                known = self._alerts.get(key)
                if known is None or known.id != alert.id:
                    at_ns = now_ns - max(0, wall_ms_of(clock) - alert.at_ms) * 1_000_000
                    # After a restart, this device's values are at least as new as its own last alert.
                    self._alert_received_ns[key] = (
                        at_ns if alert.by == self._device else each.heard_ns
                    )
                    self._record_alert(key, alert, at_ns)
                else:
                    self._record_alert(key, alert, self._on_ns.get(key, now_ns))
        for key in before.keys() - heard.keys():
            # Keep alerts that the world dropped for lack of capacity, or they would be republished endlessly.
            is_deleted = self._deleted_clock(key) is not None
            if key in self._alerts and (key not in self._watched or is_deleted):
                self._forget_alert(key)
                if key in self._evicted:
                    self._forget(key)  # the sensor was removed

    def _forget_alert(self, key: AlertKey) -> None:
        if key in self._of_removed_devices:
            return
        for known in (self._alerts, self._on_ns, self._alert_received_ns, self._webhook_pending):
            known.pop(key, None)
        self._published_clocks.pop(key, None)
        self._unsettled[key] = None

    def _record_alert(self, key: AlertKey, alert: Alert, at_ns: int) -> None:
        self._alerts[key] = alert
        if alert.state == "on":
            self._on_ns[key] = at_ns
        partial = self._partial.get(key)
        if partial is not None and alert_number(partial.id) <= alert_number(alert.id):
            del self._partial[key]
        if alert.webhook == "waiting":  # otherwise earlier alerts are too late to send
            self._webhook_pending[key] = None
        else:
            self._webhook_pending.pop(key, None)
        self._last_number = max(self._last_number, alert_number(alert.id))
        self._unsettled[key] = None

    def _update_values(self, world: Snapshot, now_ns: int) -> None:
        """Compare changed values with the rules that watch them."""
        for kind in self._by_kind:
            before, now = self._world_values.get(kind, {}), mapping_of_kind(world, kind)
            self._world_values[kind] = now
            if now is before:
                continue
            for key, held in now.items():
                if before.get(key) is not held:
                    self._record_message(kind, key, held, now_ns)
            removed = before.keys() - now.keys()
            if removed and kind == "sensor":
                self._handle_removed_readings(removed, {device for device, _ in now})
                continue
            for key in removed if kind != "count" else ():  # a counter ends, or becomes 0
                device, name, *_ = entry(kind, key, before[key])
                for rule in self._rules_for(kind, device, name):
                    self._forget((rule.name, device, id_for(name)))

    def _record_message(self, kind: str, key: Any, item: Any, now_ns: int) -> None:
        """Record the value that each rule reads in a new item of `mapping_of_kind`."""
        message = entry(kind, key, item)
        for rule in self._rules_for(kind, message.device, message.name):
            value, clock = rule.value_in(message), getattr(item, "clock", 0)
            heard_ns = now_ns if message.heard_ns is None else message.heard_ns
            if value is None and (last := last_measured(item, rule.path.field)):
                value, heard_ns, clock = last  # it may have come since the last evaluation
            if value is not None:
                about = (rule.name, message.device, id_for(message.name))
                self._record_value(rule, about, value, heard_ns, clock)
                self._watched[about].name = unless_id(message.name)

    def _end_matches(self, endings: Endings) -> None:
        """End the alerts of ended values, with their commands and webhooks, and then give the values up."""
        for key in self._alerts | self._watched:
            rule, watched = self._rules[key[0]], self._watched.get(key)
            name = self._alerts[key].shown_name if watched is None else watched.name or key[2]
            if (
                rule.is_looked_up
                or not self._is_about_own_rule(key)
                or not (
                    key in self._of_removed_devices or endings.has_match_ended(rule, key[1], name)
                )
            ):
                continue
            if self._is_on(key) or key in self._partial or key in self._webhook_pending:
                self._end(rule, key)
            else:
                self._give_up(key)

    def _end(self, rule: Rule, key: AlertKey) -> None:
        """Record that a value has ended, so that its alert ends."""
        # The mere absence of a value that this device has never had is no newer than an alert. A deletion is.
        is_news = key in self._watched or key in self._of_removed_devices or rule.path.is_regular
        watched = self._watched.setdefault(key, _WatchedValue(self._started_ns))
        self._restored.pop(key, None)
        if not watched.is_dismissed or watched.holds is None:
            if is_news:
                watched.heard_ns = self._evaluated_ns
            self.has_changed = True
            self._dismiss(key, watched, holds=False)

    def _floor_values(
        self, floors: Mapping[str, Floor], now_ns: int
    ) -> Iterator[tuple[Rule, AlertKey, Any]]:
        """Yield each rule about a floor, with the key of its alert and its value or None."""
        for rule in self._rules.values():
            if (field := rule.floor_field) is not None:
                moment = FloorMoment(floors, rule.path.name, self._device, now_ns)
                yield rule, rule.only_key, moment.value(field)

    def _fleet_values(self, world: Snapshot, now_ns: int) -> Iterator[tuple[Rule, AlertKey, Any]]:
        """Yield (rule, key, value) for the rules that must be polled: looked-up values, and counts that are still 0."""
        for rule in self._rules.values():
            path = rule.path
            is_unwritten = path.is_unwritten(world)
            if rule.is_looked_up or is_unwritten:
                found = next(path.find(world, now_ns, rule.fresh_ms), None)
                is_known = self.has_caught_up or not is_unwritten
                yield rule, rule.only_key, found.value if found and is_known else None

    def _update_derived_values(self, world: Snapshot, endings: Endings, now_ns: int) -> None:
        """Compare derived values with their rules. While a value is unknown, an alert neither begins nor ends."""
        for rule, key, value in (
            *self._floor_values(world.floors, now_ns),
            *self._fleet_values(world, now_ns),
        ):
            watched = self._watched.get(key)
            if self._is_on(key) and endings.has_failed_source(
                rule, watched.sources if watched else ()
            ):
                continue
            if value is not None:
                self._record_value(rule, key, value, now_ns)
                watched = self._watched[key]
                if rule.path.kind in MERGED_KINDS and not rule.path.function:
                    watched.name = unless_id(rule.path.name)
                watched.sources = () if watched.holds is False else sources_of(rule, world, now_ns)
            elif (watched or self._is_on(key)) and endings.has_derived_ended(
                rule, watched.sources if watched else ()
            ):
                self._end(rule, key)
            elif watched is not None:
                watched.value = None
                self._set_condition(key, watched, holds=None, at_ns=now_ns)

    def _handle_removed_readings(
        self, removed: Iterable[tuple[str, str]], remaining_devices: Container[str]
    ) -> None:
        """Handle readings that have left the world.

        Readings of removed devices are forgotten. The others were evicted, and stay watched if they may still fall
        silent or their condition or alert is still active.
        """
        for key in [key for key in self._evicted if key[1] not in remaining_devices]:
            self._forget(key)
        for device, name in removed:
            for rule in self._rules_for("sensor", device, name):
                key = (rule.name, device, id_for(name))
                watched = self._watched.get(key)
                if watched is None or device not in remaining_devices:
                    self._forget(key)
                elif (
                    rule.silent_ns
                    or watched.holds
                    or self._is_on(key)
                    or key in self._webhook_pending
                ):
                    self._evicted[key] = None
                else:
                    self._give_up(key)
        while len(self._evicted) > DISPLACED_MAX:
            self._give_up(next(iter(self._evicted)))

    def _give_up(self, key: AlertKey) -> None:
        self._of_removed_devices.discard(key)
        if key in self._alerts:
            self._obsolete.append(key)
        self._forget(key)

    def _is_on(self, key: AlertKey) -> bool:
        return key in self._alerts and self._alerts[key].state == "on"

    def _forget_removed(self) -> None:
        """Forget restored values whose device has been removed."""
        for key, known in tuple(self._restored.items()):
            if known.is_listed and key[1] not in self._statuses:
                self._forget(key)

    def _forget(self, key: AlertKey) -> None:
        self._watched.pop(key, None)
        self._type_errors.pop(key, None)
        self._restored.pop(key, None)
        self._evicted.pop(key, None)
        if key not in self._world_alerts:
            self._forget_alert(key)
        self.has_changed = True

    def _rules_for(self, kind: str, device: str, name: str) -> tuple[Rule, ...]:
        matching = self._matching.get((kind, device, name))
        if matching is None:
            matching = tuple(r for r in self._by_kind[kind] if r.path.matches(device, name))
            if len(self._matching) >= MATCHING_MAX:
                self._matching.clear()
            self._matching[kind, device, name] = matching
        return matching

    def _record_value(
        self, rule: Rule, key: AlertKey, value: Any, heard_ns: int, clock: int = 0
    ) -> None:
        watched = self._watched.get(key)
        if watched is None:
            watched = self._watched[key] = _WatchedValue(heard_ns)
            self.has_changed = True
        elif rule.silent_ns is not None and is_placeholder(value):
            return
        elif clock and clock == watched.clock:
            self._evicted.pop(key, None)
            self._restored.pop(key, None)
            return  # the same message, restored or fetched again
        elif key in self._restored and heard_ns < watched.heard_ns - PAUSE_NS:
            return  # a stored or repaired reading that is older than the saved value
        # A reading from before the start does not show what the sensor sent while this device was off.
        watched.deaf_ns = min(watched.deaf_ns, max(0, self._started_ns - heard_ns))
        watched.value, watched.heard_ns, watched.clock = value, heard_ns, clock
        watched.is_dismissed = False
        self._evicted.pop(key, None)
        self._restored.pop(key, None)
        if rule.silent_ns is None:
            self._compare(rule, key, watched, heard_ns)

    def _compare(self, rule: Rule, key: AlertKey, watched: _WatchedValue, at_ns: int) -> None:
        """Evaluate a rule's condition for a value. A value of the wrong type never ends a numeric condition."""
        misfit, holds = rule.misfit(watched.value), rule.holds(watched.value)
        if misfit:
            self._type_errors[key] = f"{key[1]}/{key[2]} is {misfit}"
        else:
            self._type_errors.pop(key, None)
        if holds is not None or not misfit:
            self._set_condition(key, watched, holds=holds, at_ns=at_ns)

    def _check_silence(self, now_ns: int) -> None:
        if all(rule.silent_ns is None for rule in self._rules.values()):
            return
        for key, watched in self._watched.items():
            silent_ns = self._rules[key[0]].silent_ns
            if silent_ns is None or watched.is_dismissed:
                continue
            began_ns = watched.heard_ns + watched.deaf_ns
            # Any earlier, this device may merely have missed a value while it was off or stalled.
            if self._has_come(
                max(began_ns, min(self._listening_ns, began_ns + silent_ns)) + silent_ns
            ):
                self._set_condition(key, watched, holds=True, at_ns=now_ns)
            elif self._has_come(watched.heard_ns + silent_ns):
                # So old a value cannot end an alert that another device has raised meanwhile.
                self._set_condition(key, watched, holds=watched.holds or None, at_ns=now_ns)
            elif key not in self._restored:
                self._set_condition(key, watched, holds=False, at_ns=now_ns)

    def _set_condition(
        self, key: AlertKey, watched: _WatchedValue, *, holds: bool | None, at_ns: int
    ) -> None:
        if holds is not watched.holds:
            watched.holds, watched.since_ns = holds, at_ns
            self._unsettled[key] = None
            self.has_changed = True

    def _next_action(self, key: AlertKey, clock: int) -> RuleAction | None:
        """Return the action that is due for a value, if any."""
        rule = self._rules[key[0]]
        acts = self.acts(rule.name)
        partial = self._partial.get(key)
        if partial is not None and self._was_deleted(key, partial):
            del self._partial[key]
        elif partial is not None:
            return self._build_action(key, partial, clock) if acts else None
        watched = self._watched.get(key)
        holds = None if watched is None else watched.holds
        if holds is None or holds is self._is_on(key):
            del self._unsettled[key]
            return None
        if watched is not None and holds and self._is_cleared(rule, key, watched, clock):
            self._dismiss(key, watched, holds=None)
            return None
        if not acts or watched is None or self._needs_newer_value(rule, key, watched):
            return None
        if holds:
            due_ns = watched.since_ns + rule.for_ns
            if key in self._on_ns:
                due_ns = max(due_ns, self._on_ns[key] + rule.pause_ns)
            if not self._has_come(due_ns):
                return None
        return self._build_action(key, self._begin(key, "on" if holds else "off", clock), clock)

    def _begin(self, key: AlertKey, state: State, clock: int) -> _PartialAlert:
        self._last_number = max(clock, self._last_number + 1)
        return _PartialAlert(f"{key[0]}-{self._last_number}", state, frozenset())

    def _inherit_alerts(self, world: Snapshot) -> None:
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
            rule = successor_of(alert, self._rules.values(), self._new_rules)
            if (
                rule is None
                or not self.acts(rule.name)
                or (rule.is_relative and alert.by != self._device)
            ):
                continue
            self._replaced.add(alert.id)
            key = rule.name, alert.device, alert.name
            if self._is_on(key):
                self._obsolete.append(former_key)
            else:
                self._inherited[key] = former_key
                self._record_alert(key, renamed(alert, rule), self._evaluated_ns)

    def _is_orphan(self, alert: Alert, world: Snapshot) -> bool:
        """Return whether an alert's publisher is known to have dropped its rule, and no live device has that."""
        if alert.by != self._device:
            resources = world.resources.get(alert.by)
            if resources is None or alert.rule in resources.message.rules:
                return False
        is_forged = alert_number(alert.id) >= NUMBER_MAX
        return not is_forged and not any(
            self._runs(device, alert.rule, world) for device in world.peers
        )

    def _runs(self, device: str, rule: str, world: Snapshot) -> bool:
        """Return whether another device is alive and has a rule of this name."""
        resources = world.resources.get(device)
        has_rule = resources is not None and rule in resources.message.rules
        return has_rule and device != self._device and world.is_up(device, self._evaluated_ns)

    def _review_alerts(self, world: Snapshot, clock: int) -> Iterator[RuleAction]:
        """End the alerts that their edited rules do not support, and update those that they do."""
        for key, alert in tuple(self._alerts.items()):
            rule, watched = self._rules[key[0]], self._watched.get(key)
            was_function = (
                watched is None and key[1] == FLEET != rule.path.device and not rule.is_looked_up
            )
            is_watchable = rule.can_watch(*key[1:]) and not was_function
            if alert.state == "off":
                is_done = not is_watchable and key not in self._webhook_pending
                if is_done and self.acts(rule.name) and self._reviews(alert, world):
                    self._give_up(key)
                continue
            edit = (
                edit_since(alert, rule)
                if is_watchable and key not in self._former
                else Edit.MEANING
            )
            is_current = edit is Edit.NONE and key not in self._inherited
            if is_current or key in self._partial or not self._reviews(alert, world):
                continue
            if edit is Edit.NONE or self._supports(rule, watched, edit):
                yield RuleAction([], self._restated(alert, rule, watched))
                continue
            if watched is not None and watched.holds:  # that was the former condition
                self._set_condition(key, watched, holds=None, at_ns=self._evaluated_ns)
            yield self._build_action(key, self._begin(key, "off", clock), clock, is_withdrawn=True)
        for key, saved in tuple(self._former.items()):
            former = world.alerts.get((saved.rule, *key[1:]))
            is_on = self._is_on(key) or (former is not None and former.message.state == "on")
            if not is_on or (key in self._watched and self._watched[key].holds):
                del self._former[key]
                self.has_changed = True

    def _reviews(self, alert: Alert, world: Snapshot) -> bool:
        """Return whether this device's version of a rule decides about an alert.

        That of the active device does, except that a device which may act for itself decides about its own values.
        """
        if alert.by == alert.device == self._device:
            return True
        may_be_relative = alert.by == alert.device or self._rules[alert.rule].is_relative
        return self.acts(alert.rule) and not (
            may_be_relative and self._runs(alert.device, alert.rule, world)
        )

    def _supports(self, rule: Rule, watched: _WatchedValue | None, edit: Edit) -> bool:
        """Return whether the present value keeps an alert on that the edited rule would not have raised."""
        if watched is None or watched.value is None:
            return rule.silent_ns is not None and edit is Edit.LIMIT
        if rule.silent_ns is not None:
            return self._evaluated_ns - watched.heard_ns >= rule.silent_ns
        holds = rule.holds(watched.value)
        return edit is Edit.LIMIT if holds is None else holds

    def _restated(self, alert: Alert, rule: Rule, watched: _WatchedValue | None) -> Alert:
        """Return the update of an alert that gives it the field and the limit of today's rule."""
        return msgspec.structs.replace(
            alert, again=True, by=self._device,
            value=shown_value(watched.value) if watched and watched.holds else alert.value,
            field=rule.path.field[:VALUE_CHARACTERS_MAX], limit=rule.limit[:VALUE_CHARACTERS_MAX],
        )  # fmt: skip

    def _was_deleted(self, key: AlertKey, partial: _PartialAlert) -> bool:
        """Return whether an alert only seems unpublished: neighbours repeat its commands after a start."""
        watched = self._watched.get(key)
        if watched is not None and watched.is_dismissed and watched.holds is None:
            return True
        return (self._deleted_clock(key) or 0) > alert_number(partial.id)

    def _is_cleared(self, rule: Rule, key: AlertKey, watched: _WatchedValue, clock: int) -> bool:
        """Return whether a value is from before the start, and the alert that it caused has been deleted."""
        deleted = self._deleted_clock(key) if watched.heard_ns < self._started_ns else None
        if deleted is None:
            return False
        deleted_ns = self._evaluated_ns - (wall_ms_of(clock) - wall_ms_of(deleted)) * 1_000_000
        return deleted_ns > max(watched.heard_ns, watched.since_ns + rule.for_ns)

    def _dismiss(self, key: AlertKey, watched: _WatchedValue, *, holds: bool | None) -> None:
        """Ignore a value until the next one comes. With `holds=False`, its alert ends."""
        watched.value, watched.is_dismissed = None, True
        self._type_errors.pop(key, None)
        self._set_condition(key, watched, holds=holds, at_ns=self._evaluated_ns)

    def _build_action(
        self, key: AlertKey, partial: _PartialAlert, clock: int, *, is_withdrawn: bool = False
    ) -> RuleAction:
        rule, last, watched = self._rules[key[0]], self._alerts.get(key), self._watched.get(key)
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
            and any(each.is_common for each in commands)
            and self._others_are_on(key)
        ):
            commands = [each for each in commands if not each.is_common]
        if commands:
            done = f"published {', '.join(each.topic for each in commands)}"
            alert = msgspec.structs.replace(alert, done=done[:VALUE_CHARACTERS_MAX])
        return RuleAction(
            [each for each in commands if each.mark.number not in partial.done], alert
        )

    def _commands_of_others(self, off: Alert) -> set[tuple[str, str]]:
        """Return topic and payload of the commands that the rule's other alerts will publish when they end."""
        rule = self._rules[off.rule]
        endings = (
            msgspec.structs.replace(
                off, device=other.device, name=other.name, typed_name=other.typed_name
            )
            for key, other in self._alerts.items()
            if key[0] == off.rule and key[1:] != (off.device, off.name) and other.state == "on"
        )
        return {command[:2] for ending in endings for command in rule.commands(ending)}

    def _others_are_on(self, key: AlertKey) -> bool:
        """Return whether the same rule has another alert that stays on and that a future value can end."""
        return any(
            other[0] == key[0]
            and other != key
            and self._is_on(other)
            and self._watched[other].holds is not False
            for other in self._watched.keys() - self._evicted.keys()
        )
