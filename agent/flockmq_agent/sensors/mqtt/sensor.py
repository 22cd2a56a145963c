"""A sensor that turns what MQTT clients publish into readings: ESP32 boards, Tasmota, zigbee2mqtt, Frigate and others.

The device passes on what its own clients and bridges publish (`client_messages.py`). Each message that matches an entry
of `readings` gives one reading. Its name comes from the topic, and from the payload if several devices share a topic;
its fields from the payload (`payloads.py`).

Two topics may not give one name, since they would replace each other's values. The first entry of `readings` counts,
then the first topic in the alphabet, so it is the same one after each start. A topic that is used no more, as that of a
replaced board, passes its name on. The first problem of each topic is logged, and `flockmq status` shows the last one
of all. Other messages are not affected.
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

from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.limits import REASON_CHARACTERS_MAX
from flockmq_agent.contract.text.names import ID_CHARACTERS_MAX, as_id
from flockmq_agent.core.config.sensor_options import read_options
from flockmq_agent.core.interfaces.sensor import Observation, SensorReport
from flockmq_agent.sensors.mqtt.payloads import (
    FieldNotations,
    PayloadUnclear,
    parsed,
    values_in,
)
from flockmq_agent.world.values.paths import fields_in, value_at
from flockmq_broker.base.eviction import Regulars
from flockmq_broker.base.logs import get_logger
from flockmq_broker.topics.topic_names import TopicError, check_topic_filter

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping, Sequence

__all__ = ["Mapped", "MqttSensor", "Options", "make"]

logger = get_logger(__name__)

MAPPINGS_MAX: Final = 100
"""A filter with wildcards covers all devices of a kind. Guess."""
READINGS_MAX: Final = 256
"""What other devices remember of one device. Beyond it, those that are used no more make room."""
REPLACED_NS: Final = 3_600 * 1_000_000_000
"""A topic that is silent for an hour passes its name on to another one, until it comes again. Guess."""
WAITING_MAX: Final = 1_024
"""Readings that wait to be published: four of each. The oldest go."""
SLICE: Final = 16
"""Readings in one turn of the event loop, about a millisecond."""
LOGGED_MAX: Final = 256
"""Topics of which a problem is logged, once each: as many as give readings."""
OWN_TOPICS: Final = ("flock", "mesh")
"""First levels of flockmq's own topics, whose values are readings already."""

IDS: Final = ("id", "mac", "address", "device_id")
"""Fields by which programs tell devices apart that share a topic, such as rtl_433."""
IDS_MAX: Final = 16
"""Ids of one reading that are remembered. More thermometers rarely report in strict turns."""

_PLACEHOLDER: Final = re.compile(r"\{([^{}]*)\}")
_FIELD: Final = re.compile(r"\{\D")
"""Begins a placeholder for a field of the payload."""


