"""A single rule: evaluates its condition for a value, and fills in the templates of its commands."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from flockmq_agent.contract.messages import Inference, ObjectResult
from flockmq_agent.contract.payloads.alert import SILENT, VALUE_CHARACTERS_MAX
from flockmq_agent.contract.text.written_values import (
    UNAVAILABLE,
    Notation,
    is_id_field,
    is_placeholder,
    value_of,
)
from flockmq_agent.contract.typed_names import id_for
from flockmq_agent.core.config.tables.rules import PLACEHOLDERS
from flockmq_agent.world.floor.ground import REACH_M, Need, Sector
from flockmq_agent.world.values.fleet_values import CATCH_UP_PATHS
from flockmq_agent.world.values.floor_values import FAR_M
from flockmq_agent.world.values.paths import DEVICE, FLEET, parse_path
from flockmq_agent.world.views.fields import value_at
from flockmq_broker.api.mqtt import AlertMark
from flockmq_broker.api.topics import as_id, is_id

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_agent.contract.payloads.alert import Alert, Value
    from flockmq_agent.core.config.tables.rules import RuleConfig
    from flockmq_agent.world.values.paths import PathEntry, ValuePath

_S: Final = 1_000_000_000
SHOWN_CHARACTERS: Final = 32
"""Maximum number of characters of a value that are quoted in a message for users."""
NO_OBJECT: Final = "no object"
"""The value of a model that takes objects while none is in sight. It ends an alert, whatever the limit."""
_PLACEHOLDER: Final = re.compile(r"\{(rule|device|name|state|value|id)\}")
_VALUE_SPECIFIC: Final = re.compile(r"\{(device|name|id)\}")
"""Placeholders that make a command specific to one value."""
_IN_JSON: Final = re.compile(r'"(?:[^"\\]|\\.)*"|' + _PLACEHOLDER.pattern, re.DOTALL)
"""A string literal in a JSON payload, or a placeholder outside string literals."""
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?")
"""A number in JSON syntax."""
_SWITCH_WORDS: Final = frozenset({"on", "off", "true", "false"})
"""Strings that people write in `equals` when they mean true or false."""


class RuleCommand(NamedTuple):
    """A message that a rule publishes."""

    topic: str
    payload: str
    retained: bool
    mark: AlertMark
    is_common: bool
    """Whether the command is the same for all values of its rule."""


class Rule:
    """A rule from device.toml.

    Args:
        config: The rule's validated configuration.
        device: The id for which `{device}` stands in its path.
    """

    def __init__(self, config: RuleConfig, device: str = "") -> None:
        self.name = config.name
        self.path = path = parse_path(config.when, device)
        self.floor_field = field = path.floor_field
        is_own = DEVICE in config.when or path.kind == CATCH_UP_PATHS.level
        self.is_relative = is_own or (field is not None and not field.zone)
        """Whether the value is relative to the device, so that each device with the rule acts for itself."""
        is_foreign = self.is_relative and field is None and path.device != device
        self.is_looked_up = path.is_fleet_value or is_foreign
        """Whether the engine looks the one value up in each evaluation, instead of following messages."""
        self.only_key = self.name, device if self.is_relative else FLEET, _alert_name(path)
        """The key of the rule's alert, if it has a single value that no message carries."""
        self.fresh_ms = config.state_age_max_ms
        self.webhook = config.webhook
        self.use(config)
        self.needs_new_value = path.is_regular and config.silent_s is None and not self.is_looked_up
        """Whether ending or repeating an alert requires a value newer than that alert. This applies to periodic values,
        which may get lost."""

    def use(self, config: RuleConfig) -> None:
        """Apply the limits and times of `config` from now on."""
        self.for_ns = int(config.for_s * _S)
        self.pause_ns = int((config.pause_s or 0) * _S)
        self.silent_ns = None if config.silent_s is None else int(config.silent_s * _S)
        self._config = config
        self._equals = _parsed(config.equals)
        self.tests_equality = config.equals is not None

    def can_watch(self, device: str, name: str) -> bool:
        """Return whether the rule can have an alert with these last levels in its topic."""
        if self.is_looked_up or self.floor_field is not None:
            return (device, name) == self.only_key[1:]
        path = self.path
        return path.device in {"+", device} and (path.name == "+" or id_for(path.name) == name)

    @property
    def need(self) -> Need | None:
        """The knowledge that the rule needs of the floor, as far away as its limits reach."""
        field, config = self.floor_field, self._config
        if field is None or field.measure == "watched":
            return None
        limits = (config.above, config.below, config.until) if field.measure == "distance_m" else ()
        range_m = min(max([REACH_M, *filter(None, limits)]), FAR_M)
        return field.need(self.path.name, Sector(FAR_M if field.measure == "present" else range_m))

    def value_in(self, entry: PathEntry) -> Any:
        """Return the rule's value in a message; None if it has none.

        Of a model that takes objects, this is the value of an object in sight for which the condition holds, if any.
        """
        result, field = entry.message, self.path.field
        is_about_objects = isinstance(result, Inference) and result.others is not None
        if not is_about_objects or field.partition(".")[0] not in ObjectResult.__struct_fields__:
            return entry.value(field)
        if result.object is None:
            return NO_OBJECT
        others = (
            msgspec.structs.replace(result, **msgspec.structs.asdict(other))
            for other in result.others
        )
        values = (value_at(candidate, field) for candidate in (result, *others))
        return min(
            (value for value in values if value is not None),
            key=lambda value: (True, None, False).index(self.holds(value)),
            default=None,
        )

    def holds(self, value: Any) -> bool | None:
        """Return whether the condition holds for a value, or None if the value is inconclusive.

        A value is inconclusive if it lies between `until` and the limit (hysteresis), is not a number where one is
        needed, or only stands for a missing value. When strings are compared, `unknown` and the empty string are valid
        states, such as of a face and of a button.
        """
        config, equals = self._config, self._equals
        if value == UNAVAILABLE != equals:
            return None
        if self._is_no_object(value):
            return False
        if self._compares_ids(value):
            return bool(value == config.equals)
        if is_placeholder(value) and not isinstance(equals, str):
            return None
        value = _parsed(value)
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

    def _is_no_object(self, value: Any) -> bool:
        return self.path.kind == "inference" and value == NO_OBJECT != self._equals

    def _compares_ids(self, value: Any) -> bool:
        """Return whether a value and `equals` are compared as literal strings: version 1.10 is not 1.1."""
        are_texts = isinstance(value, str) and isinstance(self._config.equals, str)
        return are_texts and is_id_field(self.path.field)

    def type_mismatch(self, value: Any) -> str:
        """Explain why a value has the wrong type for the condition; return an empty string if it may be valid."""
        equals = self._equals
        wants_text = isinstance(equals, str) or self._compares_ids(value)
        if wants_text and value == UNAVAILABLE != equals:
            return UNAVAILABLE
        if isinstance(equals, str) and isinstance(value, bool) and equals.lower() in _SWITCH_WORDS:
            return f"{_as_toml(value)}, which never equals {_as_toml(equals)}"
        if self.silent_ns is not None or wants_text or self._is_no_object(value):
            return ""  # a sensor may send "error" instead of a number
        if _type_of(_parsed(value)) is _type_of(0.0 if equals is None else equals):
            return ""
        reason = Notation().ambiguity(value) if isinstance(value, str) else ""
        if not reason:
            reason = "is not a number" if equals is None else f"never equals {_as_toml(equals)}"
        return f"{_as_toml(value)}, which {reason}"

    @property
    def limit(self) -> str:
        """The condition in words, without its field: `above 40`."""
        config = self._config
        if config.above is not None:
            return f"above {config.above:.15g}"
        if config.below is not None:
            return f"below {config.below:.15g}"
        if config.silent_s is not None:
            return f"{SILENT} for over {config.silent_s:.15g} s"
        return f"which {self.name} watches for"

    @property
    def condition(self) -> str:
        """The whole condition in words: `sensor/+/+/ppm above 40`."""
        config = self._config
        if config.silent_s is not None:
            return f"{config.when} silent for {config.silent_s:.15g} s"
        if config.equals is not None:
            return f"{config.when} is {_as_toml(config.equals)}"
        return f"{config.when} {self.limit}"

    def commands(self, alert: Alert) -> list[RuleCommand]:
        """Return the commands that the rule publishes with an alert."""
        values: dict[str, Value] = {
            "rule": self.name, "device": alert.device, "name": alert.shown_name,
            "state": alert.state, "value": alert.value, "id": alert.id,
        }  # fmt: skip
        commands: list[RuleCommand] = []
        for command in self._config.publish:
            payload = command.on if alert.state == "on" else command.off
            if payload is not None:
                mark = AlertMark(
                    alert.id, alert.by, alert.device, alert.name, alert.state, len(commands)
                )
                topic = _filled(command.topic, values)
                filled = _filled(_as_text(payload), values)
                is_common = not _VALUE_SPECIFIC.search(f"{command.topic} {payload}")
                commands.append(RuleCommand(topic, filled, command.retain, mark, is_common))
        return commands


