"""Decides what the rules of one device do: which alert comes next, and which commands go with it.

All devices with a rule watch its values and its alerts. The first living one by name acts, the others stand by. What is
to be done follows from two things that each of them knows: whether the condition holds, and the newest alert. So the
next device continues where a lost one stopped.

    condition       newest alert    the acting device
    holds           off or none     publishes commands and alert `on`, after `for_s` and `pause_s`
    does not hold   on              publishes commands and alert `off`
    otherwise                       does nothing

A command `off` that is the same for all values, such as that of a fan for two rooms, comes with the last alert to end.

Each command carries the mark of its alert. If the acting device dies between commands and alert, the next one knows
the marks, publishes what is missing under the same id, and repeats nothing. After a start or a pause of its process a
device waits for WAIT_NS, so that it knows what others have done. What it knew of its values before a restart counts
until they come again (`state_file.py`).

Does no I/O: `now_ns` is monotonic, `clock` the hybrid clock. On a network split each part acts on what it sees.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

import msgspec

from flockmq_agent.actions.rules.rule import shown_value
from flockmq_agent.actions.rules.state_file import Remembered
from flockmq_agent.contract.payloads.alert import (
    CALLS_MAX,
    VALUE_CHARACTERS_MAX,
    Alert,
    Call,
    number_of,
)
from flockmq_agent.contract.text.written_values import says_nothing
from flockmq_agent.world.values.paths import entry, holding
from flockmq_broker.mesh.clock import wall_ms_of

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence

    from flockmq_agent.actions.rules.rule import Command, Rule
    from flockmq_agent.contract.payloads.alert import State
    from flockmq_agent.world.snapshot import Heard, Snapshot
    from flockmq_broker.mqtt.user_properties.alert import Mark

__all__ = ["Act", "Decisions", "Key"]

_S: Final = 1_000_000_000
WAIT_NS: Final = 10 * _S
"""After a start: resources arrive every 5 s, and one message may be lost."""
UNKNOWN_NS: Final = 30 * _S
"""For so long a living device may have any rule, until its resources arrive."""
TAKEOVER_NS: Final = 1 * _S
"""After another device is lost: what it sent last may still be on its way. Guess."""
PAUSE_NS: Final = 2 * _S
"""A process that stood still for so long may count as lost at the other devices, which need 3 s."""
NUMBER_MAX: Final = 10**18
"""Of alerts. Hybrid clocks reach it in the year 2453, so a greater one was made up, and counts as none."""
UNHEARD_NS: Final = 60 * _S
"""After a start, most sensors have reported by then. Guess."""
BEGUN_MAX: Final = 4_096
"""Commands whose alert has not arrived. Usually it arrives with them."""
DISPLACED_MAX: Final = 1_024
"""Values that are watched although their readings have lost their places: those of four full devices. Guess."""
MATCHING_MAX: Final = 16_384
"""Values whose rules are remembered. Emptied when full."""

Key: TypeAlias = tuple[str, str, str]
"""(rule, device, name), as in the alert's topic."""


class Act(NamedTuple):
    """What to publish now: first the commands, then the alert."""

    commands: list[Command]
    alert: Alert


class _Watched:
    """A value that a rule watches."""

    __slots__ = ("deaf_ns", "heard_ns", "holds", "since_ns", "value")

    def __init__(self, now_ns: int) -> None:
        self.value: Any = None
        self.holds: bool | None = None
        """Whether the condition holds; None if the newest value does not decide."""
        self.since_ns = now_ns
        """Since when it does."""
        self.heard_ns = now_ns
        self.deaf_ns = 0
        """For how long since then this device has heard nothing, as it was off or stood still."""


class _Begun(NamedTuple):
    """An alert some of whose commands have been published."""

    id: str
    state: State
    done: frozenset[int]


