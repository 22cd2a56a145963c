"""`[[rule]]` of device.toml: a condition on values of the fleet, and the actions that it triggers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final, TypeAlias
from urllib.parse import urlsplit

from msgspec import Meta
from msgspec.structs import force_setattr

from flockmq_agent.contract.limits import STATE_AGE_MAX_MS
from flockmq_agent.core.config.tables.types import ConfigTable, Id
from flockmq_broker.api.topics import TopicError, check_topic_name

if TYPE_CHECKING:
    from collections.abc import Sequence

COMMANDS_MAX: Final = 8
"""Maximum messages that one rule publishes. The value is an estimate, not measured."""
PAUSE_S: Final = 10.0
"""The default time between two alerts, so that a value near its limit does not flood the receivers."""
PLACEHOLDERS: Final = ("rule", "device", "name", "state", "value", "id")
"""The placeholders that the payloads `on` and `off` may contain in braces."""
_IN_TOPICS: Final = ("rule", "device", "name")
"""The placeholders allowed in topics. Each is one level, and a value cannot determine the topic."""
_RESERVED: Final = ("flock", "mesh", "local")

Number: TypeAlias = Annotated[float, Meta(ge=-1e300, le=1e300)]
Seconds: TypeAlias = Annotated[float, Meta(ge=0, le=1e6)]
Scalar: TypeAlias = bool | int | float | str


class CommandConfig(ConfigTable, frozen=True):
    """A message that a rule publishes with QoS 1."""

    topic: Annotated[str, Meta(max_length=256)]
    """The topic. It may contain `{rule}`, `{device}` and `{name}`, but not in the first level. It may not begin with
    `flock/`, `mesh/`, `local/` or `$`. The `{name}` of a record is its table and key as one id, such as `jobs-tow`."""
    on: Scalar | None = None
    """The payload to send when the condition becomes true; by default nothing is sent. It may contain the topic's
    placeholders, and `{value}`, `{state}` and `{id}`."""
    off: Scalar | None = None
    """The payload to send when the condition becomes false again. Without `{device}`, `{name}` or `{id}`, it is sent
    only when the rule's last alert ends, so a fan runs until all rooms are fine."""
    retain: bool = False
    """Whether the message is retained, so that receivers that were offline get the newest one."""


class RuleConfig(ConfigTable, frozen=True):
    """`[[rule]]`: a condition on values of any device, with its actions. Copy it to a second device for redundancy.

    A rule acts as soon as a value arrives, or under a flood of values every 200 ms. Each relay may hold a reading for
    100 ms, so put an urgent rule on the sensor's device or its neighbour.
    """

    name: Id
    """The rule's name. Its alerts are published on `flock/v1/{site}/alert/{name}/#`."""
    when: Annotated[str, Meta(max_length=256)]
    """The [path](paths.md) of the values, such as `sensor/+/air/ppm`. Each matching value has its own alert."""
    above: Number | None = None
    """True for numbers above this. Each rule has one of `above`, `below`, `equals` and `silent_s`."""
    below: Number | None = None
    """True for numbers below this."""
    equals: Scalar | None = None
    """True for this text, number or boolean. `3` equals `"3"`, and `true` equals `"ON"`. Ids and versions are compared
    as they are written."""
    silent_s: Annotated[float, Meta(ge=1, le=1e6)] | None = None
    """True if a value that arrived earlier has not been updated for this long. The texts `unavailable` and `unknown`
    do not count as updates."""
    until: Number | None = None
    """Hysteresis for `above` or `below`: the condition stays true until the value passes this threshold. Default: the
    same threshold."""
    for_s: Seconds = 0.0
    """How long the condition must be true before the alert is raised."""
    publish: Annotated[tuple[CommandConfig, ...], Meta(max_length=COMMANDS_MAX)] = ()
    """Messages to publish for other programs and devices."""
    webhook: str = ""
    """URL to which each alert is sent as JSON by POST, in order and at least once; its `id` reveals a repeat. The
    newest alert about a value is never dropped. Redirects are not followed. The server must answer within 10 s with a
    status from 200 to 299."""
    ca_file: str | None = None
    """PEM file with the authorities that may have signed the webhook's certificate; default: those of the system."""
    pause_s: Seconds | None = None
    """Minimum time between two alerts about the same value. The end of an alert is never delayed. Default: 10, or 0
    for a `floor/` path, so that no person goes unreported."""
    state_age_max_ms: Annotated[int, Meta(ge=1, le=1_000_000_000)] = STATE_AGE_MAX_MS
    """The age beyond which a function such as `min` leaves a reading out, which the status reports."""

    def __post_init__(self) -> None:
        """Choose the pause that suits the path."""
        if self.pause_s is None:
            force_setattr(
                self, "pause_s", 0.0 if self.when.strip().startswith("floor/") else PAUSE_S
            )