def _alert_name(path: ValuePath) -> str:
    """Return the last level of the topic for the alert about a path's one value."""
    if (field := path.floor_field) is not None:
        return field.zone or "nearest"
    if path.function:
        return path.function
    if path.kind == "count" or is_id(path.name):
        return id_for(path.name)
    return as_id(path.name) or path.kind


def _filled(text: str, values: Mapping[str, Value]) -> str:
    """Replace all placeholders in one pass, so that a value that looks like a placeholder is left unchanged."""
    if _is_json(text):
        return _filled_json(text, values)
    return _PLACEHOLDER.sub(lambda match: _as_text(values[match[1]]), text)


def _is_json(text: str) -> bool:
    """Return whether a template is valid JSON once its placeholders are filled in."""
    try:
        decoded = json.loads(_filled_json(text, dict.fromkeys(PLACEHOLDERS, 0)))
    except ValueError:
        return False
    return isinstance(decoded, dict | list | str)  # "{value}" alone yields the raw value, not JSON


def _filled_json(text: str, values: Mapping[str, Value]) -> str:
    """Fill in a JSON template with escaping, so that no value can change the structure of the JSON."""

    def within(match: re.Match[str]) -> str:
        return json.dumps(_as_text(values[match[1]]), ensure_ascii=False)[1:-1]

    def replaced(match: re.Match[str]) -> str:
        if match[1] is None:
            return _PLACEHOLDER.sub(within, match[0])
        value = values[match[1]]
        is_number = isinstance(value, str) and _NUMBER.fullmatch(value) and _parsed(value) != value
        return str(value) if is_number else json.dumps(value, ensure_ascii=False)

    return _IN_JSON.sub(replaced, text)


