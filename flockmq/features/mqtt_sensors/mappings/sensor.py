"""The MQTT sensor with `scan` or `pose`: follows a source's availability, and publishes what its mapper makes.

A message that cannot be mapped ends the pose, or leaves the observer's ground unwatched. The status quotes it.
Messages are mapped in a thread, so that the device never waits for jq.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections import Counter, deque
from typing import TYPE_CHECKING, Any, Final

from flockmq.features.mqtt_sensors.mappings.expression import Expression, decoded
from flockmq.features.mqtt_sensors.mappings.held import (
    SILENT,
    VALUES_MAX,
    HeldById,
    HeldByTopic,
    HoldingMapper,
)
from flockmq.features.mqtt_sensors.mappings.mappers import (
    Mapper,
    PoseMapper,
    ScanMapper,
    with_message,
)
from flockmq.features.mqtt_sensors.mappings.options import ScanOptions, read_position_options
from flockmq.features.mqtt_sensors.mappings.results import ResultReader
from flockmq_agent.contract.limits import REASON_CHARACTERS_MAX
from flockmq_agent.contract.position_keys import PlacementError
from flockmq_agent.contract.text.printable import one_line
from flockmq_agent.core.interfaces.sensor import BLIND, SensorReport
from flockmq_broker.api.runtime import (
    get_logger,
    store_newest,
    wait_for_event,
    without_secrets,
    worker_thread,
)

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping, Sequence

    from flockmq.features.mqtt_sensors.mappings.options import PositionOptions
    from flockmq_agent.core.interfaces.sensor import Observation

logger = get_logger(__name__)

GATHER_S: Final = 0.05
"""How long a held scan waits for the rest of a burst, such as the y that follows an x (an estimate)."""
REPEAT_S: Final = 0.2
"""Time between repetitions of a held scan, which is the pace of track reports."""
LOG_NS: Final = 60_000_000_000
"""Minimum time between two warnings, since each message of a stream may fail."""
WAITING_BYTES_MAX: Final = 16 * 1024 * 1024
MESSAGE_OVERHEAD_BYTES: Final = 1_024
"""The limit of messages that wait for jq: eight of the largest, or six seconds of 256 tags at 10 Hz. A held scan must
miss no message, so at the limit the device maps them before it reads more."""
_THREAD: Final = "mappings"
"""One thread is enough for jq's one process, and leaves the default pool to disk writes."""
_RETURNED: Final = "the source is online again, and has sent nothing yet"


