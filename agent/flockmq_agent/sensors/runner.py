"""Runs and supervises a sensor: detects whether it fails, blocks the event loop, or stops producing a reading.

A sensor that raises an exception is restarted after a back-off, so that it continues when a serial port or a camera is
back. The back-off doubles while the sensor yields no observation. After `SensorError` the sensor stays off. An
observation whose reading is rejected, for example for NaN, does not count as a sign of health.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter, deque
from collections.abc import AsyncGenerator, Mapping
from typing import TYPE_CHECKING, Any, Final

from msgspec import UNSET

from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.limits import READINGS_PER_DEVICE_MAX, REASON_CHARACTERS_MAX
from flockmq_agent.contract.text.printable import printable
from flockmq_agent.core.interfaces.sensor import HUNG, WORKING_STATES, Reporting, SensorReport
from flockmq_agent.core.reports.fields import SensorState, SilentReading
from flockmq_agent.sensors.scan_watchdog import ScanWatchdog
from flockmq_broker.api.runtime import get_logger, reason_of, traceback_of, without_secrets

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from flockmq_agent.core.interfaces.sensor import Observation, Sensor

logger = get_logger(__name__)

PAUSE_S: Final = 1.0
"""Back-off before the first restart; a USB device takes about as long to come back."""
PAUSE_S_MAX: Final = 60.0
"""Maximum back-off, so that hardware that is plugged in again works within a minute."""
QUIET_S: Final = 60.0
"""Time without an observation after which the report mentions it. Many sensors only report changes. An estimate."""
PROBLEMS_REMEMBERED: Final = 32
"""Recent rejection reasons that are not logged again. Several readings may be invalid, each for its own reason."""

# Blocking of the event loop
BLOCKING_S: Final = 0.05
"""How long a sensor may yield observations without releasing the event loop; they may belong to one measurement. An
estimate."""
BLOCKING_PAUSE_S_MAX: Final = 1.0
"""Maximum forced pause of a blocking sensor; long enough to handle everything that was waiting."""

# Detection of silent readings
INTERVALS: Final = 12
"""Consecutive intervals that must be similar for a reading to count as periodic. A motion detector that repeats itself
while somebody walks by sends fewer messages. An estimate."""
INTERVAL_RATIO_MAX: Final = 3.0
"""Maximum ratio of the longest to the shortest interval, as one message may be lost and the next be early."""
BURST_S: Final = 0.5
"""Messages that follow each other faster than this count as one: some boards send each three times."""
SILENCE_FACTOR: Final = 5.0
"""A reading is silent after this multiple of its longest interval. An estimate."""
SILENT_S: Final = 60.0
"""Minimum silence that is reported: a board may restart, or search for its Wi-Fi. An estimate."""
EXPECTED_S: Final = 86_400.0
"""A reading that has been silent for longer is not expected after a restart, as its board was removed. An estimate."""


class SensorRunner:
    """Runs one sensor.

    Args:
        device: The device's id, and the sensor's name if it has one, for the log.
        sensor: The sensor.
        take: Awaited with each observation.
        has_name: Whether the sensor has a name. An unnamed sensor is reported only if there is something to report.
    """

    def __init__(
        self,
        device: str,
        sensor: Sensor,
        take: Callable[[Observation], Awaitable[None]],
        *,
        has_name: bool = False,
    ) -> None:
        self._device = device
        self._sensor = sensor
        self.source = type(sensor).__module__
        """The source that the status shows for a sensor without a report of its own."""
        self._take = take
        self._has_name = has_name
        self._throttle = SensorThrottle(device)
        self.silence = SilenceWatch()
        self._scans = ScanWatchdog(sensor.ttl_ms)
        self._state = ""
        self._has_delivered = False
        """Whether the sensor has yielded an observation."""
        self._received_s = time.monotonic()
        """The time of the last observation, or of this runner's creation."""
        self._rejected_s = self._received_s
        """The time of the last observation whose reading was rejected."""
        self._last_problem = ""
        self._logged: deque[str] = deque(maxlen=PROBLEMS_REMEMBERED)
        """The rejection reasons that have recently been logged."""
        self._counters: Counter[str] = Counter()
        self._may_report = True
        """False once the sensor's `report` has returned something other than a `SensorReport`."""
        self._report_failed = False
        """Whether the sensor's `report` has raised an exception, which is logged only once."""

    async def run(self) -> None:
        """Pass on observations until the sensor ends or raises SensorError."""
        loop = asyncio.get_running_loop()
        pause_s = PAUSE_S
        while True:
            started_s, received_s = loop.time(), self._received_s
            try:
                await self._observe()
            except SensorError as error:
                self._state, self._last_problem = "failed", without_secrets(str(error))
                logger.error("%s: the sensor has failed: %s", self._device, self._last_problem)
                return
            except Exception as error:  # noqa: BLE001 - a user's sensor may raise anything
                if self._received_s != received_s or loop.time() - started_s > PAUSE_S_MAX:
                    pause_s = PAUSE_S
                self._note_failure(error, pause_s)
            else:
                self._state = "ended"
                logger.info("%s: the sensor has stopped", self._device)
                return
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, PAUSE_S_MAX)

    def reject(self, what: str, reason: str) -> None:
        """Count an observed value that could not be published, and log each new reason."""
        self._counters[f"{what}s rejected"] += 1
        problem = printable(without_secrets(f"{what} rejected: {reason}")[:REASON_CHARACTERS_MAX])
        if problem not in self._logged:
            logger.warning("%s: %s", self._device, problem)
            self._logged.append(problem)
        self._last_problem = problem
        if what in {"scan", "sighting", "obstacle"}:
            self._scans.refuse(time.monotonic())

    def note_scan(self, accepted: int) -> None:
        """Note an observation with sightings, and how many of them were accepted."""
        self._scans.note(time.monotonic(), accepted)

    @property
    def sightings_rejected(self) -> int:
        """How many sightings could not be published."""
        return self._counters["sightings rejected"] + self._counters["obstacles rejected"]

    @property
    def state(self) -> str:
        """The sensor's state: `delivering` if all is well, `starting` before its first observation."""
        own = None if self._state else self._own_report()
        return self._state or self._checked_state((own and own.state) or self._default_state)

    def _checked_state(self, state: str) -> str:
        """Return `hung` or `blind` for a sensor that seems to work, but whose sightings do not arrive."""
        return (state in WORKING_STATES and self._scans.state(time.monotonic())) or state

    @property
    def _default_state(self) -> str:
        if self._rejected_s - self._received_s > QUIET_S:
            return "away"
        return "delivering" if self._has_delivered else "starting"

    @property
    def readings_rejected(self) -> int:
        """How many readings could not be published."""
        return self._counters["readings rejected"]

    def report(self) -> SensorState | None:
        """Return the sensor's state for `flockmq status`; None if there is nothing to report."""
        own, quiet_s = self._own_report(), time.monotonic() - self._received_s
        is_quiet = quiet_s >= QUIET_S
        is_hung = self._scans.state(time.monotonic()) == HUNG
        if not (own or self._state or self._counters or self._has_name or is_quiet or is_hung):
            return None
        report_or_default = own or SensorReport(self.source, self._default_state, "", {})
        problem = report_or_default.last_problem
        if self._state or not problem or report_or_default.state == "delivering":
            problem = self._last_problem or problem
        state = self._state or self._checked_state(report_or_default.state)
        if state == HUNG:
            problem = f"it has made no scan for over {self._sensor.ttl_ms / 1000:g} s, so its objects have expired"
        return SensorState(
            report_or_default.source,
            state,
            problem,
            runs_on=own.runs_on if own else UNSET,
            counters={**report_or_default.counters, **self._counters},
            quiet_s=round(quiet_s) if is_quiet else UNSET,
        )

    def _own_report(self) -> SensorReport | None:
        """Return the sensor's own report; None if it has no `report`, or one that serves another purpose."""
        sensor: object = self._sensor
        if not self._may_report or not isinstance(sensor, Reporting):
            return None
        text = "%s: the sensor's report() is not used, because it returns no SensorReport: %s"
        try:
            result: object = sensor.report()
            if isinstance(result, SensorReport):
                return _checked(result)
        except Exception as error:  # noqa: BLE001 - a user's sensor may raise anything
            if not self._report_failed:
                logger.warning(text, self._device, reason_of(error))
            self._report_failed = True
            return None
        self._may_report = False
        logger.warning(text, self._device, without_secrets(repr(result)))
        return None

    async def _observe(self) -> None:
        """Pass on the observations of one run of the sensor."""
        observations = self._sensor.observations()
        try:
            async for observation in observations:
                before, rejected = (self._has_delivered, self._received_s), self.readings_rejected
                self._state, self._has_delivered, self._received_s = "", True, time.monotonic()
                await self._take(observation)
                if self.readings_rejected > rejected:
                    self._rejected_s, (self._has_delivered, self._received_s) = (
                        self._received_s,
                        before,
                    )
                await self._throttle.pause()
        finally:
            if isinstance(observations, AsyncGenerator):
                # Close the sensor's files and ports now, not at garbage collection.
                await observations.aclose()

    def _note_failure(self, error: Exception, pause_s: float) -> None:
        problem = reason_of(error)
        is_new = problem != self._last_problem  # one traceback per problem
        logger.warning(
            "%s: the sensor has failed and restarts in %.0f s: %s",
            self._device,
            pause_s,
            traceback_of(error) if is_new else problem,
        )
        self._state, self._last_problem = "failed", problem
        self._counters["failures"] += 1


