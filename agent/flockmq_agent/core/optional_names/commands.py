"""`[[command]]` of device.toml: the result of a curve or of the device's model as a message for an actuator."""

from __future__ import annotations

import json
import math
import re
from itertools import chain, pairwise
from typing import TYPE_CHECKING, Annotated, Final, Literal, TypeAlias

from msgspec import Meta
from msgspec.structs import force_setattr, replace

from flockmq_agent.contract.payloads.command import TOPIC_CHARACTERS_MAX
from flockmq_agent.contract.payloads.floor import KINDS_MAX, Kind
from flockmq_agent.contract.text.names import as_id
from flockmq_agent.core.config.tables.requires import (
    RequiredNames,
    required_names,
    requires_problem,
)
from flockmq_agent.core.config.tables.types import ConfigTable
from flockmq_agent.world.values.floor_values import FAR_M
from flockmq_agent.world.values.paths import ValuePathError, parse_path
from flockmq_broker.api.topics import TopicError, check_topic_name

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq_agent.core.config.tables.floor import FloorConfig

VALUE: Final = "{value}"
"""The placeholder for the number in a template."""
DEVICE: Final = "{device}"
"""The placeholder for the device's id in topics, `requires`, and the payloads of a pause."""
TEMPLATE_BYTES_MAX: Final = 900
"""With its number, a template fits into the fallback of a lease (flockmq_broker/mesh/wire/expiry.py)."""
WATCHED_M_MAX: Final = 25
"""Maximum range of `watched`. Up to this range, the ground is checked in cells of 0.1 m."""
POINTS_MAX: Final = 64
"""Maximum points of a curve. An estimate."""
ORDER_CHARACTERS_MAX: Final = 4_096
"""Maximum length of a payload in `[command.pause]`: ten times an instant action of VDA 5050."""
CURVE_EXAMPLE: Final = 'input = { nearest = ["person"] } and curve = [[1, 0], [4, 1.5]]'
_RESERVED: Final = ("flock/", "mesh/", "local/flockmq/", "$")
_Curve: TypeAlias = Annotated[tuple[tuple[float, float], ...], Meta(max_length=POINTS_MAX)]


class WatchedConfig(ConfigTable, frozen=True):
    """`watched` in `[[command]]`: a sector that moves with the device."""

    range_m: Annotated[float, Meta(ge=0.5, le=WATCHED_M_MAX)]
    """The walking distance up to which the ground must be watched. Allow for the braking distance, and for how far
    the robot and a person move within `age_max_ms`."""
    view_deg: Annotated[float, Meta(ge=10, le=360)] = 360.0
    """The sector's angle, centred on the device's heading. A robot that reverses needs 360."""
    kinds: Annotated[tuple[Kind, ...], Meta(max_length=KINDS_MAX)] = ()
    """The classes that observers must detect there; default: those of the inputs. Leave out robots if their poses make
    them known."""
    reach: bool | _Curve = False
    """With true, unwatched ground slows the robot down like an object at its nearest point, but not below `fallback`.
    So does a place at which somebody has just vanished. All ground up to the curve's first point must still be watched.
    A command with a model gives a curve of its own here, such as `[[1, 0], [4, 1.5]]`."""


class NearestConfig(ConfigTable, frozen=True):
    """`input` in `[[command]]` as a table: the path to the nearest object in metres, up to the curve's last point."""

    nearest: Annotated[tuple[Kind, ...], Meta(max_length=KINDS_MAX)]
    """The classes that count; empty for all."""
    view_deg: Annotated[float, Meta(ge=10, le=360)] = 360.0
    """The sector's angle, centred on the device's heading."""


