"""Finds the state that a device had when a recording began.

A subscriber first gets the retained values, which take some milliseconds. A run before the last of them would see empty
counters and sets. Readings, scans and heartbeats are not retained, so the recorder asks for those on NEWEST_TOPIC. They
are placed before the recording's first message, each at its own time.

A recording lacks that list if it has filters, or if its recorder or device was of release 0.13.0 or earlier. Who is
alive is then taken from the device's reports. For the rest, the caller must wait until each source has been heard.
"""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq.cli.output.message_line import MessageLine
from flockmq_agent.contract.errors import RecordingError
from flockmq_agent.contract.local_topics import AGENTS_TOPIC, STATUS_TOPIC
from flockmq_agent.contract.messages import Heartbeat, Resources
from flockmq_agent.contract.recording import NEWEST_TOPIC, EarlierMessage
from flockmq_agent.contract.typed_names import id_for, unless_id
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

PAUSE_MS: Final = 300
"""A pause this long ends the retained values, which a broker sends at once. An estimate for a slow radio."""
START_MS_MAX: Final = 3_000
"""The longest start, for a fleet that keeps retaining values on new topics. It also limits the lines in memory."""
LONG_AGO_MS: Final = 32 * 86_400_000
"""An age beyond any `state_age_max_ms`, and beyond the time-out of heartbeats."""


class _Status(msgspec.Struct):
    site: str
    peers: dict[str, bool] = {}


class RecordingStart:
    """The messages of a recording, preceded by those that its device had heard before. Raises RecordingError."""

    def __init__(self, recording: Iterable[MessageLine]) -> None:
        self._rest = iter(recording)
        self._read: list[MessageLine] = []
        self.values: dict[str, MessageLine] = {}
        """By topic: the retained values with which the recording begins."""
        self.first_ms = self.known_ms = 0
        """The times of the first message, and of the last of those values."""
        self._read_values()
        self.is_whole = NEWEST_TOPIC in self.values or not any(
            topic.startswith("flock/") for topic in self.values
        )
        """Whether no message from before is lacking. A recording without a fleet's retained values has no such past."""
        self.knows_who_lives = self.is_whole or STATUS_TOPIC in self.values

    def is_before_known(self, at_ms: int) -> bool:
        """Return whether the state at the start may still be incomplete at a message of this time."""
        return bool(self.values) and at_ms <= self.known_ms

    def value(self, topic: str, kind: Any) -> Any:
        """Return the JSON value with which a topic begins; None if there is none."""
        try:
            line = self.values.get(topic)
            return line and msgspec.json.decode(line.content(), type=kind)
        except msgspec.DecodeError as error:
            raise RecordingError(f"the recorded message on {topic} is invalid: {error}") from None

    def lines(self) -> Iterator[MessageLine]:
        """Return all messages in their order. Call this once."""
        earlier = self.value(NEWEST_TOPIC, list[EarlierMessage])
        listed, read = self.values.get(NEWEST_TOPIC), self._read
        if listed is None:
            earlier = list(self._who_lives())
        else:
            topics, at = {message.topic for message in earlier}, read.index(listed)
            read = [
                line
                for number, line in enumerate(read)
                if line.topic not in topics or (number > at and not line.retained)
            ]
        listed_ms = self.first_ms if listed is None else listed.at_ms
        placed = [
            MessageLine(
                max(0, listed_ms - each.age_ms), each.topic, each.payload, 0, retained=False
            )
            for each in earlier
        ]
        return chain(sorted([*placed, *read], key=lambda line: line.at_ms), self._rest)

    def _read_values(self) -> None:
        heard: set[str] = set()
        for line in self._rest:
            if not self._read:
                self.first_ms = self.known_ms = line.at_ms
            if line.at_ms > min(self.known_ms + PAUSE_MS, self.first_ms + START_MS_MAX):
                self._rest = chain([line], self._rest)
                return
            self._read.append(line)
            if line.retained and line.topic not in heard:
                self.values[line.topic], self.known_ms = line, max(line.at_ms, self.known_ms)
            heard.add(line.topic)

    def _who_lives(self) -> Iterator[EarlierMessage]:
        """Yield heartbeats and resources that stand for the device's reports. No input can read their other fields."""
        status = self.value(STATUS_TOPIC, _Status)
        if status is None:
            return
        beat = msgspec.json.encode(Heartbeat(0, 0, 0.0, 0, 0)).decode()
        for device, is_alive in status.peers.items():
            topic = topic_names.heartbeat_topic(site=status.site, device=device)
            yield EarlierMessage(topic, beat, 0 if is_alive else LONG_AGO_MS)
        agents: dict[str, dict[str, Any]] = {}
        for key, state in (self.value(AGENTS_TOPIC, dict[str, str]) or {}).items():
            device, _, name = key.partition("/")
            agents.setdefault(device, {})[name] = state
        for device, states in agents.items():
            resources = Resources(
                0.0, 0.0, 0.0, None, 0,
                agents={id_for(name): state for name, state in states.items()},
                agent_names={id_for(name): name for name in states if unless_id(name)},
            )  # fmt: skip
            topic = topic_names.resources_topic(site=status.site, device=device)
            yield EarlierMessage(topic, msgspec.json.encode(resources).decode(), LONG_AGO_MS)
