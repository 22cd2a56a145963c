"""Subscriptions that begin in the past: `$past/1h/home/#`.

Such a filter is a subscription to its inner filter, with the same rights. Instead of the retained values, the client
first gets the matching messages of that time, as far as `[store] keep` has kept them. With MQTT 5 they say when
they were made.
"""

from dataclasses import dataclass
from typing import Final

from flockmq_broker.base.values.durations import parse_duration
from flockmq_broker.mqtt.topic_filters import first_level

_PREFIX: Final = "$past/"


def asks_for_past(topic_filter: str) -> bool:
    """Return whether a filter is meant to begin in the past, even if it is written wrongly."""
    return first_level(topic_filter).lower() == "$past"


def live_filter(topic_filter: str) -> str:
    """Return the inner filter of one that begins in the past, and any other one as it is."""
    if not topic_filter.startswith(_PREFIX):
        return topic_filter
    return topic_filter.removeprefix(_PREFIX).partition("/")[2]


def past_seconds(topic_filter: str) -> float:
    """Return how far back a filter that `asks_for_past` begins.

    Raises:
        ValueError: It is not of the form `$past/1h/FILTER`.
    """
    if live_filter(topic_filter)[:1] in {"", "$"}:
        raise ValueError(
            "it must be like $past/1h/home/#, with no other `$` filter around or inside it"
        )
    return parse_duration(topic_filter.split("/")[1])


@dataclass(slots=True)
class Past:
    """The past messages that one subscription still gets."""

    topic_filter: str
    options: int
    since_ms: int
    end: int
    """The position in the log from which it gets messages live."""
    shortened: str = ""
    """Why it begins later than it asks for; empty if it does not."""
    position: int | None = None
    """Where it reads on; None: that has to be found."""
