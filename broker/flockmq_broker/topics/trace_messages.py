"""Identifies the messages of `flockmq trace`. They reveal clients and topics, so access to them is restricted."""

from __future__ import annotations

from typing import Final

from flockmq_broker.topics.contract import parse

SERVICE: Final = "trace"
CALL: Final = "trace-"
"""The prefix of the ids of trace calls, by which their answers are recognised."""


def belongs_to_trace(topic: str) -> bool:
    """Return whether a topic carries a trace request or its answer."""
    names = parse(topic)
    return names.get("service") == SERVICE or names.get("id", "").startswith(CALL)