class PauseStateConfig(ConfigTable, frozen=True):
    """`state` in `[command.pause]`: where the machine says whether it is paused."""

    topic: Annotated[str, Meta(max_length=TOPIC_CHARACTERS_MAX)]
    """The topic on which the machine publishes its state."""
    field: str = ""
    """The JSON field that is true during a pause, with dots for nested fields; default: the whole payload."""
    request: Annotated[str, Meta(max_length=ORDER_CHARACTERS_MAX)] = ""
    """A payload for the pause's topic that makes the machine publish its state."""
    optional: bool = False
    """Whether the machine leaves `field` out while it runs."""
    wait_ms: Annotated[int, Meta(ge=100, le=10_000)] = 500
    """How long a device that starts waits for the state before its first pause. If none has come by then, somebody
    must resume that pause by hand."""


class PauseConfig(ConfigTable, frozen=True):
    """`[command.pause]`: commands for a machine that does not accept a numeric value, but can pause and resume.

    The command needs `safe`. The pause follows the fallback, so set `fallback` to `at` if the machine must not run
    without evidence. The device also pauses the machine when it starts and stops. If the device dies, a neighbour
    publishes `on` once as a last will, seconds later. That reaches only a machine behind another device.
    """

    topic: Annotated[str, Meta(max_length=TOPIC_CHARACTERS_MAX)]
    """The topic on which the machine accepts commands."""
    at: float
    """The pause begins at this value of the command, or at a safer one."""
    until: float
    """The pause ends at this value, or at a less safe one."""
    on: Annotated[str, Meta(min_length=1, max_length=ORDER_CHARACTERS_MAX)]
    """The payload that pauses. Every payload may have `{counter}`, `{timestamp}` and `{device}`. The counter rises
    with each message, and leaps ahead at a restart. The time is in UTC, as in `2026-03-01T14:02:07.250Z`."""
    off: Annotated[str, Meta(min_length=1, max_length=ORDER_CHARACTERS_MAX)]
    """The payload that resumes."""
    state: PauseStateConfig | None = None
    """Where the machine confirms the commands. Without it, `off` is sent once, and ends the pause no matter who started
    it."""

    def for_device(self, device: str) -> PauseConfig:
        """Return a copy with a device's id in place of `{device}`."""

        def named(table: ConfigTable, *keys: str) -> dict[str, str]:
            return {key: getattr(table, key).replace(DEVICE, device) for key in keys}

        state = self.state and replace(self.state, **named(self.state, "topic", "request"))
        return replace(self, state=state, **named(self, "topic", "on", "off"))


