"""What a device knows of its rules' alerts, whichever device has published them.

Each command carries a mark that identifies its alert. If the active device dies between the commands and the alert, its
successor has seen the marks, publishes the rest under the same id, and repeats nothing. An alert also lists its pending
webhook calls, so the successor continues those, too. This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

import msgspec

from flockmq_agent.contract.payloads.alert import Alert, alert_number
from flockmq_broker.api.node import wall_ms_of
from flockmq_broker.api.runtime import store_newest

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from flockmq.features.rules.rule import Rule
    from flockmq_agent.contract.payloads.alert import State
    from flockmq_agent.world.snapshot import Heard
    from flockmq_broker.api.mqtt import AlertMark

NUMBER_MAX: Final = 10**18
"""Limit of alert numbers. Hybrid clocks reach it in the year 2453, so a greater number is forged and is ignored."""
BEGUN_MAX: Final = 4_096
"""Maximum number of alerts of which only commands have arrived. An alert usually arrives with its commands."""

AlertKey: TypeAlias = tuple[str, str, str]
"""(rule, device, name), as in the alert's topic."""
Unsettled: TypeAlias = dict[AlertKey, None]
"""The values that may need an action, because their condition or alert has changed. The engine works them off."""


class PartialAlert(NamedTuple):
    """An alert that is not published yet, with the numbers of its commands that are."""

    id: str
    state: State
    done: frozenset[int]