class Decisions:
    """The rules of one device.

    Args:
        device: Its name.
        rules: Its rules.
        now_ns: When it starts.
        is_deleted: Returns whether an alert that the world no longer has was deleted; else it found no room there.
    """

    def __init__(
        self,
        device: str,
        rules: Sequence[Rule],
        now_ns: int,
        is_deleted: Callable[[Key], bool] = lambda _: True,
    ) -> None:
        self._device = device
        self._is_deleted = is_deleted
        self._rules = {rule.name: rule for rule in rules}
        self._by_kind: dict[str, list[Rule]] = {}
        for rule in rules:
            self._by_kind.setdefault(rule.path.kind, []).append(rule)
        self._listening_ns = self._looked_ns = now_ns
        """Since when this device has heard the others without a pause, and when it last looked."""
        self._held: dict[str, Mapping[Any, Any]] = {}
        self._matching: dict[tuple[str, str, str], tuple[Rule, ...]] = {}
        self._watched: dict[Key, _Watched] = {}
        self._unheard: dict[Key, Remembered] = {}
        """Values that have not come since the start."""
        self._displaced: dict[Key, None] = {}
        """Values whose readings have made room for others, the oldest first."""
        self._obsolete: list[Key] = []
        """Those that are watched no more, and have an alert."""
        self._listed: Mapping[str, Any] = {}
        """The devices that have a status."""
        self.has_changed = False
        """Whether `remember` returns something new."""
        self._heard: Mapping[Key, Heard[Alert]] = {}
        self._alerts: dict[Key, Alert] = {}
        self._on_ns: dict[Key, int] = {}
        """When the last alert `on` came."""
        self._told_ns: dict[Key, int] = {}
        """When the newest alert came. Its device may have had a newer value than this one has."""
        self._begun: dict[Key, _Begun] = {}
        self._unsettled: dict[Key, None] = {}
        """Values about which there may be something to do."""
        self._calling: dict[Key, None] = {}
        """Values with an alert whose webhook waits."""
        self._first_ns: dict[str, int] = {}
        """By rule: since when this device is the first one."""
        self._unknown_ns: dict[str, int] = {}
        """Since when living devices have not told which rules they have."""
        self._last_number = 0
        self._unfit: dict[Key, str] = {}
        """What is wrong with values that could not be compared."""

    # Over a restart.

    def recall(self, known: Iterable[Remembered], off_ns: int, now_ns: int) -> None:
        """Take in what this device knew when it stopped, `off_ns` ago; call it before `look`."""
        for each in known:
            rule, key = self._rules.get(each.rule), (each.rule, each.device, each.name)
            if rule is None or str(rule.path) != each.when:
                continue
            before_ns = now_ns - off_ns
            watched = self._watched[key] = _Watched(before_ns - int(each.heard_s * _S))
            watched.value, watched.holds = each.value, each.holds
            watched.since_ns = before_ns - int(each.since_s * _S)
            watched.deaf_ns = off_ns + int(each.deaf_s * _S)
            self._unheard[key] = each
            self._unsettled[key] = None
            if each.on_s is not None:
                self._on_ns[key] = before_ns - int(each.on_s * _S)
            if rule.silent_ns is None and each.value is not None:
                self._compare(rule, key, watched, now_ns)  # its limit may be another one now

    def remember(self, now_ns: int) -> list[Remembered]:
        """Return what is known now, for `recall` after a restart."""
        self.has_changed = False
        return [
            Remembered(
                rule, str(self._rules[rule].path), device, name, shown_value(watched.value), watched.holds,
                since_s=(now_ns - watched.since_ns) / _S,
                heard_s=(now_ns - watched.heard_ns) / _S,
                deaf_s=watched.deaf_ns / _S,
                is_listed=device in self._listed,
                on_s=self._on_s((rule, device, name), now_ns),
            )
            for (rule, device, name), watched in self._watched.items()
        ]  # fmt: skip

    def _on_s(self, key: Key, now_ns: int) -> float | None:
        return (now_ns - self._on_ns[key]) / _S if key in self._on_ns else None

    # What happens.

    def look(self, world: Snapshot, now_ns: int, clock: int) -> Iterator[Act]:
        """Take in the present world, and yield what to publish. Call `published` after each that was."""
        if now_ns - self._looked_ns > PAUSE_NS:
            self._listening_ns = now_ns
            for watched in self._watched.values():
                watched.deaf_ns += now_ns - self._looked_ns
        self._looked_ns, self._listed = now_ns, world.status
        self._find_first(world, now_ns)
        self._take_alerts(world.alerts, now_ns, clock)
        self._take_values(world, now_ns)
        if now_ns - self._listening_ns >= WAIT_NS:
            self._forget_removed()
        self._take_silence(now_ns)
        for key in tuple(self._unsettled):
            act = self._settle(key, now_ns, clock)
            if act is not None:
                yield act

    def reconsider(self, rule: Rule, now_ns: int) -> None:
        """Compare the known values with a rule whose limits have changed."""
        if rule.silent_ns is None:
            for key, watched in self._watched.items():
                if key[0] == rule.name and watched.value is not None:
                    self._compare(rule, key, watched, now_ns)

    def note(self, mark: Mark) -> None:
        """Take in that a command was published, by this device or another one."""
        key = (mark.rule, mark.device, mark.name)
        alert, begun = self._alerts.get(key), self._begun.get(key)
        if mark.rule not in self._rules or number_of(mark.id) >= NUMBER_MAX:
            return
        if alert is not None and number_of(alert.id) >= number_of(mark.id):
            return
        if begun is not None and number_of(begun.id) > number_of(mark.id):
            return
        done = begun.done if begun is not None and begun.id == mark.id else frozenset()
        self._begun.pop(key, None)  # so that the first one is the oldest
        self._begun[key] = _Begun(mark.id, mark.state, done | {mark.number})
        self._unsettled[key] = None
        if len(self._begun) > BEGUN_MAX:
            del self._begun[next(iter(self._begun))]

    def published(self, alert: Alert, now_ns: int) -> None:
        """Take in an alert that this device has published."""
        key = (alert.rule, alert.device, alert.name)
        if not alert.again:
            self._told_ns[key] = now_ns
        self._take_alert(key, alert, self._on_ns.get(key, now_ns) if alert.again else now_ns)

    def take_obsolete(self) -> list[Key]:
        """Return the alerts to delete: their values have made room for others, as those of passing phones do."""
        obsolete, self._obsolete = self._obsolete, []
        return [key for key in obsolete if self.acts(key[0])]

    # Webhooks.

    def calls(self, rule: str) -> Iterator[Alert]:
        """Yield the alerts that the webhook of a rule has not answered, as it gets them; none if others act.

        Those about the same value come in their order.
        """
        if not self.acts(rule):
            return
        for key in tuple(self._calling):
            if key[0] == rule:
                alert = self._alerts[key]
                as_sent = msgspec.structs.replace(alert, webhook="", again=False, earlier=())
                for call in alert.earlier:
                    yield msgspec.structs.replace(
                        as_sent, id=call.id, state=call.state, value=call.value, at_ms=call.at_ms
                    )
                yield as_sent

    def answered(self, sent: Alert) -> Alert | None:
        """Return the alert to publish after a webhook has answered, or was given up.

        None if others act now: they call it again, since an update of this device could replace a newer alert.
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

    # For the report.

    def acts(self, rule: str) -> bool:
        """Return whether this device acts for a rule."""
        first_ns = self._first_ns.get(rule)
        return (
            first_ns is not None
            and self._looked_ns - first_ns >= TAKEOVER_NS
            and self._looked_ns - self._listening_ns >= WAIT_NS
        )

    def counted(self, rule: str) -> tuple[int, int]:
        """Return how many values a rule watches, and for how many its alert is on."""
        watched = sum(key[0] == rule for key in self._watched)
        return watched, sum(key[0] == rule and a.state == "on" for key, a in self._alerts.items())

    def problem(self, rule: str) -> str:
        """Return what is wrong with a value that a rule watches; empty if nothing is."""
        for key, text in self._unfit.items():
            if key[0] == rule:
                return text
        if self._looked_ns - self._listening_ns < UNHEARD_NS:
            return ""
        for key, alert in self._alerts.items():
            has_value = key in self._watched and key not in self._unheard
            if key[0] == rule and alert.state == "on" and not has_value:
                return f"{key[1]}/{key[2]} is on, but no value has come since the start"
        return ""

    # Inside.

    def _find_first(self, world: Snapshot, now_ns: int) -> None:
        """Find the rules for which no living device comes before this one."""
        taken: set[str] = set()
        unknown: dict[str, int] = {}
        for device in world.alive(now_ns):
            if device >= self._device:
                break
            resources = world.resources.get(device)
            if resources is not None:
                taken.update(resources.message.rules)
            else:
                unknown[device] = self._unknown_ns.get(device, now_ns)
                if now_ns - unknown[device] < UNKNOWN_NS:
                    taken.update(self._rules)
        self._unknown_ns = unknown
        for name in self._rules:
            if name in taken:
                self._first_ns.pop(name, None)
            else:
                self._first_ns.setdefault(name, now_ns)

    def _take_alerts(self, heard: Mapping[Key, Heard[Alert]], now_ns: int, clock: int) -> None:
        before, self._heard = self._heard, heard
        if heard is before:
            return
        for key, each in heard.items():
            alert = each.message
            is_new = before.get(key) is not each and number_of(alert.id) < NUMBER_MAX
            if is_new and key[0] in self._rules:
                known = self._alerts.get(key)
                if known is None or known.id != alert.id:
                    at_ns = now_ns - max(0, wall_ms_of(clock) - alert.at_ms) * 1_000_000
                    # After a restart this device knows at least what it knew when it published this.
                    self._told_ns[key] = at_ns if alert.by == self._device else each.heard_ns
                    self._take_alert(key, alert, at_ns)
                else:
                    self._take_alert(key, alert, self._on_ns.get(key, now_ns))
        for key in before.keys() - heard.keys():
            # One that found no room is still known here, or it would be published again and again.
            if key in self._alerts and (key not in self._watched or self._is_deleted(key)):
                self._forget_alert(key)
                if key in self._unheard or key in self._displaced:
                    self._forget(key)  # its sensor was taken away

    def _forget_alert(self, key: Key) -> None:
        for known in (self._alerts, self._on_ns, self._told_ns, self._calling):
            known.pop(key, None)
        self._unsettled[key] = None

    def _take_alert(self, key: Key, alert: Alert, at_ns: int) -> None:
        self._alerts[key] = alert
        if alert.state == "on":
            self._on_ns[key] = at_ns
        begun = self._begun.get(key)
        if begun is not None and number_of(begun.id) <= number_of(alert.id):
            del self._begun[key]
        if alert.webhook == "waiting":  # else earlier ones would be told too late
            self._calling[key] = None
        else:
            self._calling.pop(key, None)
        self._last_number = max(self._last_number, number_of(alert.id))
        self._unsettled[key] = None

    def _take_values(self, world: Snapshot, now_ns: int) -> None:
        """Compare values that have changed with the rules that watch them."""
        for kind in self._by_kind:
            before, now = self._held.get(kind, {}), holding(world, kind)
            self._held[kind] = now
            if now is before:
                continue
            for key, held in now.items():
                if before.get(key) is not held:
                    each = entry(kind, key, held)
                    heard_ns = now_ns if each.heard_ns is None else each.heard_ns
                    for rule in self._rules_for(kind, each.device, each.name):
                        value = each.value(rule.path.field)
                        if value is not None:
                            about = (rule.name, each.device, each.name)
                            self._take_value(rule, about, value, heard_ns)
            gone = before.keys() - now.keys()
            if gone and kind == "sensor":
                self._take_gone_readings(gone, {device for device, _ in now})
                continue
            for key in gone:
                device, name, *_ = entry(kind, key, before[key])
                for rule in self._rules_for(kind, device, name):
                    self._forget((rule.name, device, name))

    def _take_gone_readings(self, gone: Iterable[tuple[str, str]], staying: Container[str]) -> None:
        """Forget readings of removed devices. Those of others have made room, but may yet be silent or stay open."""
        for key in [key for key in self._displaced if key[1] not in staying]:
            self._forget(key)
        for device, name in gone:
            for rule in self._rules_for("sensor", device, name):
                key = (rule.name, device, name)
                watched = self._watched.get(key)
                if watched is None or device not in staying:
                    self._forget(key)
                elif rule.silent_ns or watched.holds or self._is_on(key) or key in self._calling:
                    self._displaced[key] = None
                else:
                    self._give_up(key)
        while len(self._displaced) > DISPLACED_MAX:
            self._give_up(next(iter(self._displaced)))

    def _give_up(self, key: Key) -> None:
        if key in self._alerts:
            self._obsolete.append(key)
        self._forget(key)

    def _is_on(self, key: Key) -> bool:
        return key in self._alerts and self._alerts[key].state == "on"

    def _forget_removed(self) -> None:
        """Forget values from before the start whose device was removed."""
        for key, known in tuple(self._unheard.items()):
            if known.is_listed and key[1] not in self._listed:
                self._forget(key)

    def _forget(self, key: Key) -> None:
        self._watched.pop(key, None)
        self._unfit.pop(key, None)
        self._unheard.pop(key, None)
        self._displaced.pop(key, None)
        if key not in self._heard:
            self._forget_alert(key)
        self.has_changed = True

    def _rules_for(self, kind: str, device: str, name: str) -> tuple[Rule, ...]:
        found = self._matching.get((kind, device, name))
        if found is None:
            found = tuple(r for r in self._by_kind[kind] if r.path.matches(device, name))
            if len(self._matching) >= MATCHING_MAX:
                self._matching.clear()
            self._matching[kind, device, name] = found
        return found

    def _take_value(self, rule: Rule, key: Key, value: Any, heard_ns: int) -> None:
        watched = self._watched.get(key)
        if watched is None:
            watched = self._watched[key] = _Watched(heard_ns)
            self.has_changed = True
        elif rule.silent_ns is not None and says_nothing(value):
            return
        watched.value, watched.heard_ns, watched.deaf_ns = value, heard_ns, 0
        self._displaced.pop(key, None)
        self._unheard.pop(key, None)
        if rule.silent_ns is None:
            self._compare(rule, key, watched, heard_ns)

    def _compare(self, rule: Rule, key: Key, watched: _Watched, at_ns: int) -> None:
        """Compare a value with a rule. One of the wrong type ends no condition about numbers."""
        misfit, holds = rule.misfit(watched.value), rule.holds(watched.value)
        if misfit:
            self._unfit[key] = f"{key[1]}/{key[2]} is {misfit}"
        else:
            self._unfit.pop(key, None)
        if holds is not None or not misfit:
            self._judge(key, watched, holds=holds, at_ns=at_ns)

    def _take_silence(self, now_ns: int) -> None:
        if all(rule.silent_ns is None for rule in self._rules.values()):
            return
        for key, watched in self._watched.items():
            silent_ns = self._rules[key[0]].silent_ns
            if silent_ns is None:
                continue
            silence_ns = now_ns - watched.heard_ns - watched.deaf_ns
            if silence_ns < silent_ns:
                if key not in self._unheard:
                    self._judge(key, watched, holds=False, at_ns=now_ns)
            elif now_ns - self._listening_ns >= silent_ns or silence_ns >= 2 * silent_ns:
                # Else this device may have missed one value while it was off or stood still.
                self._judge(key, watched, holds=True, at_ns=now_ns)

    def _judge(self, key: Key, watched: _Watched, *, holds: bool | None, at_ns: int) -> None:
        if holds is not watched.holds:
            watched.holds, watched.since_ns = holds, at_ns
            self._unsettled[key] = None
            self.has_changed = True

    def _settle(self, key: Key, now_ns: int, clock: int) -> Act | None:
        """Return what is to be done about a value now."""
        rule = self._rules[key[0]]
        acts = self.acts(rule.name)
        begun = self._begun.get(key)
        if begun is not None:
            return self._act(key, begun, clock) if acts else None
        watched = self._watched.get(key)
        holds = None if watched is None else watched.holds
        if holds is None or holds is self._is_on(key):
            del self._unsettled[key]
            return None
        if not acts or watched is None:
            return None
        if rule.needs_new_value and watched.heard_ns <= self._told_ns.get(key, -1):
            return None
        if holds:
            on_ns = self._on_ns.get(key)
            if now_ns - watched.since_ns < rule.for_ns:
                return None
            if on_ns is not None and now_ns - on_ns < rule.pause_ns:
                return None
        self._last_number = max(clock, self._last_number + 1)
        state: State = "on" if holds else "off"
        return self._act(key, _Begun(f"{rule.name}-{self._last_number}", state, frozenset()), clock)

    def _act(self, key: Key, begun: _Begun, clock: int) -> Act:
        rule, last, watched = self._rules[key[0]], self._alerts.get(key), self._watched.get(key)
        earlier: tuple[Call, ...] = ()
        if last is not None and last.webhook == "waiting":
            earlier = (*last.earlier, Call(last.id, last.state, last.value, last.at_ms))
        alert = Alert(
            rule=key[0], device=key[1], name=key[2], state=begun.state, id=begun.id,
            value=None if watched is None else shown_value(watched.value),
            field=rule.path.field[:VALUE_CHARACTERS_MAX], limit=rule.limit[:VALUE_CHARACTERS_MAX],
            by=self._device, at_ms=wall_ms_of(clock),
            webhook="waiting" if rule.webhook else "",
            earlier=earlier[-CALLS_MAX:] if rule.webhook else (),
        )  # fmt: skip
        commands = rule.commands(alert)
        if (
            begun.state == "off"
            and any(each.is_common for each in commands)
            and self._others_are_on(key)
        ):
            commands = [each for each in commands if not each.is_common]
        if commands:
            done = f"published {', '.join(each.topic for each in commands)}"
            alert = msgspec.structs.replace(alert, done=done[:VALUE_CHARACTERS_MAX])
        return Act([each for each in commands if each.mark.number not in begun.done], alert)

    def _others_are_on(self, key: Key) -> bool:
        """Return whether the same rule has another alert that stays on, and that a value can end."""
        return any(
            other[0] == key[0]
            and other != key
            and self._is_on(other)
            and self._watched[other].holds is not False
            for other in self._watched.keys() - self._displaced.keys()
        )