class ModelCommandConfig(ConfigTable, frozen=True):
    """`[[command]]`: publishes one number of each result, or a fallback while there is no result to rely on."""

    topic: Annotated[str, Meta(max_length=TOPIC_CHARACTERS_MAX)]
    """Where the command is published. Give each command its own topic; `{device}` stands for the device's id. A topic
    below `local/` stays on this device."""
    fallback: float
    """The value that is safe without a result. `min` and `max` do not apply to it. After three fallbacks within
    five seconds, a command with `safe` or with inputs from the map waits for 1.5 s of unbroken evidence, so that
    the drive does not jerk."""
    output: Annotated[str, Meta(max_length=160)] = ""
    """Which number of the model's result to publish: `speed` is an output with one number, `wheels.1` the second number
    of an output, and `probabilities.blocked` that of a class. The name may be left out if the model has one output."""
    template: str = VALUE
    """The payload: JSON with `{value}` for the number, such as `'{"linear": {"x": {value}}}'`."""
    min: float | None = None
    """A lower result is raised to this value. Default: a curve's lowest result."""
    max: float | None = None
    """A higher result is lowered to this value. Default: a curve's highest result."""
    age_max_ms: Annotated[int, Meta(ge=10, le=3_600_000)] = 1_000
    """How long a result stays valid after the oldest scan, pose or triggering reading behind it was made. It must
    exceed the time between two poses."""
    requires: RequiredNames = ()
    """Observers without which no result is used, wherever the robot is. `"camera-1"` needs scans of any observer of
    that device, in this frame. `"{device}/lidar"` needs that observer, or else a reading of that name. Heartbeats do
    not count, nor does a reading with a failed measurement, such as NaN, in any field. For fixed cameras in a
    warehouse, use `watched`."""
    watched: WatchedConfig | Literal[False] | None = None
    """The ground that recent scans must cover, by whichever observers, for a result to be used. A robot whose curve
    or model reads the objects around it, or has features in Python, must have this key. With false, a result is as
    old as the covered ground within the range of its inputs, and ground that nobody has ever covered does not count."""
    safe: Literal["low", "high", "zero", False] | None = None
    """The direction in which values are safer. With it, losing knowledge never moves the value the other way. The
    safest value is `min` for `low` (a speed limit), `max` for `high` (a brake), and 0 for `zero` (a velocity with a
    sign). A model with features in Python, or without inputs from the map, may have forgotten why it stopped. So
    its command only gets safer while evidence is missing. A curve over a distance implies the direction of its first
    point. Any other command must have this key, unless its fallback is 0. With false, a failure always sets the
    fallback, which suits a fan or a steering angle."""
    input: str | NearestConfig | None = None
    """What `curve` takes: the distance to the nearest object, or a path such as `floor/hall/zones.press.person`. True
    is 1, and false is 0."""
    curve: _Curve = ()
    """Pairs of an input and its result, joined by straight lines. A command with a curve uses no model."""
    pause: PauseConfig | None = None
    """Commands for a machine that does not accept a numeric value."""
    rise_per_s: Annotated[float, Meta(gt=0)] | None = None
    """By how much the value may become less safe in a second. It always becomes safer at once. It needs `safe`."""

    def __post_init__(self) -> None:
        """Take the safe direction from a curve over a distance, whose first result is for the nearest object."""
        results = [result for _, result in self.curve]
        if self.safe is not None or not self.takes_distance or len(set(results)) < 2:
            return
        if results[0] == min(results) >= 0:
            force_setattr(self, "safe", "low")
        elif abs(results[0]) == min(map(abs, results)):
            force_setattr(self, "safe", "zero")
        elif results[0] == max(results):
            force_setattr(self, "safe", "high")

    @property
    def takes_distance(self) -> bool:
        """Whether the command has a curve over the distance to the nearest object."""
        return isinstance(self.input, NearestConfig) or str(self.input).strip().endswith(
            ".distance_m"
        )

    def for_device(self, device: str) -> ModelCommandConfig:
        """Return a copy with a device's id in place of `{device}`, and a curve's extremes as its default limits."""
        results = [result for _, result in self.curve]
        return replace(
            self,
            topic=self.topic.replace(DEVICE, device),
            input=self.input.replace(DEVICE, device) if isinstance(self.input, str) else self.input,
            requires=required_names(self.requires, device),
            min=min(results, default=None) if self.min is None else self.min,
            max=max(results, default=None) if self.max is None else self.max,
            pause=self.pause and self.pause.for_device(device),
        )

    def risk(self, value: float) -> float:
        """Return a number that is lower for a safer value. The command must have `safe`."""
        return {"high": -value, "zero": abs(value)}.get(self.safe or "", value)


def fill_payload(template: str, counter: int, timestamp: str) -> str:
    """Return a payload of `[command.pause]` with its placeholders filled."""
    return template.replace("{counter}", str(counter)).replace("{timestamp}", timestamp)


def curve_warning(command: ModelCommandConfig) -> str:
    """Return why a curve over a distance does not begin with its safest value, and the remedy; empty if it does."""
    curves = {
        "the curve": command.takes_distance and command.curve,
        "reach in watched": command.watched and command.watched.reach,
    }
    for name, points in curves.items():
        if not (points and isinstance(points, tuple)):
            continue
        (distance_m, first), values = points[0], [command.fallback, *(value for _, value in points)]
        safest = [min(values, key=command.risk)] if command.safe else [min(values), max(values)]
        if command.risk(first) not in map(command.risk, safest):
            return (
                f"{name} gives {first:g} for an object at {distance_m:g} m or nearer, although {safest[0]:g} is "
                "safer; write each point as [distance, result], and begin with the safest result"
            )
    return ""