class KnownAlerts:
    """The newest alert about each value, and the alerts that are only partly published."""

    def __init__(
        self,
        device: str,
        rules: Mapping[str, Rule],
        unsettled: Unsettled,
        deleted_clock: Callable[[AlertKey], int | None],
    ) -> None:
        self._device = device
        self._rules = rules
        self._unsettled = unsettled
        self.deleted_clock = deleted_clock
        self.newest: dict[AlertKey, Alert] = {}
        self.in_world: Mapping[AlertKey, Heard[Alert]] = {}
        self.on_ns: dict[AlertKey, int] = {}
        """When the last `on` alert of each value arrived."""
        self.received_ns: dict[AlertKey, int] = {}
        """When the newest alert of each value arrived. Its sender may have had a newer value than this device."""
        self._published_clocks: dict[AlertKey, int] = {}
        """The clock of this device's newest alert about each value. The world may still show an earlier one."""
        self.partial: dict[AlertKey, PartialAlert] = {}
        self.webhook_pending: dict[AlertKey, None] = {}
        """Values with an alert that has not been delivered to the webhook."""
        self.of_removed_devices: set[AlertKey] = set()
        """The alerts that this device must still end. It keeps them although `fleet remove` has deleted them."""
        self.obsolete: list[AlertKey] = []
        """Values that are no longer watched and whose alerts must be deleted."""
        self._last_number = 0

    def is_on(self, key: AlertKey) -> bool:
        """Return whether the newest alert about a value is on."""
        return key in self.newest and self.newest[key].state == "on"

    def is_about_own_rule(self, key: AlertKey) -> bool:
        """Return whether this device may have to continue an alert."""
        rule = self._rules.get(key[0])
        return rule is not None and (not rule.is_relative or key[1] == self._device)

    def update(
        self, alerts: Mapping[AlertKey, Heard[Alert]], now_ns: int, clock: int
    ) -> set[AlertKey]:
        """Take the new alerts of the world, and return the keys of those that have left it."""
        before, self.in_world = self.in_world, alerts
        if alerts is before:
            return set()
        for key, heard in alerts.items():
            alert = heard.message
            is_new = before.get(key) is not heard and alert_number(alert.id) < NUMBER_MAX
            is_new = is_new and heard.clock >= self._published_clocks.get(key, 0)
            was_own = key in self.newest or (alert.by == self._device and key[0] in self._rules)
            if is_new and (was_own or self.is_about_own_rule(key)):
                previous = self.newest.get(key)
                if previous is None or previous.id != alert.id:
                    at_ns = now_ns - max(0, wall_ms_of(clock) - alert.at_ms) * 1_000_000
                    # After a restart, this device's values are at least as new as its own last alert.
                    self.received_ns[key] = at_ns if alert.by == self._device else heard.heard_ns
                    self.record(key, alert, at_ns)
                else:
                    self.record(key, alert, self.on_ns.get(key, now_ns))
        return before.keys() - alerts.keys()

    def begin(self, key: AlertKey, state: State, clock: int) -> PartialAlert:
        """Give a new alert an id that is greater than all known ones."""
        self._last_number = max(clock, self._last_number + 1)
        return PartialAlert(f"{key[0]}-{self._last_number}", state, frozenset())

    def note(self, mark: AlertMark) -> None:
        """Record that this or another device has published the command with this mark."""
        key = (mark.rule, mark.device, mark.name)
        alert, partial = self.newest.get(key), self.partial.get(key)
        if not self.is_about_own_rule(key) or alert_number(mark.id) >= NUMBER_MAX:
            return
        if alert is not None and alert_number(alert.id) >= alert_number(mark.id):
            return
        if partial is not None and alert_number(partial.id) > alert_number(mark.id):
            return
        done = partial.done if partial is not None and partial.id == mark.id else frozenset()
        begun = PartialAlert(mark.id, mark.state, done | {mark.number})
        store_newest(self.partial, key, begun, BEGUN_MAX)
        self._unsettled[key] = None

    def published(self, alert: Alert, now_ns: int, clock: int) -> None:
        """Record an alert that this device has published, with the hybrid clock of its message."""
        key = (alert.rule, alert.device, alert.name)
        self._published_clocks[key] = clock
        if not alert.again:
            self.received_ns[key] = now_ns
        self.record(key, alert, self.on_ns.get(key, now_ns) if alert.again else now_ns)

    def record(self, key: AlertKey, alert: Alert, at_ns: int) -> None:
        """Take an alert as the newest about its value. If it is on, it began at `at_ns`."""
        self.newest[key] = alert
        if alert.state == "on":
            self.on_ns[key] = at_ns
        partial = self.partial.get(key)
        if partial is not None and alert_number(partial.id) <= alert_number(alert.id):
            del self.partial[key]
        if alert.webhook == "waiting":  # otherwise earlier alerts are too late to send
            self.webhook_pending[key] = None
        else:
            self.webhook_pending.pop(key, None)
        self._last_number = max(self._last_number, alert_number(alert.id))
        self._unsettled[key] = None

    def forget(self, key: AlertKey) -> None:
        """Forget an alert, unless this device must still end it."""
        if key in self.of_removed_devices:
            return
        for mapping in (self.newest, self.on_ns, self.received_ns, self.webhook_pending):
            mapping.pop(key, None)
        self._published_clocks.pop(key, None)
        self._unsettled[key] = None

    def calls(self, rule: str, about: tuple[str, str] | None) -> Iterator[Alert]:
        """Yield the alerts still to be sent to a rule's webhook, in payload form.

        Alerts about the same value are yielded in order. `about` selects one value, by its device and name.
        """
        for key in tuple(self.webhook_pending) if about is None else [(rule, *about)]:
            if key[0] == rule and key in self.webhook_pending:
                alert = self.newest[key]
                as_sent = msgspec.structs.replace(alert, webhook="", again=False, earlier=())
                for call in alert.earlier:
                    yield msgspec.structs.replace(
                        as_sent, id=call.id, state=call.state, value=call.value, at_ms=call.at_ms
                    )
                yield as_sent

    def answered(self, sent: Alert) -> Alert | None:
        """Return the updated alert to publish after a webhook call has succeeded or was abandoned."""
        alert = self.newest.get((sent.rule, sent.device, sent.name))
        if alert is None:
            return None
        if alert.id == sent.id:
            return msgspec.structs.replace(alert, webhook="done", again=True, earlier=())
        earlier = tuple(call for call in alert.earlier if call.id != sent.id)
        if earlier == alert.earlier:
            return None
        return msgspec.structs.replace(alert, earlier=earlier, again=True)
