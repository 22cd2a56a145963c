"""The part that runs a device's rules: feeds the world to `RuleEngine` and publishes the resulting actions."""

# ruff: noqa: D102 - `Part` describes them

from __future__ import annotations

import asyncio
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq_agent.actions.rules.engine import RuleAction, RuleEngine
from flockmq_agent.actions.rules.rule import Rule
from flockmq_agent.actions.rules.state_file import RuleStateFile
from flockmq_agent.contract.messages import Alert, PayloadInvalid, encode
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import BatchEvent
from flockmq_agent.core.reports.fields import RuleStatus
from flockmq_agent.world.values.paths import entries, missing_field_text
from flockmq_broker.api.errors import Refused
from flockmq_broker.api.mqtt import read_mark
from flockmq_broker.api.runtime import get_logger
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping

    from flockmq_agent.actions.rules.webhook import Webhook
    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.config.tables.rules import RuleConfig
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext

__all__ = ["RulesPart"]

logger = get_logger(__name__)

POLL_S: Final = 0.2
"""Interval between rule evaluations. If a value changes several times in an interval, only the newest is used."""


class RulesPart(Part):
    """Runs the rules of a device that has `[[rule]]` tables."""

    def __init__(self, context: PartContext) -> None:
        self._here = here = context.here
        self._world = context.world
        self._configs = {rule.name: rule for rule in context.config.rule}
        self._rules = {name: Rule(rule) for name, rule in self._configs.items()}
        self._settings: Mapping[str, Any] = {}
        self._setting_errors: dict[str, str] = {}
        """By rule: why its setting was rejected."""
        self._engine = RuleEngine(
            here.device,
            tuple(self._rules.values()),
            time.monotonic_ns(),
            lambda key: context.world.is_deleted(self._topic(*key)),
        )
        self._state_file = RuleStateFile(Path(context.config.state))
        self._is_restored = False
        self._webhooks: dict[str, Webhook] = {}
        for name, rule in self._rules.items():
            if rule.webhook:
                self._webhooks[name] = self._webhook(self._configs[name])

    def listens(self) -> Listeners:
        return {BatchEvent: self._note_marks}

    async def start(self) -> None:
        known, off_ns = self._state_file.recall(self._here.node.clock())
        self._engine.recall(known, off_ns, time.monotonic_ns())
        self._is_restored = True

    def runs(self) -> PartTasks:
        webhooks = {f"webhook of {name}": each.run for name, each in self._webhooks.items()}
        return {
            **webhooks,
            "rules": self._evaluate_periodically,
            "memory of rules": self._save_periodically,
        }

    async def stop(self) -> None:
        if self._is_restored:
            await self._save()

    def report(self, report: dict[str, Any]) -> None:
        report["rules"] = {name: self._state(name, rule) for name, rule in self._rules.items()}

    def resources(self, resources: Resources) -> Resources:
        return msgspec.structs.replace(resources, rules=tuple(self._rules))

    def names(self) -> Mapping[str, Collection[str]]:
        return {"alert": self._rules}

    async def _evaluate_periodically(self) -> None:
        while True:
            self._evaluate()
            await asyncio.sleep(POLL_S)

    async def _save_periodically(self) -> None:
        while True:
            await asyncio.sleep(POLL_S)
            if self._state_file.is_due(has_changed=self._engine.has_changed):
                await self._save()

    async def _save(self) -> None:
        known = self._engine.remember(time.monotonic_ns())
        await self._state_file.write(known, self._here.node.clock())

    def _state(self, name: str, rule: Rule) -> RuleStatus:
        values, on = self._engine.counted(name)
        webhook = self._webhooks.get(name)
        problem = self._setting_errors.get(name, "") or self._engine.problem(name)
        if not values:
            problem = problem or self._explain_missing(rule)
        if webhook is not None and webhook.problem:
            problem = f"webhook: {webhook.problem}"
        return RuleStatus(
            when=rule.condition,
            acts=self._engine.acts(name),
            values=values,
            on=on,
            problem=problem,
        )

    def _explain_missing(self, rule: Rule) -> str:
        """Explain why a rule has no value: the field may be misspelt, or no message has arrived."""
        path = rule.path
        if path.name != "+":  # a wildcard also matches many messages with other fields
            for device, name, message, _ in entries(self._world.snapshot(), path.kind):
                if path.matches(device, name):
                    return f"{device}/{name} {missing_field_text(path.field, message)}"
        return f"there is no value {path} yet"

    def _evaluate(self) -> None:
        now_ns = time.monotonic_ns()
        clock, world = self._here.node.clock(), self._world.snapshot()
        if world.settings is not self._settings:
            self._tune(world.settings, now_ns)
        for act in self._engine.evaluate(world, now_ns, clock):
            if not self._publish(act):
                return  # the mesh or the disk is full; the next evaluation continues
        for key in self._engine.take_obsolete():
            self._here.delete(self._topic(*key))

    def _tune(self, settings: Mapping[str, Any], now_ns: int) -> None:
        """Apply changed settings to the limits of their rules."""
        from flockmq_agent.actions.rules.tuning import PREFIX, tuned  # noqa: PLC0415 - few fleets have settings

        before, self._settings = self._settings, settings
        for name, config in self._configs.items():
            value = settings.get(f"{PREFIX}{name}")
            if value == before.get(f"{PREFIX}{name}"):
                continue
            self._setting_errors.pop(name, None)
            try:
                changed = config if value is None else tuned(config, value)
            except ValueError as error:
                self._setting_errors[name] = f"setting {PREFIX}{name} is not used: {error}"
                changed = config  # match a device that starts with this setting
            self._rules[name].use(changed)
            self._engine.reconsider(self._rules[name], now_ns)

    def _publish(self, act: RuleAction) -> bool:
        """Publish the commands and the alert in one turn. Return False if any message was refused."""
        alert = act.alert
        try:
            payload = encode(alert)  # encode first: commands must not be sent without their alert
            for topic, text, retained, mark, _ in act.commands:
                self._here.node.publish_nowait(
                    topic, text, qos=1, retained=retained, properties=mark.encoded()
                )
                self._engine.note(mark)
            topic = self._topic(alert.rule, alert.device, alert.name)
            self._here.node.publish_nowait(topic, payload, qos=1, retained=True)
        except (Refused, PayloadInvalid) as error:
            logger.warning("%s: alert %s was not published: %s", self._here.device, alert.id, error)
            return False
        self._engine.published(alert, time.monotonic_ns())
        return True

    def _topic(self, rule: str, device: str, name: str) -> str:
        return topic_names.alert_topic(site=self._here.site, rule=rule, device=device, name=name)

    def _note_marks(self, batch: BatchEvent) -> None:
        for message in batch.messages:
            if (
                message.properties and not message.retained
            ):  # retained commands may be old or repeated
                mark = read_mark(message.properties)
                if mark is not None and mark.by == message.origin and not message.via:
                    self._engine.note(mark)

    def _webhook(self, config: RuleConfig) -> Webhook:
        from flockmq_agent.actions.rules.webhook import Webhook  # noqa: PLC0415 - aiohttp takes memory
        from flockmq_broker.api.mqtt import foreign_context  # noqa: PLC0415 - most rules need none

        def waiting() -> Iterator[Alert]:
            return self._engine.calls(config.name)

        def answered(sent: Alert) -> None:
            alert = self._engine.answered(sent)
            if alert is not None:
                self._publish(RuleAction([], alert))

        authority = None if config.ca_file is None else Path(config.ca_file)
        return Webhook(config.webhook, foreign_context(authority, None, None), waiting, answered)