def commands_problem(
    commands: Sequence[ModelCommandConfig],
    device: str,
    floor: FloorConfig | None,
    *,
    has_model: bool,
) -> str:
    """Check the rules that types cannot express. Return the first error, or an empty string."""
    commands = [command.for_device(device) for command in commands]
    topics = [output.topic for command in commands for output in (command, command.pause) if output]
    for topic in topics:
        if topics.count(topic) > 1:
            return f"[[command]] {topic!r} is configured twice; give each command and pause its own topic"
    for command in commands:
        for problem in chain(
            _source_problems(command, floor, has_model=has_model),
            _problems(command),
            _safety_problems(command, floor),
            _reach_problems(command),
            _pause_problems(command),
        ):
            return f"[[command]] {command.topic!r}: {problem}"
    return ""


def _source_problems(
    command: ModelCommandConfig, floor: FloorConfig | None, *, has_model: bool
) -> Iterator[str]:
    if command.input is None and not command.curve:
        if not has_model:
            yield f"it has no curve, and there is no [model]; add one, or write {CURVE_EXAMPLE}"
    elif command.input is None or len(command.curve) < 2:
        yield f"a curve needs an input and at least two points, as in {CURVE_EXAMPLE}"
    elif command.output:
        yield "`output` selects a model's result, which a command with a curve does not use; remove one of them"
    elif not all(map(math.isfinite, chain(*command.curve))):
        yield "curve has nan or inf; write finite numbers"
    elif any(left[0] >= right[0] for left, right in pairwise(command.curve)):
        yield "the inputs in curve do not rise; write each point as [input, result], the lowest input first"
    else:
        yield from _input_problems(command, floor)


def _input_problems(command: ModelCommandConfig, floor: FloorConfig | None) -> Iterator[str]:
    zone, measure, frame = "", "distance_m", ""
    if isinstance(command.input, str):
        try:
            path = parse_path(command.input)
        except ValuePathError as error:
            yield f"input: {error}"
            return
        if path.floor_field is None:
            yield f"input is not a value of the floor; write a floor/ path, or {CURVE_EXAMPLE}"
            return
        (zone, _, measure), frame = path.floor_field, path.name
    if zone:
        return
    if floor is None or floor.pose is None:
        yield "input is measured from the device, which has no pose; set pose in [floor]"
    elif frame not in {"", as_id(floor.frame)}:
        yield f"input uses the frame {frame}, but the pose is in {as_id(floor.frame)}; use the frame of the pose"
    if measure == "distance_m" and not 0.5 <= command.curve[-1][0] <= FAR_M:
        yield f"curve ends at {command.curve[-1][0]:g}; end it at a distance from 0.5 to {FAR_M:g} metres"


def _reach_problems(command: ModelCommandConfig) -> Iterator[str]:
    reach = command.watched.reach if command.watched else False
    for key, value in (("reach in watched", reach), ("rise_per_s", command.rise_per_s)):
        if value and not command.safe:
            yield f'{key} needs to know which values are safer; add safe = "low" for a speed'
    if reach is True and not command.takes_distance:
        yield (
            "reach = true needs a curve whose input is a distance, and the command has none; write reach = [[1, 0], "
            "[4, 1.5]]"
        )
    if not isinstance(reach, bool) and not (
        len(reach) >= 2
        and all(map(math.isfinite, chain(*reach)))
        and all(
            a[0] < b[0] and command.risk(a[1]) <= command.risk(b[1]) for a, b in pairwise(reach)
        )
    ):
        yield "reach in watched is not a valid curve; write points as [distance, result], the nearest and safest first"


