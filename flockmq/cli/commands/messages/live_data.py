"""Recognises the messages of a recording that would move live robots, or mislead them, if they were published again."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_broker.api.topics import classify

if TYPE_CHECKING:
    from flockmq.cli.output.message_line import MessageLine

_LEASE: Final = re.compile(r"[0-9]{7} [0-9]{15} ")
_FLOOR_CLASSES: Final = frozenset({"tracks", "landmark", "floor", "obstacle"})


class _Command(msgspec.Struct):
    topic: str


class _CommandList(msgspec.Struct):
    """The fields with which `resources/` and `commands/` name the topics of commands."""

    commands: list[_Command] = []
    exclusive: dict[str, str] = {}


def _command_topics(payload: bytes | str) -> set[str]:
    """Return the topics of the commands that a message on `resources/` or `commands/` names."""
    try:
        named = msgspec.json.decode(payload, type=_CommandList)
    except (ValueError, RecursionError):
        return set()
    return {*named.exclusive, *(command.topic for command in named.commands)}


class LiveData:
    """Finds the results, commands, poses and floor reports of one recording."""

    def __init__(self) -> None:
        self._command_topics: set[str] = set()

    def learn(self, message: MessageLine) -> None:
        """Note the topics of commands that a message reveals. A fallback or a will can be told only by its topic."""
        user = message.properties.user if message.properties else ()
        if any(name == "lease" and _LEASE.match(value) for name, value in user):
            self._command_topics.add(message.topic)
        elif classify(message.topic).name in {"resources", "commands"}:
            self._command_topics |= _command_topics(message.payload)

    def kind_of(self, message: MessageLine) -> str:
        """Return what kind of live data a message is; empty if it is none."""
        self.learn(message)
        if message.topic in self._command_topics:
            return "command"
        if (name := classify(message.topic).name) == "inference":
            return "result"
        if name in _FLOOR_CLASSES:
            return "floor report"
        # On any topic and at any depth, since an MQTT sensor may make a reading of it.
        is_pose = all(key in message.payload for key in ('"x_m"', '"y_m"', '"heading_'))
        return "pose" if is_pose else ""
