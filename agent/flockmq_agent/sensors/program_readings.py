"""Finds the readings of this device that a client or program has published, for Python features.

Features get a sensor's observations first-hand, with their sightings, so a sensor's messages must not reach them again.
Features that were written for a sensor would mix another program's readings into its own, so they get these only if
`program_readings` in `[model]` asks for that.
"""

from __future__ import annotations

import time
from collections import deque
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.messages import SensorReading, decode
from flockmq_agent.contract.typed_names import READING_NAME_KEY, name_behind
from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.core.parts.events import ProgramReadingEvent
from flockmq_agent.world.outcomes import Outcome

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_broker.api.topics import Delivered

UNDELIVERED_MAX: Final = 4_096
"""Sensors' readings that are remembered until their delivery, which comes at the end of their turn. An estimate."""


class ProgramReadings:
    """Emits a `ProgramReadingEvent` for each reading of a device that none of its sensors has published.

    Args:
        local_device: This device.
        emit: Takes the events.
        is_withheld: Returns whether the features must not get such a reading now.
    """

    def __init__(
        self,
        local_device: LocalDevice,
        emit: Callable[[object], None],
        is_withheld: Callable[[], bool],
    ) -> None:
        self._is_withheld = is_withheld
        self._prefix = f"flock/v1/{local_device.site}/sensor/{local_device.device}/"
        self._emit = emit
        self.sensor_clocks: deque[int] = deque(maxlen=UNDELIVERED_MAX)
        """The clocks of the sensors' readings that have not been delivered yet."""

    def hear(self, message: Delivered, outcome: Outcome) -> None:
        """Handle a reading of any device."""
        if message.rebuild or not message.topic.startswith(self._prefix):
            return
        if message.clock in self.sensor_clocks:
            self.sensor_clocks.remove(message.clock)
        elif outcome is Outcome.APPLIED:
            name = message.topic.removeprefix(self._prefix)
            if self._is_withheld():
                return
            decoded = decode("sensor", message.payload)
            reading = dict(decoded.values) if isinstance(decoded, SensorReading) else decoded
            if (
                isinstance(reading, dict)
                and (typed := name_behind(name, reading.get(READING_NAME_KEY))) != name
            ):
                del reading[READING_NAME_KEY]
                name = typed
            captured_ns = message.published_ns or time.monotonic_ns()
            self._emit(ProgramReadingEvent(Observation(captured_ns, reading, name=name)))
