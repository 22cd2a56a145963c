"""Remembers which sensors send failed measurements, so that the status can name them. This module does no I/O."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from flockmq_broker.api.runtime import store_newest

if TYPE_CHECKING:
    from flockmq_agent.contract.failed_fields import Failure

SENSORS_MAX: Final = 256
"""The sensors that a log remembers, which is more than a status lists. The one that failed longest ago is dropped."""


@dataclass(slots=True)
class FailingSensor:
    """The recent failures of one sensor."""

    name: str
    field: str
    """The first failed field of its newest failure."""
    failed_ns: int
    """When it last failed."""
    since_ns: int | None = None
    """Since when all its readings have had a failure; None if the newest one had none."""
    gave_none_ns: int | None = None
    """When programs last got None in place of one of its numbers."""


class FailureLog:
    """The sensors that have failed, by device and id."""

    def __init__(self) -> None:
        self.sensors: dict[tuple[str, str], FailingSensor] = {}

    def is_failing(self, key: tuple[str, str]) -> bool:
        """Return whether the newest reading of a sensor had a failed measurement."""
        return key in self.sensors and self.sensors[key].since_ns is not None

    def note_failure(self, key: tuple[str, str], name: str, failure: Failure, now_ns: int) -> None:
        """Record a reading with a failed measurement. `name` is what people call the sensor."""
        sensor = self.sensors.pop(key, None) or FailingSensor(name, "", now_ns)
        store_newest(self.sensors, key, sensor, SENSORS_MAX)
        sensor.field, sensor.failed_ns = failure.fields[0], now_ns
        if sensor.since_ns is None:
            sensor.since_ns = now_ns
        if failure.has_numbers and not failure.is_total:
            sensor.gave_none_ns = now_ns

    def note_recovery(self, key: tuple[str, str], at_ns: float = math.inf) -> None:
        """Record a good reading, or the sensor's removal. A repaired reading from before the failure proves nothing."""
        if key in self.sensors and at_ns >= self.sensors[key].failed_ns:
            self.sensors[key].since_ns = None
