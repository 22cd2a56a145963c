"""`[sensor]` and `[[sensor]]` of device.toml."""

from __future__ import annotations

from typing import Annotated, Any, Final, TypeAlias

import msgspec
from msgspec import Meta

from flockmq_agent.contract.limits import SENSORS_MAX
from flockmq_agent.core.config.tables.types import ConfigTable
from flockmq_agent.core.optional_names import default_application
from flockmq_broker.api.runtime import parse_duration

FACTORY_PATTERN: Final = r"^[A-Za-z_][\w.]*:[A-Za-z_]\w*\Z"
SENSOR_NAME_PATTERN: Final = r"^[a-z0-9-]{0,15}\Z"
SENSOR_NAME_WORDS: Final = "1 to 15 characters of a-z, 0-9 and -"
"""SENSOR_NAME_PATTERN in words, for error messages."""

Factory: TypeAlias = Annotated[str, Meta(pattern=FACTORY_PATTERN)]


class SensorConfig(ConfigTable, frozen=True):
    """`[sensor]`, or one `[[sensor]]`: a source of observations.

    In place of `factory` and `options`, a sensor may have the keys of a camera with its `source`, a list of `readings`,
    or a mapping in `scan` or `pose`.

    A reading that has been arriving at regular intervals is reported as silent after five of them, and no sooner than
    after 60 s. An irregular one needs a rule with `silent_s`.
    """

    factory: Factory = default_application.SENSOR_FACTORY
    """Python code that makes the sensor, as `module:callable`. The default plays a recorded trace of the city demo."""
    options: dict[str, Any] = msgspec.field(default_factory=dict)
    """Your own keys, which the callable in `factory` gets as its second argument."""
    name: Annotated[str, Meta(pattern=SENSOR_NAME_PATTERN)] = ""
    """Prefix of the names of the sensor's readings and obstacles: 1 to 15 of a-z, 0-9 and -. Optional for a single
    `[sensor]`."""
    keep: str | None = None
    """How long readings are stored for bridges, such as "7d". By default, readings that cannot be sent at once are
    dropped."""

    @property
    def keep_s(self) -> float:
        """`keep` in seconds; 0 if it is not set. Raises ValueError."""
        return 0.0 if self.keep is None else parse_duration(self.keep)


SensorsConfig: TypeAlias = (
    SensorConfig | Annotated[tuple[SensorConfig, ...], Meta(max_length=SENSORS_MAX)] | None
)


def sensor_problem(sensors: SensorsConfig) -> str:
    """Check the rules that types cannot express. Return the first error, or an empty string."""
    for sensor in sensors if isinstance(sensors, tuple) else filter(None, [sensors]):
        try:
            _ = sensor.keep_s
        except ValueError as error:
            return f"`keep` of the sensor {sensor.name}".rstrip() + f": {error}"
    if not isinstance(sensors, tuple):
        return ""
    names = [sensor.name for sensor in sensors]
    if "" in names:
        return (
            f'[[sensor]] number {names.index("") + 1} has no name; add one, such as name = "door", since the names of '
            "its readings begin with it"
        )
    twice = [name for name in names if names.count(name) > 1]
    if twice:
        return f"[[sensor]] {twice[0]} is configured twice; rename one"
    return ""