class PositionSensor:
    """The scans or the poses of one foreign source. Raises SensorError if an option is invalid."""

    ttl_ms = 10_000

    def __init__(self, options: Mapping[str, Any]) -> None:
        chosen = read_position_options(options)
        self._topics = chosen.topics
        self._availability = {
            availability.topic: Expression(availability.jq, "jq of available")
            for availability in chosen.availabilities
        }
        self.client_filters: Sequence[str] = (*chosen.topics, *self._availability)
        self._reader = ResultReader(chosen)
        self._mapper = _mapper_of(chosen, self._reader)
        self._offline: dict[str, str] = {}
        """By topic of `available` that says so: the problem."""
        self._retained_ns: dict[tuple[int, str], int] = {}
        """By filter and topic: when its last retained message came, the oldest first."""
        self._last: Observation | None = None
        self._arrived = asyncio.Event()
        self._counters: Counter[str] = Counter({"messages": 0, "of unknown age": 0})
        self._waiting: deque[tuple[int, str, bytes, int | None]] = deque()
        self._waiting_bytes = 0
        """The size of the messages that have not been handed to the thread."""
        self._mapping = threading.Lock()
        """Held while the mapper is used."""
        self._logged = "", -LOG_NS
        """The last warning, and its time."""

    @property
    def problem(self) -> str:
        """Why the newest observation is incomplete; empty if nothing has failed."""
        return without_secrets(one_line(self._mapper.problem))

    def take_frame(self, frame: str) -> None:
        """See `KnowsFrame`."""
        self._reader.frame = frame

    def on_dated_message(
        self, number: int, topic: str, payload: bytes, at_ns: int | None, *, retained: bool
    ) -> None:
        """See `DatedSubscriber`."""
        if retained and at_ns is not None and not self._continues_stream((number, topic), at_ns):
            at_ns = None
        self._waiting.append((number, topic, payload, at_ns))
        self._waiting_bytes += len(payload) + MESSAGE_OVERHEAD_BYTES
        if self._waiting_bytes > WAITING_BYTES_MAX:
            self._waiting_bytes = 0
            self.map_waiting()
        self._arrived.set()

    def map_waiting(self) -> None:
        """Map the messages that have arrived so far. This waits for jq."""
        with self._mapping:
            for _ in range(len(self._waiting)):
                self._map(*self._waiting.popleft())

    def _map(self, number: int, topic: str, payload: bytes, at_ns: int | None) -> None:
        if number >= len(self._topics):
            self._follow_availability(topic, payload)
        elif at_ns is None or not payload or self._offline:
            self._counters["of unknown age"] += 1
            self._mapper.take_old(topic, payload, time.monotonic_ns())
        else:
            self._counters["messages"] += 1
            self._mapper.take(topic, payload, at_ns)

    def observation(self) -> Observation | None:
        """Return what is to be published now, if anything. This waits for jq if messages have arrived."""
        self.map_waiting()
        with self._mapping:
            observation = self._mapper.observation(time.monotonic_ns())
        self._last = observation or self._last
        return observation

    async def observations(self) -> AsyncIterator[Observation]:
        """Yield each scan or pose, without end."""
        holds = isinstance(self._mapper, HoldingMapper)
        while True:
            await wait_for_event(self._arrived, REPEAT_S if holds else None)
            if holds and self._arrived.is_set():
                await asyncio.sleep(GATHER_S)
            if self._arrived.is_set():
                self._arrived.clear()
                self._waiting_bytes = 0
                loop = asyncio.get_running_loop()
                observation = await loop.run_in_executor(worker_thread(_THREAD), self.observation)
            else:
                observation = self.observation()
            if observation:
                self._log_problem()
                yield observation

    def report(self) -> SensorReport:
        """Return the state and the present problem."""
        state, problem = "delivering", self.problem
        if problem:
            state = "away" if self._offline or problem in {SILENT, _RETURNED} else BLIND
        elif self._last is None:
            state, problem = "starting", "jq has skipped every message; try `flockmq messages map`"
            if not self._counters["messages"]:
                problem = "no client or bridge of this device has published anything new on the sensor's topics"
        elif self._last.floor and not self._last.floor.is_whole:
            problem = "its area counts as unwatched until its source has worked for hold_s seconds"
        counters = dict(
            self._counters + Counter({"boxes beyond the floor": self._reader.boxes_beyond})
        )
        return SensorReport(self._topics[0], state, problem[:REASON_CHARACTERS_MAX], counters)

    def _continues_stream(self, stream: tuple[int, str], at_ns: int) -> bool:
        """Note a retained message, and return whether it closely follows another on its topic.

        A single one may have any age: Mosquitto's bridge and many boards send their stored values when they connect.
        """
        before_ns = self._retained_ns.pop(stream, None)
        store_newest(self._retained_ns, stream, at_ns, VALUES_MAX)
        return before_ns is not None and at_ns - before_ns <= self._mapper.period_ns

    def _follow_availability(self, topic: str, payload: bytes) -> None:
        """Note whether the source is offline. That it is online is no evidence, so its age does not matter."""
        problem = ""
        try:
            if payload and self._availability[topic].one(topic, decoded(payload)) is not True:
                problem = "the source is offline"
        except PlacementError as error:
            problem = f"available: {error}"
        if problem:
            self._offline[topic] = with_message(problem, topic, payload)
            self._mapper.end(self._offline[topic], time.monotonic_ns())
        elif self._offline.pop(topic, None):
            self._mapper.problem = next(iter(self._offline.values()), _RETURNED)

    def _log_problem(self) -> None:
        problem, now_ns = self._mapper.problem, time.monotonic_ns()
        if problem not in {"", self._logged[0]} and now_ns - self._logged[1] >= LOG_NS:
            self._logged = problem, now_ns
            logger.warning("problem with the mapping of %s: %s", self._topics[0], self.problem)


def _mapper_of(options: PositionOptions, reader: ResultReader) -> Mapper:
    if not isinstance(options, ScanOptions):
        return PoseMapper(Expression(options.jq, "jq in [sensor.pose]"), reader)
    expression = Expression(options.jq, "jq in [sensor.scan]")
    if options.hold_s is None:
        return ScanMapper(expression, reader)
    return (HeldById if options.hold == "id" else HeldByTopic)(expression, reader, options.hold_s)