class Mapped(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One entry of `readings`: which messages give which reading."""

    topic: Annotated[str, Meta(min_length=1)]
    """A topic, or a filter with `+` and `#`."""
    name: Annotated[str, Meta(min_length=1)]
    """The reading's name; `{1}` is what the first wildcard matches, and `{id}` the value of `id` in the payload."""
    field: str = ""
    """Names a payload that is one value, such as 21.5; of a JSON object, takes the value with this name only."""
    fields: dict[str, str] = {}
    """Takes these values of a JSON object only: names in the reading, and places such as `ENERGY.Power`."""
    decimal: Literal["", ".", ",", "none"] = ""
    """The decimal mark of numbers that come as text; `none` if no text is a number. Empty: the texts show it."""


class Options(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The keys in `[sensor]` of this sensor."""

    readings: Annotated[tuple[Mapped, ...], Meta(min_length=1, max_length=MAPPINGS_MAX)]
    """What becomes a reading."""


def make(device: str, options: Mapping[str, Any]) -> MqttSensor:
    """Create the sensor.

    Raises:
        SensorError: An option is invalid.
    """
    del device
    chosen = read_options(options, Options, "docs/sensors.md", {"readings": Mapped})
    for number, mapped in enumerate(chosen.readings, 1):
        problem = _problem(mapped)
        if problem:
            raise SensorError(f"[sensor]: entry {number} of readings: {problem}")
    return MqttSensor(chosen.readings)


def _problem(mapped: Mapped) -> str:
    """Return what is wrong with a mapping; empty if nothing is."""
    try:
        check_topic_filter(mapped.topic)
    except TopicError as error:
        return f"topic {mapped.topic}: {error}"
    first, *_ = levels = mapped.topic.split("/")
    if first in OWN_TOPICS or first.startswith("$"):
        return (
            f"topic {mapped.topic} is flockmq's own; name one that a board or program publishes on"
        )
    if mapped.field and mapped.fields:
        return "it has field and fields; remove one"
    wildcards = sum(level in {"+", "#"} for level in levels)
    for placeholder in _PLACEHOLDER.findall(mapped.name):
        is_field = placeholder and not placeholder.isdecimal()
        if not is_field and not 1 <= int(placeholder or 0) <= wildcards:
            known = "write {1} for what the first + matches" if wildcards else "topic has no +"
            return f"name {mapped.name}: nothing is known as {{{placeholder}}}; {known}"
    return ""


class MqttSensor:
    """Gives a reading for each message that matches a mapping.

    Args:
        readings: The mappings.
    """

    ttl_ms = 60_000
    """It sees no obstacles."""

    def __init__(self, readings: tuple[Mapped, ...]) -> None:
        self._mappings = readings
        self.client_filters: Sequence[str] = [mapped.topic for mapped in readings]
        self._sources: dict[str, tuple[int, str]] = {}
        """By reading: the index of its mapping, and the topic that it comes from."""
        self._places: Regulars = Regulars(READINGS_MAX)
        self._ids: dict[str, deque[str]] = {}
        """By reading: the last ids in its payloads, if they differ."""
        self._waiting: deque[Observation] = deque(maxlen=WAITING_MAX)
        self._arrived = asyncio.Event()
        self._counted: Counter[str] = Counter()
        self._name_characters = ID_CHARACTERS_MAX
        self._logged: set[str] = set()
        """Topics of which a problem was logged."""
        self._last_problem = ""
        self._notations = FieldNotations()

    def take_name(self, name: str) -> None:
        """Leave room for the sensor's name, with which the names of its readings begin; see `KnowsName`."""
        self._name_characters = ID_CHARACTERS_MAX - len(f"{name}-" if name else "")

    async def observations(self) -> AsyncIterator[Observation]:
        """Yield a reading for each message, without end."""
        given = 0
        while True:
            await self._arrived.wait()
            self._arrived.clear()
            while self._waiting:
                given += 1
                yield self._waiting.popleft()
                if not given % SLICE:
                    await asyncio.sleep(0)

    def hear_client(self, number: int, topic: str, payload: bytes) -> None:
        """Take in a message that matches a filter; see `HearsClients.hear_client`."""
        if not payload:
            return  # a retained value was deleted
        self._counted["messages"] += 1
        mapped = self._mappings[number]
        try:
            found = parsed(payload, has_name=bool(mapped.field))
            read = partial(self._notations.value_of, topic, mapped.decimal)
            values = values_in(found, mapped.fields, mapped.field, read)
            if self._notations.take_doubt():  # a later field may have shown it
                values = values_in(found, mapped.fields, mapped.field, read)
            name = self._name(number, topic, found)
        except PayloadUnclear as error:
            self._refuse(topic, str(error))
            return
        if doubt := self._notations.take_doubt():
            self._note_problem(topic, f"{doubt} in entry {number + 1} of readings")
        if len(self._waiting) == WAITING_MAX:
            self._counted["dropped"] += 1
        self._waiting.append(Observation(time.monotonic_ns(), values, name=name))
        self._arrived.set()

    def report(self) -> SensorReport:
        """Return what was counted, and the last problem."""
        problem = self._last_problem
        if not self._counted:
            filters = " or ".join(self.client_filters[:3])
            problem = f"no client of this device has published on {filters} since the start"
        source = (
            f"{len(self._mappings)} MQTT topics"
            if len(self._mappings) > 1
            else self.client_filters[0]
        )
        counted = {"readings": len(self._sources), **self._counted}
        state = "delivering" if self._sources else "starting"
        return SensorReport(source, state, problem, counted)

    def _name(self, number: int, topic: str, found: Any) -> str:
        """Return the reading's name, and remember where it comes from. Raises PayloadUnclear."""
        mapped, source = self._mappings[number], (number, topic)
        name = as_id(_text_of_name(mapped, topic, found), self._name_characters)
        if not name:
            raise PayloadUnclear(f"name {mapped.name} has no letter or digit here; write another")
        known = self._sources.get(name, source)
        now_ns = time.monotonic_ns()
        if known < source and now_ns - self._places.last_used(name) < REPLACED_NS:
            raise PayloadUnclear(_taken(name, known, source))
        if known > source:
            self._note_problem(known[1], _taken(name, source, known))
        self._sources[name] = source
        gone = self._places.use(name, now_ns)
        if gone is not None:
            del self._sources[gone]
            self._ids.pop(gone, None)
        if isinstance(found, dict) and not _FIELD.search(mapped.name):
            self._look_for_several(name, mapped, topic, found)
        return name

    def _look_for_several(
        self, name: str, mapped: Mapped, topic: str, found: dict[str, Any]
    ) -> None:
        """Warn if a reading jumps between devices: an id returns after another one. Numbers of messages only rise."""
        field = next((each for each in IDS if each in found), None)
        if field is None:
            return
        ids, now = self._ids.setdefault(name, deque(maxlen=IDS_MAX)), str(found[field])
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
        self._counted["refused"] += 1
        self._note_problem(topic, reason)

    def _note_problem(self, topic: str, reason: str) -> None:
        self._last_problem = f"{topic}: {reason}"[:REASON_CHARACTERS_MAX]
        if topic not in self._logged and len(self._logged) < LOGGED_MAX:
            self._logged.add(topic)
            logger.warning("problem with %s", self._last_problem)


def _taken(name: str, first: tuple[int, str], other: tuple[int, str]) -> str:
    entry = "" if first[0] == other[0] else f", by entry {first[0] + 1} of readings,"
    return f"the reading {name} comes from {first[1]}{entry} already; give one of them another name"


def _text_of_name(mapped: Mapped, topic: str, found: Any) -> str:
    """Return what `name` says about a topic that matches, and its parsed payload.

    Raises:
        PayloadUnclear: The payload lacks a field that the name needs.
    """
    wanted, levels = mapped.topic.split("/"), topic.split("/")
    matched = [levels[at] for at, level in enumerate(wanted) if level == "+"]
    if wanted[-1] == "#":
        matched.append("-".join(levels[len(wanted) - 1 :]))

    def filled(placeholder: re.Match[str]) -> str:
        place = placeholder[1]
        if place.isdecimal():
            return matched[int(place) - 1]
        value = value_at(found, place)
        if value is None or isinstance(value, dict | list):
            raise PayloadUnclear(
                f"it has no {place} for name {mapped.name}; correct name, since it has {fields_in(found)}"
            )
        return str(value)

    return _PLACEHOLDER.sub(filled, mapped.name)
