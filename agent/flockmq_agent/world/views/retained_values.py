"""The users' retained values that this device's models and rules read. The world holds no others."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import orjson

from flockmq_agent.contract.limits import PAYLOAD_BYTES_MAX, READING_LEVELS_MAX
from flockmq_agent.contract.payloads.base import is_deeper
from flockmq_agent.contract.text.non_finite import read_with_nulls
from flockmq_agent.world.views.view import View

if TYPE_CHECKING:
    from collections.abc import Mapping


class RetainedValues:
    """Decoded retained values, by topic."""

    def __init__(self) -> None:
        self.topics: dict[str, bytes] = {}
        """The topics that are read, each with its newest payload."""
        self._values: View[str, Any] = View()

    def watch(self, topic: str) -> None:
        """Keep the value of a topic. Call this before the device starts."""
        self.topics.setdefault(topic, b"")

    def set(self, topic: str, payload: bytes) -> None:
        """Replace the value of a watched topic. An empty payload deletes it, and so does an unreadable one."""
        if payload != self.topics[topic]:
            self.topics[topic] = payload
            self._values.set(topic, decode_value(payload))

    def frozen(self) -> Mapping[str, Any]:
        """Return an immutable copy of the values."""
        return self._values.frozen()


def decode_value(payload: bytes) -> Any:
    """Return a payload's JSON value, or else its text; None if it is empty or unreadable."""
    if not 0 < len(payload) <= PAYLOAD_BYTES_MAX:
        return None
    try:
        text = payload.decode("utf-8-sig")
    except UnicodeDecodeError:
        return None
    try:
        # A lone NaN stays a text, as any other word does.
        is_nested = text.lstrip().startswith(("{", "["))
        value = read_with_nulls(text.encode()) if is_nested else orjson.loads(text)
    except orjson.JSONDecodeError:
        return text.strip()
    return None if is_deeper(value, READING_LEVELS_MAX) else value