def rules_problem(rules: Sequence[RuleConfig], device: str) -> str:
    """Check the rules that types cannot express. Return the first error, or an empty string."""
    names = [rule.name for rule in rules]
    for rule in rules:
        if names.count(rule.name) > 1:
            return f"[[rule]] {rule.name} is configured twice; rename one"
        if problem := _problem(rule, device):
            return f"[[rule]] {rule.name}: {problem}"
    return ""


def _problem(rule: RuleConfig, device: str) -> str:
    from flockmq_agent.world.values.paths import DEVICE, ValuePathError, parse_path  # noqa: PLC0415 - few devices have rules

    try:
        path = parse_path(rule.when, device)
    except ValuePathError as error:
        return f"when: {error}"
    conditions = {
        "above": rule.above is not None,
        "below": rule.below is not None,
        "equals": rule.equals is not None,
        "silent_s": rule.silent_s is not None,
    }
    names = [name for name, is_given in conditions.items() if is_given]
    if len(names) != 1:
        return f"has {' and '.join(names) or 'no condition'}; write one of {', '.join(conditions)}"
    if DEVICE in rule.when and path.device != device and (path.has_wildcard or rule.silent_s):
        return f"{rule.when} has {DEVICE} after another device's name; such a rule cannot use a wildcard or silent_s"
    if rule.silent_s is not None and path.function:
        return f"{rule.when} is a function, which silent_s cannot watch; compare count({path.argument}) with a number"
    if rule.silent_s is not None and not path.is_regular:
        return (
            f"{rule.when} is published on changes only, so its silence means nothing; use a reading"
        )
    return _until_problem(rule) or _webhook_problem(rule) or _commands_problem(rule.publish)


def _until_problem(rule: RuleConfig) -> str:
    if rule.until is None:
        return ""
    if rule.above is not None:
        return "`until` is greater than `above`; write a smaller number" * (rule.until > rule.above)
    if rule.below is not None:
        return "`until` is less than `below`; write a greater number" * (rule.until < rule.below)
    return "`until` needs `above` or `below`; remove it"


def _webhook_problem(rule: RuleConfig) -> str:
    webhook, scheme = rule.webhook, ""
    if webhook:
        try:
            address = urlsplit(webhook)
            is_usable = address.scheme in {"http", "https"} and bool(address.hostname)
            is_usable = is_usable and address.port != 0 and webhook.isprintable()
        except ValueError:  # invalid port
            is_usable = False
        if not is_usable or " " in webhook:
            return 'webhook is not a valid URL; write something like "http://192.0.2.7:9000/gas"'
        scheme = address.scheme
    if rule.ca_file is not None and scheme != "https":
        return "ca_file is for a webhook that begins with https://; remove it"
    return ""


def _commands_problem(commands: Sequence[CommandConfig]) -> str:
    for command in commands:
        where = f"topic {command.topic!r}"
        first = command.topic.partition("/")[0]
        if first in _RESERVED or first.startswith("$"):
            return f"{where} is below {first}/, which flockmq uses itself; choose another"
        if "{" in first:
            return f"{where} begins with a placeholder; begin with text"
        filled = command.topic
        for name in _IN_TOPICS:
            filled = filled.replace(f"{{{name}}}", "x")
        if "{" in filled or "}" in filled:
            return f"{where} has a placeholder other than {', '.join(f'{{{n}}}' for n in _IN_TOPICS)}; remove it"
        try:
            check_topic_name(filled)
        except TopicError as error:
            return f"{where}: {error}"
        if command.on is None and command.off is None:
            return f"{where} has neither `on` nor `off`; write the payload to send"
    return ""
