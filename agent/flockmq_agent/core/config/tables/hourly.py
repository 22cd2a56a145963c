"""`[[hourly]]` of device.toml: what is counted for each hour and published with noise."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Annotated, Final

from msgspec import Meta

from flockmq_agent.contract.limits import NOISE_MAX
from flockmq_agent.core.config.tables.types import ConfigTable, Id

if TYPE_CHECKING:
    from collections.abc import Sequence

__all__ = ["HOURLY_MAX", "HourlyConfig", "hourly_problem"]

HOURLY_MAX: Final = 100
"""Each of them is a message per hour. Guess."""


class HourlyConfig(ConfigTable, frozen=True):
    """`[[hourly]]`: a number that is published once an hour, with noise that hides single people and vehicles."""

    name: Id
    """It is published on `flock/v1/{site}/hourly/{device}/{name}`."""
    count: Annotated[str, Meta(max_length=256)]
    """What this device's sensors count: a path as in [[rule]], such as `sensor/+/door/lines.entry.in`."""
    each: bool = False
    """Whether each reading says how many are new; default: what counts is by how much the number rises."""
    epsilon: Annotated[float, Meta(gt=0, le=10)] = 1.0
    """How much the counts of a day may tell about one person or vehicle; smaller is safer, and less accurate."""
    times: Annotated[int, Meta(ge=1, le=1_000_000)] = 10
    """How often one person or vehicle may be counted in a day."""

    @property
    def scale(self) -> float:
        """The usual size of the noise, as it is drawn."""
        return self.times / self.epsilon

    @property
    def noise(self) -> float:
        """The mean size of the noise, whose integers have probabilities in proportion to e^(-|integer| / scale)."""
        return 1 / math.sinh(1 / self.scale)


def hourly_problem(hourly: Sequence[HourlyConfig], device: str) -> str:
    """Return what is wrong that types cannot express; empty if nothing is."""
    names = [each.name for each in hourly]
    for each in hourly:
        if names.count(each.name) > 1:
            return f"[[hourly]] {each.name} is configured twice; rename one"
        if problem := _problem(each, device):
            return f"[[hourly]] {each.name}: {problem}"
    return ""


def _problem(hourly: HourlyConfig, device: str) -> str:
    from flockmq_agent.world.values.paths import PathInvalid, parse_path  # noqa: PLC0415 - few devices need it

    if hourly.scale > NOISE_MAX:
        return (
            f"epsilon is so small for {hourly.times} times that the noise cannot be drawn exactly, and would hide any "
            f"count; write {hourly.times / NOISE_MAX:g} or more"
        )
    try:
        path = parse_path(hourly.count)
    except PathInvalid as error:
        return f"count: {error}"
    if path.kind not in {"sensor", "count"}:
        return f"count: {path} is nothing that a sensor counts; write sensor/+/NAME/FIELD or count/NAME"
    if path.kind == "sensor" and path.device not in {"+", device}:
        return (
            f"count: {path} is a reading of {path.device}; write this there, or sensor/+/NAME/FIELD"
        )
    if path.kind == "count" and (path.name == "+" or hourly.each):
        what = "+" if path.name == "+" else "each"
        return f"count: {path} does not go with {what}; remove that"
    return ""
