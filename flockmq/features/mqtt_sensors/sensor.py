"""A sensor that turns MQTT messages into readings: from ESP32 boards, Tasmota, zigbee2mqtt, Frigate and others.

The device passes on what its own clients and bridges publish (`client_messages.py`). Each message that matches an entry
of `readings` produces one reading. The reading's name comes from the topic, and also from the payload if several
devices share a topic; its fields come from the payload (`payloads.py`).

Two topics must not map to one name, since they would overwrite each other's values. The earlier entry of `readings`
wins, then the alphabetically first topic, so the winner is the same after each start. A topic that has fallen silent,
such as that of a replaced board, gives up its name.

The first problem of each topic is logged, and `flockmq status` shows the most recent problem. Other messages are not
affected.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections import Counter, deque
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta

from flockmq.features.mqtt_sensors.payloads import (
    FieldNotations,
    ForeignPayloadError,
    NoValueError,
    parsed,
    values_in,
)
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.limits import REASON_CHARACTERS_MAX
from flockmq_agent.contract.text.names import ID_CHARACTERS_MAX, as_id
from flockmq_agent.core.config.sensor_options import read_options
from flockmq_agent.core.interfaces.sensor import Observation, SensorReport
from flockmq_agent.core.problems.failing_sensors import failure_problems
from flockmq_agent.sensors.client_messages import filter_problem
from flockmq_agent.world.values.paths import fields_in
from flockmq_agent.world.views.failure_log import FailureLog
from flockmq_agent.world.views.fields import value_at
from flockmq_broker.api.runtime import EvictionPolicy, get_logger

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence

    from flockmq_agent.core.interfaces.sensor import Sensor
    from flockmq_agent.core.problems.finding import ProblemFinding

logger = get_logger(__name__)

MAPPINGS_MAX: Final = 100
"""Maximum entries in `readings`. One filter with wildcards covers all devices of a kind. An estimate."""
READINGS_MAX: Final = 256
"""Maximum reading names: as many as other devices keep per device. Beyond this, unused names are evicted."""
REPLACED_NS: Final = 3_600 * 1_000_000_000
"""Silence (one hour) after which a topic yields its reading name to another topic, until it publishes again. An
estimate."""
WAITING_MAX: Final = 1_024
"""Maximum readings queued for publishing: four per name. The oldest are dropped."""
SLICE: Final = 16
"""Readings yielded per turn of the event loop, which take about a millisecond."""
LOGGED_MAX: Final = 256
"""Maximum topics for which a problem is logged, once each; equal to the limit on readings."""

IDS: Final = ("id", "mac", "address", "device_id")
"""Payload fields that identify the sender when several devices share a topic, as with rtl_433."""
IDS_MAX: Final = 16
"""Recent ids remembered per reading. A larger number of thermometers rarely report in strict rotation."""

_PLACEHOLDER: Final = re.compile(r"\{([^{}]*)\}")
_FIELD: Final = re.compile(r"\{\D")
"""Matches the start of a placeholder for a payload field."""


class ReadingMapping(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One entry of `readings` in `[sensor]`: maps the messages on a topic to a reading.

    Text such as `"21,5"` becomes a number, and `"ON"` and `"OFF"` become booleans unless the field has other modes too.
    `null` and NaN are left out. What looks like an id stays text, such as `"00214"` or a field called `serial`.

    A field gets a unit if its name ends in `celsius`, `percent`, `ppm`, `lux`, `hpa`, `watts` or `volts`, or is as
    clear as `temperature_c`, `distance_m` and `speed_mps`.
    """

    topic: Annotated[str, Meta(min_length=1)]
    """A topic, or a filter with `+` and `#`."""
    name: Annotated[str, Meta(min_length=1)]
    """The reading's name; `{1}` is what the first wildcard matches, and `{id}` the value of `id` in the payload."""
    field: str = ""
    """The field name for a payload that is a single value, such as 21.5. For a JSON object, selects only this field."""
    fields: dict[str, str] = {}
    """Selects only these values of a JSON object: maps names in the reading to paths such as `ENERGY.Power`."""
    decimal: Literal["", ".", ",", "none"] = ""
    """The decimal mark of numbers that come as text; `none` if no text is a number. By default, `"1,250"` stays text
    until another value shows what the comma means."""


