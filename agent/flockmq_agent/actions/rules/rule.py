"""One rule: whether its condition holds for a value, and what it publishes then."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq_agent.contract.payloads.alert import VALUE_CHARACTERS_MAX
from flockmq_agent.contract.text.written_values import (
    UNAVAILABLE,
    Notation,
    names_an_id,
    says_nothing,
    value_of,
)
from flockmq_agent.core.config.tables.rules import PLACEHOLDERS
from flockmq_agent.world.values.paths import parse_path
from flockmq_broker.mqtt.user_properties.alert import Mark

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_agent.contract.payloads.alert import Alert, Value
    from flockmq_agent.core.config.tables.rules import RuleConfig

__all__ = ["Command", "Rule", "shown_value"]

_S: Final = 1_000_000_000
SHOWN_CHARACTERS: Final = 32
"""Of a value, in a message."""
_PLACEHOLDER: Final = re.compile(r"\{(rule|device|name|state|value|id)\}")
_OF_A_VALUE: Final = re.compile(r"\{(device|name|id)\}")
"""Placeholders that tell a receiver which value is meant."""
_IN_JSON: Final = re.compile(r'"(?:[^"\\]|\\.)*"|' + _PLACEHOLDER.pattern, re.DOTALL)
"""A text of a JSON message, or a placeholder outside of any."""
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?")
"""A number as JSON has it."""
_SWITCH_WORDS: Final = frozenset({"on", "off", "true", "false"})
"""Texts that people write in `equals` when they mean true or false."""


class Command(NamedTuple):
    """A message that a rule publishes."""

    topic: str
    payload: str
    retained: bool
    mark: Mark
    is_common: bool
    """Whether it is the same for all values of its rule."""


class Rule:
    """A rule of device.toml.

    Args:
        config: Its settings, which were checked.
    """

    def __init__(self, config: RuleConfig) -> None:
        self.name = config.name
        self.path = parse_path(config.when)
        self.webhook = config.webhook
        self.use(config)
        self.needs_new_value = self.path.is_regular and config.silent_s is None
        """Whether only a value that came after the last alert can end or repeat it. Such values may get lost."""

    def use(self, config: RuleConfig) -> None:
        """Use other limits and times from now on."""
        self.for_ns = int(config.for_s * _S)
        self.pause_ns = int(config.pause_s * _S)
        self.silent_ns = None if config.silent_s is None else int(config.silent_s * _S)
        self._config = config
        self._equals = _meaning(config.equals)

    def holds(self, value: Any) -> bool | None:
        """Return whether the condition holds for a value; None if the value decides nothing.

        It does not between `until` and the limit, if it is no number, and if it only says that there is no value. Among
        texts, `unknown` and the empty one may be states, as of a face and of a button.
        """
        config, equals = self._config, self._equals
        if value == UNAVAILABLE != equals:
            return None
        if self._compares_ids(value):
            return bool(value == config.equals)
        if says_nothing(value) and not isinstance(equals, str):
            return None
        value = _meaning(value)
        if equals is not None:
            return isinstance(value, bool) is isinstance(equals, bool) and bool(value == equals)
        if isinstance(value, bool) or not isinstance(value, int | float):
            return None
        if config.above is not None:
            return _is_beyond(value, config.above, config.until)
        if config.below is not None:
            until = None if config.until is None else -config.until
            return _is_beyond(-value, -config.below, until)
        return None

    def _compares_ids(self, value: Any) -> bool:
        """Return whether a value and `equals` are compared as they are written: version 1.10 is not 1.1."""
        are_texts = isinstance(value, str) and isinstance(self._config.equals, str)
        return are_texts and names_an_id(self.path.field)

    def misfit(self, value: Any) -> str:
        """Return why a value is not what the condition expects; empty if it may be."""
        equals = self._equals
        wants_text = isinstance(equals, str) or self._compares_ids(value)
        if wants_text and value == UNAVAILABLE != equals:
            return UNAVAILABLE
        if isinstance(equals, str) and isinstance(value, bool) and equals.lower() in _SWITCH_WORDS:
            return f"{_in_words(value)}, which never equals {_in_words(equals)}"
        if self.silent_ns is not None or wants_text:
            return ""  # a sensor may send "error" instead of a number
        if _type_of(_meaning(value)) is _type_of(0.0 if equals is None else equals):
            return ""
        reason = Notation().doubt(value) if isinstance(value, str) else ""
        if not reason:
            reason = "is no number" if equals is None else f"never equals {_in_words(equals)}"
        return f"{_in_words(value)}, which {reason}"

    @property
    def limit(self) -> str:
        """The condition in words, without its field: `above 40`."""
        config = self._config
        if config.above is not None:
            return f"above {config.above:.15g}"
        if config.below is not None:
            return f"below {config.below:.15g}"
        if config.silent_s is not None:
            return f"and silent for over {config.silent_s:.15g} s"
        return f"which {self.name} watches for"

    @property
    def condition(self) -> str:
        """The whole condition in words: `sensor/+/+/ppm above 40`."""
        config = self._config
        if config.silent_s is not None:
            return f"{config.when} silent for {config.silent_s:.15g} s"
        if config.equals is not None:
            return f"{config.when} is {_in_words(config.equals)}"
        return f"{config.when} {self.limit}"

    def commands(self, alert: Alert) -> list[Command]:
        """Return what the rule publishes with an alert."""
        values: dict[str, Value] = {
            "rule": self.name, "device": alert.device, "name": alert.name, "state": alert.state,
            "value": alert.value, "id": alert.id,
        }  # fmt: skip
        found: list[Command] = []
        for command in self._config.publish:
            payload = command.on if alert.state == "on" else command.off
            if payload is not None:
                mark = Mark(alert.id, alert.by, alert.device, alert.name, alert.state, len(found))
                topic = _filled(command.topic, values)
                filled = _filled(_as_text(payload), values)
                is_common = not _OF_A_VALUE.search(f"{command.topic} {payload}")
                found.append(Command(topic, filled, command.retain, mark, is_common))
        return found


def _filled(text: str, values: Mapping[str, Value]) -> str:
    """Replace all placeholders at once, so that a value which looks like one stays as it is."""
    if _is_json(text):
        return _filled_json(text, values)
    return _PLACEHOLDER.sub(lambda found: _as_text(values[found[1]]), text)


def _is_json(text: str) -> bool:
    """Return whether a message is JSON, apart from its placeholders."""
    try:
        found = json.loads(_filled_json(text, dict.fromkeys(PLACEHOLDERS, 0)))
    except ValueError:
        return False
    return isinstance(found, dict | list | str)  # {value} alone is the bare value


def _filled_json(text: str, values: Mapping[str, Value]) -> str:
    """Replace the placeholders of a JSON message, so that each value stays one value, and text within a text."""

    def within(found: re.Match[str]) -> str:
        return json.dumps(_as_text(values[found[1]]), ensure_ascii=False)[1:-1]

    def replaced(found: re.Match[str]) -> str:
        if found[1] is None:
            return _PLACEHOLDER.sub(within, found[0])
        value = values[found[1]]
        is_number = isinstance(value, str) and _NUMBER.fullmatch(value) and _meaning(value) != value
        return str(value) if is_number else json.dumps(value, ensure_ascii=False)

    return _IN_JSON.sub(replaced, text)


def _is_beyond(value: float, limit: float, until: float | None) -> bool | None:
    if value > limit:
        return True
    return False if until is None or value < until else None


def _meaning(value: Any) -> Any:
    """Return a value, or what its text means: some sensors send `"21.5"` and `"ON"` for 21.5 and true."""
    found = value_of(value) if isinstance(value, str) else None
    return value if found is None else found


def _type_of(value: Any) -> type:
    """Return the type of a JSON value, which has one for all numbers."""
    is_number = isinstance(value, int | float) and not isinstance(value, bool)
    return float if is_number else type(value)


def _in_words(value: Any) -> str:
    """Return a value as device.toml has it, shortened: `true`, `3` or `'3'`."""
    is_bare = isinstance(value, bool | int | float)
    return json.dumps(value) if is_bare else repr(str(value)[:SHOWN_CHARACTERS])


def _as_text(value: Value) -> str:
    return value if isinstance(value, str) else "" if value is None else json.dumps(value)


def shown_value(value: Any) -> Value:
    """Return a value as an alert has it."""
    if isinstance(value, str):
        return value[:VALUE_CHARACTERS_MAX]
    if isinstance(value, int) and abs(value) >= 2**63:  # JSON writers refuse it
        return float(value)
    return value if isinstance(value, bool | int | float) else None