def _checked(report: SensorReport) -> SensorReport:
    """Return a sensor's report with its fields coerced to the types that readers of the status expect.

    Raises:
        TypeError, ValueError: The counters are not a mapping of names to numbers.
    """
    texts = {
        name: without_secrets(str(value or ""))
        for name, value in report._asdict().items()
        if name != "counters"
    }
    counters: Mapping[Any, Any] = report.counters or {}
    if not isinstance(counters, Mapping):
        raise TypeError(f"its counters are {counters!r:.80}; give a dict of names and numbers")
    numbers = {str(name): int(number) for name, number in counters.items()}
    return SensorReport(**texts, counters=numbers)


class SensorThrottle:
    """Throttles a sensor that blocks the event loop, so that the rest of the device gets its share.

    Without this, a device whose sensor calls `time.sleep` serves no client, and not even Ctrl-C ends it. The sensor is
    paused for as long as it has blocked everything else.

    Args:
        device: The device's id, for the log.
    """

    def __init__(self, device: str) -> None:
        self._device = device
        self._others_ran = True
        """Whether the event loop had a turn since `_since_s`."""
        self._since_s = 0.0
        """Monotonic time of the first observation after the last turn."""
        self._has_warned = False

    async def pause(self) -> None:
        """Yield to other tasks if the sensor has kept them waiting. Call this after each observation."""
        if not self._others_ran:
            blocked_s = time.monotonic() - self._since_s
            if blocked_s < BLOCKING_S:
                return
            if not self._has_warned:
                self._has_warned = True
                logger.warning(
                    "%s: the sensor blocked the device for %.2f s; wait with `await asyncio.sleep`, not "
                    "`time.sleep`, and run blocking calls with `await asyncio.to_thread`",
                    self._device,
                    blocked_s,
                )
            await asyncio.sleep(min(blocked_s, BLOCKING_PAUSE_S_MAX))
        self._others_ran = False
        asyncio.get_running_loop().call_soon(self._note_turn)
        self._since_s = time.monotonic()

    def _note_turn(self) -> None:
        self._others_ran = True


