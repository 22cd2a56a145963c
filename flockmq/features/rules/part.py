"""The part that runs a device's rules: feeds the world to `RuleEngine` and publishes the resulting actions.

An evaluation looks at all values, so it is not made for each message. Each message is only checked against its own
rules, and one that may lead to an action causes an evaluation at once. So does each deadline of the engine. Both draw
on a budget. While a flood has used that up, messages are not checked, and the rules are evaluated every `FLOOD_S`.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq.features.rules.action_builder import RuleAction
from flockmq.features.rules.endings import last_measured_query, rests_on_failed_record
from flockmq.features.rules.engine import RuleEngine
from flockmq.features.rules.rule import Rule
from flockmq.features.rules.state_file import RuleStateFile
from flockmq_agent.contract.messages import Alert, PayloadInvalid, encode
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import BatchEvent, ValuesChangedEvent
from flockmq_agent.core.parts.protocols import CatchesUp
from flockmq_agent.core.problems.left_out_readings import LeftOutReadings
from flockmq_agent.core.reports.fields import RuleStatus
from flockmq_agent.world.evidence.floor_changes import FloorChanges
from flockmq_agent.world.values.fleet_values import FLEET_PATHS
from flockmq_agent.world.values.floor_values import FloorMoment
from flockmq_agent.world.values.paths import entries, missing_field_text
from flockmq_broker.api.errors import PublishForbidden, Refused
from flockmq_broker.api.mqtt import read_mark
from flockmq_broker.api.runtime import TokenBucket, get_logger, wait_for_event
from flockmq_broker.api.topics import classify, topic_names

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

    from flockmq.features.rules.webhook import Webhook
    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.config.tables.rules import RuleConfig
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.core.problems.finding import ProblemFinding

logger = get_logger(__name__)

SWEEP_S: Final = 0.5
"""Longest time between two evaluations. They record the values that changed nothing, retry what was refused, and let
the engine notice a stall."""
FLOOD_S: Final = 0.2
"""Time between two evaluations during a flood. Of a value that changes several times, only the newest is used."""
CHECKS_PER_S: Final = 1_000
"""The budget, and the largest burst. A check takes about 3 us, so this is 0.3 % of a core."""
EVALUATION_CHECKS: Final = 25
"""The fixed cost of one evaluation, in checks of the budget CHECKS_PER_S."""
DEBT_MAX: Final = CHECKS_PER_S * FLOOD_S
"""Messages that are not checked count too, so that a lasting flood is never checked. This debt is repaid in the first
quiet interval."""
ROUNDING_S: Final = 0.001
"""Added to each wait, since the event loop rounds timers to milliseconds and may fire them early."""


class RulesPart(Part):
    """Runs the rules of a device that has `[[rule]]` tables."""

    def __init__(self, context: PartContext) -> None:
        self._local_device = local_device = context.local_device
        self._world = context.world
        self._configs = {rule.name: rule for rule in context.config.rule}
        self._rules = {
            name: Rule(rule, local_device.device) for name, rule in self._configs.items()
        }
        self._settings: Mapping[str, Any] = {}
        self._setting_errors: dict[str, str] = {}
        """By rule: why its setting was rejected."""
        self._engine = RuleEngine(
            local_device.device,
            tuple(self._rules.values()),
            time.monotonic_ns(),
            lambda key: context.world.deleted_clock(self._topic(*key)),
            context.world.readings.is_deleted,
            context.world.readings.verified_ns,
        )
        self._state_file = RuleStateFile(Path(context.config.state), context.config.site)
        self._is_restored = False
        self._woken = asyncio.Event()
        self._budget = TokenBucket(CHECKS_PER_S, CHECKS_PER_S)
        self._is_flooded = False
        self._catch_up = context.parts.require(CatchesUp)
        rules = self._rules.values()
        self._kinds = {rule.path.kind for rule in rules if not rule.is_looked_up} - {"floor"}
        """The topic classes whose messages carry the values of rules."""
        self._prefixes = tuple(f"flock/v1/{local_device.site}/{kind}/" for kind in self._kinds)
        self._matchers = _matchers_of(
            [rule for rule in rules if rule.need is None], local_device.site
        )
        self._looked_up = _matchers_of(
            [rule for rule in rules if rule.is_looked_up], local_device.site
        )
        """Match the topics whose messages may change a value that the engine looks up."""
        self._has_fleet_values = any(rule.is_looked_up for rule in rules)
        for rule in rules:
            rule.path.watch(self._world)
            if rule.path.kind == "table":
                self._world.tables.watch(last_measured_query(rule))
        self._left_out = [
            LeftOutReadings(rule.path, rule.fresh_ms, "rule", f"the rule {rule.name}")
            for rule in rules
            if rule.path.combines_messages
        ]
        self._watches_floor = any(rule.floor_field for rule in self._rules.values())
        self._floor_changes = FloorChanges(self._world, None) if self._watches_floor else None
        self._webhooks: dict[str, Webhook] = {}
        for name, rule in self._rules.items():
            if rule.webhook:
                self._webhooks[name] = self._webhook(self._configs[name])
        self._declare_needs()

    def listens(self) -> Listeners:
        # A status can hand a rule over to this device, and a setting can change its limits.
        others = dict.fromkeys(("status", "setting", "device-setting"), self._wake)
        values = {ValuesChangedEvent: self._wake} if self._has_fleet_values else {}
        return {BatchEvent: self._on_batch, **others, **values}

    def subscribes(self) -> list[str]:
        # The marks on commands say which of them some device has already published.
        return [
            action.topic.partition("{")[0]
            for rule in self._configs.values()
            for action in rule.publish
        ]

    def reads(self, topic: str) -> bool:
        return any(matches(topic) for matches in self._matchers)

    async def start(self) -> None:
        saved_values, off_ns = self._state_file.restore(self._local_device.node.clock())
        self._engine.restore(saved_values, off_ns, time.monotonic_ns())
        self._is_restored = True

    def runs(self) -> PartTasks:
        webhooks = {f"webhook of {name}": webhook.run for name, webhook in self._webhooks.items()}
        return {
            **webhooks,
            "rules": self._keep_evaluating,
            "state file of the rules": self._save_periodically,
        }

    async def stop(self) -> None:
        if self._is_restored:
            await self._save()

    def report(self, report: dict[str, Any]) -> None:
        report["rules"] = {name: self._state(name, rule) for name, rule in self._rules.items()}

    def problems(self) -> Iterator[ProblemFinding]:
        for readings in self._left_out:
            yield from readings.problems(self._world.snapshot(), time.monotonic_ns())

    def resources(self, resources: Resources) -> Resources:
        return msgspec.structs.replace(resources, rules=tuple(self._rules))

    def names(self) -> Mapping[str, Collection[str]]:
        return {"alert": self._rules}

    async def _keep_evaluating(self) -> None:
        while True:
            self._woken.clear()
            self._is_flooded = False
            self._evaluate()
            next_s = time.monotonic() + FLOOD_S
            self._spend(EVALUATION_CHECKS)
            await wait_for_event(self._woken, self._wait_s())
            if self._is_flooded:
                await asyncio.sleep(next_s - time.monotonic())

    def _wait_s(self) -> float:
        """Return the time until the next deadline or sweep."""
        expiry_ns = self._world.next_floor_expiry_ns if self._watches_floor else None
        deadlines = (self._engine.next_deadline_ns, expiry_ns)
        waits_s = [
            (due_ns - time.monotonic_ns()) / 1e9 for due_ns in deadlines if due_ns is not None
        ]
        return min([SWEEP_S, *waits_s]) + ROUNDING_S

    def _spend(self, checks: int) -> None:
        """Draw on the budget. If it is used up, the next evaluation is that of a flood."""
        self._budget.refill(time.monotonic())
        self._budget.spend(checks)
        if self._budget.tokens < 0:
            self._budget.tokens = max(self._budget.tokens, -DEBT_MAX)
            self._is_flooded = True
            self._woken.set()

    def _wake(self, *_: object) -> None:
        self._woken.set()

    def _on_batch(self, batch: BatchEvent) -> None:
        self._note_marks(batch)
        topics = [
            message.topic for message in batch.messages if message.topic.startswith(self._prefixes)
        ]
        self._spend(len(topics))
        if any(matches(message.topic) for matches in self._looked_up for message in batch.messages):
            self._woken.set()
        if not self._woken.is_set() and (any(map(self._matters, topics)) or self._floor_matters()):
            self._woken.set()

    def _matters(self, topic: str) -> bool:
        kind = classify(topic).name
        if kind not in self._kinds:
            return False  # the topic has too few or too many levels
        key, value = self._world.view_item(topic)
        return value is not None and self._engine.would_act(kind, key, value)

    def _floor_matters(self) -> bool:
        if self._floor_changes is None or not self._floor_changes.take():
            return False
        floors = self._world.floors()
        now_ns = time.monotonic_ns()
        device = self._local_device.device
        needs = [rule.need for rule in self._rules.values() if rule.floor_field]
        if all(needs):  # a rule about `watched` has none, so every change is relevant for it
            self._floor_changes.decided(
                {need: FloorMoment(floors, need.frame, device, now_ns) for need in needs if need}
            )
        return self._engine.would_act_on_floor(floors, now_ns)

    async def _save_periodically(self) -> None:
        while True:
            await asyncio.sleep(SWEEP_S)
            if self._state_file.is_due(
                self._local_device.node.clock(), has_changed=self._engine.has_changed
            ):
                await self._save()

    async def _save(self) -> None:
        saved_values = self._engine.remember(time.monotonic_ns())
        await self._state_file.write(saved_values, self._local_device.node.clock())

    def _state(self, name: str, rule: Rule) -> RuleStatus:
        values, on = self._engine.counted(name)
        webhook = self._webhooks.get(name)
        problem = self._setting_errors.get(name, "") or self._engine.problem(name)
        if rule.floor_field is not None:
            now_ns = time.monotonic_ns()
            moment = FloorMoment(
                self._world.floors(), rule.path.name, self._local_device.device, now_ns
            )
            if moment.value(rule.floor_field) is None:
                problem = problem or moment.explain(rule.floor_field)
        elif not self._engine.has_caught_up and rule.path.is_unwritten(self._world.snapshot()):
            problem = (
                problem
                or f"{rule.path} is unknown until this new board has caught up with a neighbour"
            )
        elif on and rests_on_failed_record(rule, self._world.snapshot()):
            problem = f"a record at {rule.path} has NaN or infinity, so the alert is based on its last value"
        elif unused := rule.path.explain_unused(self._world.snapshot()):
            problem = problem or unused
        elif not values or (rule.is_looked_up and not self._has_value(rule)):
            problem = problem or self._explain_missing(rule)
        elif rule.path.kind == "inference":
            problem = problem or self._explain_lost_output(rule)
        if webhook is not None and webhook.problem:
            problem = f"webhook: {webhook.problem}"
        return RuleStatus(
            when=rule.condition,
            acts=self._engine.acts(name),
            values=values,
            on=on,
            problem=problem,
        )

    def _has_value(self, rule: Rule) -> bool:
        return any(rule.path.find(self._world.snapshot(), time.monotonic_ns(), rule.fresh_ms))

    def _explain_missing(self, rule: Rule) -> str:
        """Explain why a rule has no value: the field may be misspelt, or no message has arrived."""
        path = rule.path
        if path.kind == "count" or (path.kind == "table" and self._engine.has_ended(rule.name)):
            return ""  # records and counters come and go
        # A wildcard also matches many messages with other fields.
        if path.name != "+" and not path.is_fleet_value:
            for device, name, message, *_ in entries(self._world.snapshot(), path.kind):
                if path.matches(device, name):
                    return f"{device}/{name} {missing_field_text(path.field, message)}"
        return f"there is no value at {path} yet"

    def _explain_lost_output(self, rule: Rule) -> str:
        """Name a device whose results lack what a rule reads, as after a new version; empty if there is none."""
        path = rule.path
        if path.name != "+" and path.field.startswith(
            ("outputs.", "forecast.", "classes.", "best")
        ):
            for entry in entries(self._world.snapshot(), path.kind):
                # A model's only class is `best` only from a score of 0.5.
                lacking = (None,) if entry.message.classes else (None, "")
                if path.matches(entry.device, entry.name) and rule.value_in(entry) in lacking:
                    return f"version {entry.message.version} of {entry.device}/{entry.name} gives no {path.field}"
        return ""

    def _evaluate(self) -> None:
        now_ns = time.monotonic_ns()
        if self._watches_floor:
            self._world.expire_until(now_ns)
        self._engine.has_caught_up = not self._catch_up.awaits_first_state()
        clock, world = self._local_device.node.clock(), self._world.snapshot()
        if world.settings is not self._settings:
            self._tune(world.settings, now_ns)
        for act in self._engine.evaluate(world, now_ns, clock):
            if not self._publish(act):
                return  # the mesh or the disk is full; the next evaluation continues
        for key in self._engine.take_obsolete():
            self._local_device.delete(self._topic(*key))

    def _tune(self, settings: Mapping[str, Any], now_ns: int) -> None:
        """Apply changed settings to the limits of their rules."""
        from flockmq.features.rules.tuning import PREFIX, tuned  # noqa: PLC0415 - few fleets have settings

        before, self._settings = self._settings, settings
        for name, config in self._configs.items():
            value = settings.get(f"{PREFIX}{name}")
            if value == before.get(f"{PREFIX}{name}"):
                continue
            self._setting_errors.pop(name, None)
            try:
                changed = (
                    config if value is None else tuned(config, value, self._local_device.device)
                )
            except ValueError as error:
                self._setting_errors[name] = f"setting {PREFIX}{name} is not used: {error}"
                changed = config  # match a device that starts with this setting
            self._rules[name].use(changed)
            self._engine.reconsider(self._rules[name], now_ns)
        self._declare_needs()

    def _declare_needs(self) -> None:
        self._world.floor_state.needs.update(
            filter(None, (rule.need for rule in self._rules.values()))
        )

    def _publish(self, act: RuleAction) -> bool:
        """Publish the commands and the alert in one turn. Return False if any message was refused."""
        alert = act.alert
        try:
            payload = encode(alert)  # encode first: commands must not be sent without their alert
            for topic, text, retained, mark, _ in act.commands:
                # A command owns the topic, and the node reports that.
                with suppress(PublishForbidden):
                    self._local_device.node.publish_nowait(
                        topic, text, qos=1, retained=retained, properties=mark.encoded()
                    )
                self._engine.note(mark)
            topic = self._topic(alert.rule, alert.device, alert.name)
            clock = self._local_device.node.publish_nowait(topic, payload, qos=1, retained=True)
        except (Refused, PayloadInvalid) as error:
            logger.warning(
                "%s: alert %s was not published: %s", self._local_device.device, alert.id, error
            )
            return False
        self._engine.published(alert, time.monotonic_ns(), clock)
        if alert.rule in self._webhooks:
            self._webhooks[alert.rule].wake()
        return True

    def _topic(self, rule: str, device: str, name: str) -> str:
        return topic_names.alert_topic(
            site=self._local_device.site, rule=rule, device=device, name=name
        )

    def _note_marks(self, batch: BatchEvent) -> None:
        for message in batch.messages:
            if (
                message.properties and not message.retained
            ):  # retained commands may be old or repeated
                mark = read_mark(message.properties)
                if mark is not None and mark.by == message.origin and not message.via:
                    self._engine.note(mark)

    def _webhook(self, config: RuleConfig) -> Webhook:
        from flockmq.features.rules.webhook import Webhook  # noqa: PLC0415 - aiohttp takes memory
        from flockmq_broker.api.mqtt import foreign_context  # noqa: PLC0415 - most rules need none

        def waiting(about: tuple[str, str] | None) -> Iterator[Alert]:
            return self._engine.calls(config.name, about)

        def answered(sent: Alert) -> None:
            alert = self._engine.answered(sent)
            if alert is not None:
                self._publish(RuleAction([], alert))

        authority = None if config.ca_file is None else Path(config.ca_file)
        return Webhook(config.webhook, foreign_context(authority, None, None), waiting, answered)


def _matchers_of(rules: Iterable[Rule], site: str) -> list[Callable[[str], object]]:
    """Return a matcher for the topics of each rule whose values come in messages."""
    paths = (rule.path for rule in rules if rule.path.kind not in FLEET_PATHS)
    return [topic_names.topic_matcher(path.topic_filter(site)) for path in paths]
