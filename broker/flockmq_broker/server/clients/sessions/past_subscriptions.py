"""Subscriptions that replay past messages: `$past/1h/home/#`.

Such a filter subscribes to its inner filter, with the same rights. Instead of the retained values, the client first
gets the matching messages of that period, as far as `[store] keep` has kept them. With MQTT 5, each carries the time at
which it was published.

Live messages wait behind the past; at QoS 0, only the newest 4 MiB do. What is left of the past ends with the
connection, which is a loss for a persistent session.
"""

from dataclasses import dataclass
from typing import Final

from flockmq_broker.base.values.durations import parse_duration

_PREFIX: Final = "$past/"


def live_filter(topic_filter: str) -> str:
    """Return the inner filter of a `$past/` filter, and any other filter unchanged."""
    if not topic_filter.startswith(_PREFIX):
        return topic_filter
    return topic_filter.removeprefix(_PREFIX).partition("/")[2]


def past_seconds(topic_filter: str) -> float:
    """Return how many seconds back a `$past/` filter begins.

    Raises:
        ValueError: The filter is not of the form `$past/1h/FILTER`.
    """
    if live_filter(topic_filter)[:1] in {"", "$"}:
        raise ValueError(
            "the filter must look like $past/1h/home/#, with no other `$` filter around or inside it"
        )
    return parse_duration(topic_filter.split("/")[1])


@dataclass(slots=True)
class PastReplay:
    """The progress of one subscription's replay of past messages."""

    topic_filter: str
    options: int
    since_ms: int
    end: int
    """The log position at which the replay ends and live delivery begins."""
    gaps: str
    """Why the replay lacks messages that were asked for; empty if it does not."""
    position: int | None = None
    """The next log position to read; None until the start position has been looked up."""
