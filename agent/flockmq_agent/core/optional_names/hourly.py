"""`[[hourly]]` of device.toml: hourly counts that are published with noise, for differential privacy."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Annotated, Final

from msgspec import Meta

from flockmq_agent.contract.limits import NOISE_MAX
from flockmq_agent.core.config.tables.types import ConfigTable, Id

if TYPE_CHECKING:
    from collections.abc import Sequence

HOURLY_MAX: Final = 100
"""Maximum hourly counts; each costs one message per hour. The value is an estimate, not measured."""


class HourlyConfig(ConfigTable, frozen=True):
    """`[[hourly]]`: a count that is published once an hour, with noise that hides individual people and vehicles.

    An hour has no value if the device was off or its sensor silent throughout. If the device is killed, the last minute
    is lost. Delete `hourly.json` from a state folder that you restore from a backup, or an hour may get a second value.
    """

    name: Id
    """The count's name. It is published on `flock/v1/{site}/hourly/{device}/{name}`."""
    count: Annotated[str, Meta(max_length=256)]
    """The value of this device's sensors to count: a [path](paths.md) such as `sensor/+/door/lines.entry.in`."""
    each: bool = False
    """Whether each reading is an increment. By default readings are running totals, and their increase is counted."""
    epsilon: Annotated[float, Meta(gt=0, le=10)] = 1.0
    """Privacy budget: how much a day's counts may reveal about one person or vehicle. Smaller is safer, and less
    accurate."""
    times: Annotated[int, Meta(ge=1, le=1_000_000)] = 10
    """How often one person or vehicle may be counted in a day."""

    @property
    def scale(self) -> float:
        """The scale parameter of the noise distribution."""
        return self.times / self.epsilon

    @property
    def noise(self) -> float:
        """The mean absolute noise. An integer k is drawn with a probability proportional to e^(-|k| / scale)."""
        return 1 / math.sinh(1 / self.scale)


def hourly_problem(hourly: Sequence[HourlyConfig], device: str) -> str:
    """Check the rules that types cannot express. Return the first error, or an empty string."""
    names = [entry.name for entry in hourly]
    for entry in hourly:
        if names.count(entry.name) > 1:
            return f"[[hourly]] {entry.name} is configured twice; rename one"
        if problem := _problem(entry, device):
            return f"[[hourly]] {entry.name}: {problem}"
    return ""


def _problem(hourly: HourlyConfig, device: str) -> str:
    from flockmq_agent.world.values.paths import ValuePathError, parse_path  # noqa: PLC0415 - few devices need it

    if hourly.scale > NOISE_MAX:
        return (
            f"epsilon is so small for times = {hourly.times} that the noise cannot be drawn exactly, and would hide "
            f"any count; write {hourly.times / NOISE_MAX:g} or more"
        )
    try:
        path = parse_path(hourly.count, device)
    except ValuePathError as error:
        return f"count: {error}"
    if path.kind not in {"sensor", "count"} or path.function:
        return f"count: {path} is neither a reading nor a count; write sensor/+/NAME/FIELD or count/NAME"
    if path.kind == "sensor" and path.device not in {"+", device}:
        return f"count: {path} is a reading of {path.device}; put this table on that device, or write + as the device"
    if path.kind == "count" and (path.name == "+" or hourly.each):
        what = "+" if path.name == "+" else "each"
        return f"count: {path} does not work with {what}; remove that"
    return ""