def _is_beyond(value: float, limit: float, until: float | None) -> bool | None:
    if value > limit:
        return True
    return False if until is None or value < until else None


def _parsed(value: Any) -> Any:
    """Parse a string as a number or boolean if possible: some sensors send `"21.5"` and `"ON"`."""
    parsed = value_of(value) if isinstance(value, str) else None
    return value if parsed is None else parsed


def _type_of(value: Any) -> type:
    """Return the JSON type of a value, with `float` for all numbers."""
    is_number = isinstance(value, int | float) and not isinstance(value, bool)
    return float if is_number else type(value)


def _as_toml(value: Any) -> str:
    """Format a value in the syntax of device.toml, truncated: `true`, `3` or `'3'`."""
    is_bare = isinstance(value, bool | int | float)
    return json.dumps(value) if is_bare else repr(str(value)[:SHOWN_CHARACTERS])


def _as_text(value: Value) -> str:
    return value if isinstance(value, str) else "" if value is None else json.dumps(value)


def shown_value(value: Any) -> Value:
    """Convert a value to a bounded scalar that an alert can carry; None if it is not a scalar."""
    if isinstance(value, str):
        return value[:VALUE_CHARACTERS_MAX]
    if isinstance(value, int) and abs(value) >= 2**63:  # JSON encoders reject larger integers
        return float(value)
    return value if isinstance(value, bool | int | float) else None