class _ArrivalHistory:
    __slots__ = ("has_arrived", "intervals", "last_s")

    def __init__(self, now_s: float) -> None:
        self.last_s = now_s
        self.has_arrived = False
        """Whether the reading has arrived since the device started."""
        self.intervals: deque[float] = deque(maxlen=INTERVALS)

    @property
    def is_regular(self) -> bool:
        intervals = self.intervals
        return len(intervals) == INTERVALS and max(intervals) <= INTERVAL_RATIO_MAX * min(intervals)


class SilenceWatch:
    """Detects that a periodic reading has stopped, such as that of one board among several. Times are monotonic."""

    def __init__(self) -> None:
        self._readings: dict[str, _ArrivalHistory] = {}
        """The arrival history of each reading, the longest silent first."""

    def hear(self, reading: str, now_s: float) -> None:
        """Record the arrival of a reading."""
        history = self._readings.pop(reading, None) or _ArrivalHistory(now_s)
        interval_s = now_s - history.last_s
        if interval_s >= BURST_S and history.has_arrived:
            history.intervals.append(interval_s)
        history.last_s, history.has_arrived = now_s, True
        if len(self._readings) >= READINGS_PER_DEVICE_MAX:
            irregular = (
                name for name, arrivals in self._readings.items() if not arrivals.is_regular
            )
            del self._readings[next(irregular, next(iter(self._readings)))]
        self._readings[reading] = history

    def expect(self, reading: str, interval_s: float, now_s: float) -> None:
        """Register a reading that was periodic before the restart. Call this before `hear`."""
        if len(self._readings) < READINGS_PER_DEVICE_MAX:
            history = self._readings[reading] = _ArrivalHistory(now_s)
            history.intervals.extend([interval_s] * INTERVALS)

    def reading_names(self) -> list[str]:
        """Return the names of all readings that have arrived or are expected."""
        return list(self._readings)

    def regular(self, now_s: float) -> dict[str, float]:
        """Return the readings to expect after a restart, with the usual interval of each."""
        return {
            name: sum(history.intervals) / INTERVALS
            for name, history in self._readings.items()
            if history.is_regular and now_s - history.last_s < EXPECTED_S
        }

    def silent(self, now_s: float) -> dict[str, SilentReading]:
        """Return the readings that were periodic and have stopped."""
        result: dict[str, SilentReading] = {}
        for name, history in self._readings.items():
            for_s = now_s - history.last_s
            if for_s < SILENT_S:
                break  # the remaining readings are more recent
            if history.is_regular and for_s > SILENCE_FACTOR * max(history.intervals):
                result[name] = SilentReading(
                    round(for_s), round(sum(history.intervals) / INTERVALS, 1)
                )
        return result