class Options(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The keys in `[sensor]` of this sensor."""

    readings: Annotated[tuple[ReadingMapping, ...], Meta(min_length=1, max_length=MAPPINGS_MAX)]
    """The mappings from topics to readings."""


def make(device: str, options: Mapping[str, Any]) -> Sensor:
    """Create the sensor. With `scan` or `pose`, it gives positions instead of readings.

    Raises:
        SensorError: An option is invalid.
    """
    del device
    if "scan" in options or "pose" in options:
        from flockmq.features.mqtt_sensors.mappings.sensor import PositionSensor  # noqa: PLC0415 - few sensors need jq

        return PositionSensor(options)
    chosen = read_options(options, Options, "docs/reference/keys.md")
    for number, mapped in enumerate(chosen.readings, 1):
        problem = _problem(mapped)
        if problem:
            raise SensorError(f"[sensor]: entry {number} of readings: {problem}")
    return MqttSensor(chosen.readings)


def _problem(mapped: ReadingMapping) -> str:
    """Return what is wrong with a mapping; empty if nothing is."""
    if problem := filter_problem(mapped.topic):
        return problem
    if mapped.field and mapped.fields:
        return "it has both `field` and `fields`; remove one"
    wildcards = sum(level in {"+", "#"} for level in mapped.topic.split("/"))
    for placeholder in _PLACEHOLDER.findall(mapped.name):
        is_field = placeholder and not placeholder.isdecimal()
        if not is_field and not 1 <= int(placeholder or 0) <= wildcards:
            hint = "write {1} for what the first + matches" if wildcards else "topic has no +"
            return f"name {mapped.name}: unknown placeholder {{{placeholder}}}; {hint}"
    return ""


class MqttSensor:
    """Produces a reading for each message that matches a mapping.

    Args:
        readings: The mappings.
    """

    ttl_ms = 60_000
    """Required by `Sensor`, but this sensor reports no obstacles."""

    def __init__(self, readings: tuple[ReadingMapping, ...]) -> None:
        self._mappings = readings
        self.client_filters: Sequence[str] = [mapped.topic for mapped in readings]
        self._sources: dict[str, tuple[int, str]] = {}
        """By reading: the index of its mapping, and the topic that it comes from."""
        self._eviction: EvictionPolicy = EvictionPolicy(READINGS_MAX)
        self._ids: dict[str, deque[str]] = {}
        """By reading: the most recent ids in its payloads, without consecutive repeats."""
        self._waiting: deque[Observation] = deque(maxlen=WAITING_MAX)
        self._dropped: Counter[str] = Counter()
        """By name: the readings that were dropped since the last one was yielded."""
        self._report_drops: Callable[[str, int], None] = lambda *_: None
        self._arrived = asyncio.Event()
        self._counters: Counter[str] = Counter()
        self._name_characters = ID_CHARACTERS_MAX
        self._logged: set[str] = set()
        """The topics for which a problem has been logged."""
        self._last_problem = ""
        self._notations = FieldNotations()
        self._failures = FailureLog()
        """By mapping and topic: the messages with nothing but NaN. They give no reading, so no world learns of them."""

    def take_name(self, name: str) -> None:
        """Reserve space for the sensor's name, which prefixes the names of its readings; see `KnowsName`."""
        self._name_characters = ID_CHARACTERS_MAX - len(f"{name}-" if name else "")

    async def observations(self) -> AsyncIterator[Observation]:
        """Yield a reading for each message, without end."""
        yielded = 0
        while True:
            await self._arrived.wait()
            self._arrived.clear()
            while self._waiting:
                while self._dropped:
                    self._report_drops(*self._dropped.popitem())
                yielded += 1
                yield self._waiting.popleft()
                if not yielded % SLICE:
                    await asyncio.sleep(0)

    def report_drops_to(self, report: Callable[[str, int], None]) -> None:
        """See `DropsReadings.report_drops_to`."""
        self._report_drops = report

    def on_dated_message(
        self,
        number: int,
        topic: str,
        payload: bytes,
        at_ns: int | None,
        *,
        retained: bool,  # noqa: ARG002 - of the protocol
    ) -> None:
        """Process a message unless its age is unknown; see `DatedSubscriber`."""
        if at_ns is not None:
            self.on_client_message(number, topic, payload, at_ns)

    def on_client_message(self, number: int, topic: str, payload: bytes, at_ns: int = 0) -> None:
        """Process a message that matches a filter. It has arrived at `at_ns`, or else just now."""
        source = str(number), topic
        if not payload:
            self._failures.note_recovery(source)
            return  # a retained value was deleted
        self._counters["messages"] += 1
        mapped = self._mappings[number]
        try:
            content = parsed(payload, has_name=bool(mapped.field))
            read = partial(self._notations.value_of, topic, mapped.decimal)
            values = values_in(content, mapped.fields, mapped.field, read)
            if self._notations.pop_ambiguity():  # a later field may have resolved the ambiguity
                values = values_in(content, mapped.fields, mapped.field, read)
            name = self._name(number, topic, content)
        except ForeignPayloadError as error:
            self._refuse(topic, str(error))
            if isinstance(error, NoValueError) and error.failure is not None:
                self._failures.note_failure(
                    source, f"on {topic}", error.failure, time.monotonic_ns()
                )
            return
        self._failures.note_recovery(source)
        if ambiguity := self._notations.pop_ambiguity():
            self._note_problem(topic, f"{ambiguity} in entry {number + 1} of readings")
        if len(self._waiting) == WAITING_MAX:
            self._counters["dropped"] += 1
            self._dropped[self._waiting[0].name] += 1
        self._waiting.append(Observation(at_ns or time.monotonic_ns(), values, name=name))
        self._arrived.set()

    def report(self) -> SensorReport:
        """Return the counters and the last problem."""
        problem = self._last_problem
        if not self._counters:
            filters = " or ".join(self.client_filters[:3])
            problem = f"no client of this device has published on {filters} since the start"
        source = (
            f"{len(self._mappings)} MQTT topics"
            if len(self._mappings) > 1
            else self.client_filters[0]
        )
        counted = {"readings": len(self._sources), **self._counters}
        state = "delivering" if self._sources else "starting"
        return SensorReport(source, state, problem, counted)

    def find_problems(self) -> Iterator[ProblemFinding]:
        """Name the topics that keep sending NaN; see `FindsProblems`."""
        for sensor in self._failures.sensors.values():
            yield from failure_problems("", sensor, time.monotonic_ns())

    def _name(self, number: int, topic: str, content: Any) -> str:
        """Return the reading's name, and record its source topic. Raises ForeignPayloadError."""
        mapped, source = self._mappings[number], (number, topic)
        name = as_id(_text_of_name(mapped, topic, content), self._name_characters)
        if not name:
            raise ForeignPayloadError(
                f"the name {mapped.name} has no letter or digit for this message; choose another name"
            )
        owner = self._sources.get(name, source)
        now_ns = time.monotonic_ns()
        if owner < source and now_ns - self._eviction.last_used(name) < REPLACED_NS:
            raise ForeignPayloadError(_name_clash_text(name, owner, source))
        if owner > source:
            self._note_problem(owner[1], _name_clash_text(name, source, owner))
        self._sources[name] = source
        evicted = self._eviction.use(name, now_ns)
        if evicted is not None:
            del self._sources[evicted]
            self._ids.pop(evicted, None)
        if isinstance(content, dict) and not _FIELD.search(mapped.name):
            self._check_mixed_ids(name, mapped, topic, content)
        return name

    def _check_mixed_ids(
        self, name: str, mapped: ReadingMapping, topic: str, content: dict[str, Any]
    ) -> None:
        """Warn if a reading mixes several devices, which shows as an id that returns after another id.

        An id that is really a message counter only rises, so it causes no warning.
        """
        field = next((key for key in IDS if key in content), None)
        if field is None:
            return
        ids, now = self._ids.setdefault(name, deque(maxlen=IDS_MAX)), str(content[field])
        if ids and ids[-1] == now:
            return
        if now in ids:
            self._note_problem(
                topic,
                f"{field} {ids[-1]:.20} and {now:.20} are mixed in the reading {name}; "
                f'write name = "{mapped.name}-{{{field}}}" to separate them',
            )
        ids.append(now)

    def _refuse(self, topic: str, reason: str) -> None:
        self._counters["refused"] += 1
        self._note_problem(topic, reason)

    def _note_problem(self, topic: str, reason: str) -> None:
        self._last_problem = f"{topic}: {reason}"[:REASON_CHARACTERS_MAX]
        if topic not in self._logged and len(self._logged) < LOGGED_MAX:
            self._logged.add(topic)
            logger.warning("problem with %s", self._last_problem)


def _name_clash_text(name: str, first: tuple[int, str], other: tuple[int, str]) -> str:
    entry = "" if first[0] == other[0] else f", by entry {first[0] + 1} of readings,"
    return f"the reading {name} comes from {first[1]}{entry} already; give one of them another name"


def _text_of_name(mapped: ReadingMapping, topic: str, content: Any) -> str:
    """Fill in the placeholders of a mapping's `name` from a matching topic and its parsed payload.

    Raises:
        ForeignPayloadError: The payload lacks a field that the name needs.
    """
    filter_levels, levels = mapped.topic.split("/"), topic.split("/")
    matched = [levels[at] for at, level in enumerate(filter_levels) if level == "+"]
    if filter_levels[-1] == "#":
        matched.append("-".join(levels[len(filter_levels) - 1 :]))

    def filled(placeholder: re.Match[str]) -> str:
        path = placeholder[1]
        if path.isdecimal():
            return matched[int(path) - 1]
        value = value_at(content, path)
        if value is None or isinstance(value, dict | list):
            raise ForeignPayloadError(
                f"it has no {path} for the name {mapped.name}; correct `name`, since the message has "
                f"{fields_in(content)}"
            )
        return str(value)

    return _PLACEHOLDER.sub(filled, mapped.name)
