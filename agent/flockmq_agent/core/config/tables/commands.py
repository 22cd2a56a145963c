"""`[[command]]` of device.toml: an output of the device's model as a message for an actuator."""

from __future__ import annotations

import json
import math
from typing import TYPE_CHECKING, Annotated, Final, Literal

from msgspec import Meta
from msgspec.structs import replace

from flockmq_agent.contract.payloads.command import TOPIC_CHARACTERS_MAX
from flockmq_agent.contract.payloads.floor import KINDS_MAX, Kind
from flockmq_agent.core.config.tables.types import ID_WORDS, ConfigTable
from flockmq_broker.api.topics import TopicError, check_topic_name, is_id

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq_agent.core.config.tables.floor import FloorConfig

__all__ = ["VALUE", "ModelCommandConfig", "WatchedConfig", "commands_problem"]

VALUE: Final = "{value}"
"""The placeholder for the number in a template."""
DEVICE: Final = "{device}"
"""The placeholder for the device's id in `topic` and `requires`."""
REQUIRED_MAX: Final = 64
"""Maximum observers that one command requires. An estimate."""
TEMPLATE_BYTES_MAX: Final = 900
"""With its number, a template fits into the fallback of a lease (flockmq_broker/mesh/wire/expiry.py)."""
WATCHED_M_MAX: Final = 25
"""Maximum range of `watched`. Up to this range, the ground is checked in cells of 0.1 m."""
_RESERVED: Final = ("flock/", "mesh/", "local/flockmq/", "$")


class WatchedConfig(ConfigTable, frozen=True):
    """`watched` in `[[command]]`: a sector that moves with the device."""

    range_m: Annotated[float, Meta(ge=0.5, le=WATCHED_M_MAX)]
    view_deg: Annotated[float, Meta(ge=10, le=360)] = 360.0
    """The sector's angle, centred on the device's heading."""
    kinds: Annotated[tuple[Kind, ...], Meta(max_length=KINDS_MAX)] = ()
    """The kinds that observers must detect there; default: those of the model's inputs."""


class ModelCommandConfig(ConfigTable, frozen=True):
    """`[[command]]`: publishes one number of each result, or a fallback while there is no result to rely on."""

    topic: Annotated[str, Meta(max_length=TOPIC_CHARACTERS_MAX)]
    """Where the command is published. A topic below `local/` stays on this device."""
    fallback: float
    """The value that is safe without the model. `min` and `max` do not apply to it."""
    output: Annotated[str, Meta(max_length=160)] = ""
    """An output of the model, followed by `.` and an index or a class if it has several numbers. The name may be left
    out if the model has one output."""
    template: str = VALUE
    """The payload: JSON with `{value}` for the number."""
    min: float | None = None
    """A lower result is raised to this value."""
    max: float | None = None
    """A higher result is lowered to this value."""
    age_max_ms: Annotated[int, Meta(ge=10, le=3_600_000)] = 1_000
    """How long a result holds after the oldest scan, pose or triggering reading behind it was made."""
    requires: Annotated[tuple[str, ...], Meta(max_length=REQUIRED_MAX)] = ()
    """Observers without which no result is used, as `device` or `device/sensor`. The latter may also name a reading."""
    watched: WatchedConfig | None = None
    """The ground that recent scans must cover, by whichever observers, for a result to be used."""
    safe: Literal["low", "high", "zero"] | None = None
    """The direction in which values are safer. With it, losing knowledge never moves the value the other way."""

    def for_device(self, device: str) -> ModelCommandConfig:
        """Return a copy with a device's id in place of `{device}`."""
        requires = tuple(name.replace(DEVICE, device) for name in self.requires)
        return replace(self, topic=self.topic.replace(DEVICE, device), requires=requires)


def commands_problem(
    commands: Sequence[ModelCommandConfig],
    device: str,
    floor: FloorConfig | None,
    *,
    has_model: bool,
) -> str:
    """Check the rules that types cannot express. Return the first error, or an empty string."""
    if commands and not has_model:
        return "[[command]] publishes a model's results, and there is no [model]; add it, or use a [[rule]]"
    commands = [command.for_device(device) for command in commands]
    topics = [command.topic for command in commands]
    for command in commands:
        if topics.count(command.topic) > 1:
            return f"[[command]] {command.topic!r} is configured twice; give each its own topic"
        for problem in (*_problems(command), *_guard_problems(command, floor)):
            return f"[[command]] {command.topic!r}: {problem}"
    return ""


def _problems(command: ModelCommandConfig) -> Iterator[str]:
    try:
        check_topic_name(command.topic)
    except TopicError as error:
        yield str(error)
    if len(command.topic) > TOPIC_CHARACTERS_MAX:
        yield f"the topic is longer than {TOPIC_CHARACTERS_MAX} characters; shorten it"
    for prefix in _RESERVED:
        if command.topic.startswith(prefix):
            yield f"the topic begins with {prefix}, which flockmq uses itself; choose another"
    for key, number in (("fallback", command.fallback), ("min", command.min), ("max", command.max)):
        if number is not None and not math.isfinite(number):
            yield f"{key} is {number}; write a finite number"
    if command.min is not None and command.max is not None and command.min > command.max:
        yield f"min is {command.min:g}, which is above max, {command.max:g}; exchange them"
    yield from _template_problems(command.template)
    for name in command.requires:
        if name.count("/") > 1 or not all(map(is_id, name.split("/"))):
            yield f'requires has "{name[:80]}"; write "device" or "device/sensor", each {ID_WORDS}'


def _guard_problems(command: ModelCommandConfig, floor: FloorConfig | None) -> Iterator[str]:
    safe, fallback, low, high = command.safe, command.fallback, command.min, command.max
    if (safe == "low" and low is None) or (safe == "high" and high is None):
        yield f'safe = "{safe}" needs {"min" if safe == "low" else "max"}, which is the safest value; add it'
    if safe == "low" and low is not None and low < 0 <= fallback:
        yield f'safe = "low" makes {low:g} the safest value; for a standstill, write safe = "zero"'
    is_above = high is not None and fallback > (max(high, 0) if safe == "zero" else high)
    is_below = low is not None and fallback < (min(low, 0) if safe == "zero" else low)
    if (is_above and safe in {"low", "zero"}) or (is_below and safe in {"high", "zero"}):
        yield f"fallback is {fallback:g}, which is less safe than any result; choose it between min and max"
    if command.watched is None:
        return
    if floor is None or floor.pose is None:
        yield "watched moves with the device, which has no pose; set pose in [floor]"
    elif floor.body is not None and command.watched.range_m < floor.body.radius_m + 0.5:
        yield "range_m in watched counts from the pose, and hardly reaches beyond the body; raise it"


def _template_problems(template: str) -> Iterator[str]:
    example = "'{\"linear\": {value}}'"
    if template.count(VALUE) != 1:
        yield f"template needs {VALUE} exactly once, as in {example}"
    if len(template.encode()) > TEMPLATE_BYTES_MAX:
        yield f"template is longer than {TEMPLATE_BYTES_MAX} bytes; shorten it"
    try:
        json.loads(template.replace(VALUE, "-0.5"))
    except ValueError as error:
        yield f"template is not JSON ({error}); write it like {example}"