def _pause_problems(command: ModelCommandConfig) -> Iterator[str]:
    if (pause := command.pause) is None:
        return
    if not command.safe:
        yield '`pause` needs `safe`, so that a failure never resumes the machine; add safe = "low" for a speed'
    yield from (f"pause: {problem}" for problem in _topic_problems(pause.topic))
    risk = command.risk
    ends = (
        risk(-math.inf if command.min is None else command.min),
        risk(math.inf if command.max is None else command.max),
    )
    least = 0 if command.safe == "zero" else min(ends)
    if not least <= risk(pause.at) < risk(pause.until) <= max(ends):
        yield "`at` and `until` in `pause` must be between the command's min and max, and `at` must be the safer one"
    if pause.state is not None:
        try:
            check_topic_name(pause.state.topic)
        except TopicError as error:
            yield f"state in pause: {error}"
        if pause.state.topic in {pause.topic, command.topic}:
            yield "state in pause has a topic that this command writes; specify the one that the machine writes"
    request = pause.state.request if pause.state else ""
    for key, payload in (("on", pause.on), ("off", pause.off), ("state.request", request)):
        yield from _payload_problems(key, fill_payload(payload, 1, "1970-01-01T00:00:00.000Z"))


def _payload_problems(key: str, filled: str) -> Iterator[str]:
    if unknown := re.search(r"\{\w+\}", filled):
        yield f"{key} in pause has {unknown[0]:.40}; choose from {{counter}}, {{timestamp}} and {DEVICE}"
    elif filled.lstrip().startswith("{"):
        try:
            json.loads(filled)
        except (ValueError, RecursionError) as error:
            yield f"{key} in pause is not JSON ({error}); correct it, and put {{timestamp}} in quotes"


def _topic_problems(topic: str) -> Iterator[str]:
    try:
        check_topic_name(topic)
    except TopicError as error:
        yield str(error)
    if len(topic) > TOPIC_CHARACTERS_MAX:
        yield f"the topic is longer than {TOPIC_CHARACTERS_MAX} characters; shorten it"
    for prefix in _RESERVED:
        if topic.startswith(prefix):
            yield f"the topic begins with {prefix}, which flockmq uses itself; choose another"


def _problems(command: ModelCommandConfig) -> Iterator[str]:
    yield from _topic_problems(command.topic)
    for key, number in (("fallback", command.fallback), ("min", command.min), ("max", command.max)):
        if number is not None and not math.isfinite(number):
            yield f"{key} is {number}; write a finite number"
    if command.min is not None and command.max is not None and command.min > command.max:
        yield f"min is {command.min:g}, which is above max, {command.max:g}; swap them"
    yield from _template_problems(command.template)
    if problem := requires_problem(command.requires):
        yield problem


def _safety_problems(command: ModelCommandConfig, floor: FloorConfig | None) -> Iterator[str]:
    safe, fallback, low, high = command.safe, command.fallback, command.min, command.max
    if (safe == "low" and low is None) or (safe == "high" and high is None):
        yield f'safe = "{safe}" needs {"min" if safe == "low" else "max"}, which is the safest value; add it'
    if safe == "low" and low is not None and low < 0 <= fallback:
        yield f'safe = "low" makes {low:g} the safest value; for a standstill, write safe = "zero"'
    is_above = high is not None and fallback > (max(high, 0) if safe == "zero" else high)
    is_below = low is not None and fallback < (min(low, 0) if safe == "zero" else low)
    if (is_above and safe in {"low", "zero"}) or (is_below and safe in {"high", "zero"}):
        yield f"fallback is {fallback:g}, which is less safe than any result; choose it between min and max"
    if not command.watched:
        return
    if floor is None or floor.pose is None:
        yield "the area in `watched` moves with the device, which has no pose; set pose in [floor]"
    elif floor.body is not None and command.watched.range_m < floor.body.radius_m + 0.5:
        yield "range_m in `watched` is measured from the pose, and hardly reaches beyond the robot's body; raise it"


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
