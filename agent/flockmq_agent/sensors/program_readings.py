"""Finds the readings of this device that a client or program has published, for Python features.

Features get a sensor's observations first-hand, with their sightings, so a sensor's messages must not reach them again.
"""

from __future__ import annotations

import time
from collections import deque
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.messages import SensorReading, decode
from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.core.parts.events import ProgramReadingEvent
from flockmq_agent.world.outcomes import Outcome

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_broker.api.topics import Delivered

__all__ = ["ProgramReadings"]

UNDELIVERED_MAX: Final = 4_096
"""Sensors' readings that are remembered until their delivery, which comes at the end of their turn. An estimate."""


class ProgramReadings:
    """Emits a `ProgramReadingEvent` for each reading of a device that none of its sensors has published."""

    def __init__(self, here: LocalDevice, emit: Callable[[object], None]) -> None:
        self._prefix, self._emit = f"flock/v1/{here.site}/sensor/{here.device}/", emit
        self.sensor_clocks: deque[int] = deque(maxlen=UNDELIVERED_MAX)
        """The clocks of the sensors' readings that have not been delivered yet."""

    def hear(self, message: Delivered, outcome: Outcome) -> None:
        """Handle a reading of any device."""
        if message.rebuild or not message.topic.startswith(self._prefix):
            return
        if message.clock in self.sensor_clocks:
            self.sensor_clocks.remove(message.clock)
        elif outcome is Outcome.APPLIED:
            decoded = decode("sensor", message.payload)
            reading = dict(decoded.values) if isinstance(decoded, SensorReading) else decoded
            name = message.topic.removeprefix(self._prefix)
            captured_ns = message.made_ns or time.monotonic_ns()
            self._emit(ProgramReadingEvent(Observation(captured_ns, reading, name=name)))
