"""Which messages belong to `flockmq trace`. They name clients and topics, so not everybody may see them."""

from __future__ import annotations

from typing import Final

from flockmq_broker.topics.contract import parse

__all__ = ["CALL", "SERVICE", "belongs_to_trace"]

SERVICE: Final = "trace"
CALL: Final = "trace-"
"""Begins the ids of these calls, by which their answers are known."""


def belongs_to_trace(topic: str) -> bool:
    """Return whether a topic is for a question about a topic, or for the answer."""
    names = parse(topic)
    return names.get("service") == SERVICE or names.get("id", "").startswith(CALL)
