"""Validation of topics and topic filters. Source: MQTT 3.1.1, section 4.7."""

from collections.abc import Sequence
from itertools import zip_longest
from typing import Final

from flockmq_broker.mqtt.limits import TOPIC_BYTES_MAX, TOPIC_LEVELS_MAX
from flockmq_broker.topics.topic_names import forbidden_character

_SHOWN_CHARACTERS: Final = 80


def is_well_formed(topic_filter: str) -> bool:
    """Return whether a string is a topic filter: not empty, and with wildcards only where they are allowed."""
    if not topic_filter or "\0" in topic_filter:
        return False
    if "#" in topic_filter[:-1] or (
        topic_filter.endswith("#") and topic_filter[-2:-1] not in {"", "/"}
    ):
        return False
    # Without a loop over the levels, since a filter with 65,535 of them would take 10 ms.
    alone = f"/{topic_filter.replace('/', '//')}/".count("/+/")
    return topic_filter.count("+") == alone


def is_valid_filter(topic_filter: str) -> bool:
    """Return whether a filter is within the limits, and could match a topic here."""
    return (
        len(topic_filter.encode()) <= TOPIC_BYTES_MAX
        and topic_filter.count("/") < TOPIC_LEVELS_MAX
        and is_well_formed(topic_filter)
        and not forbidden_character(topic_filter)
    )


def covers(wide: str, narrow: str) -> bool:
    """Return whether each topic that matches the second filter also matches the first."""
    if wide.startswith("$") or narrow.startswith("$"):
        return wide == narrow  # a shared subscription gets its own copies
    left = iter(narrow.split("/"))
    for level in wide.split("/"):
        if level == "#":
            return True
        other = next(left, "#")
        if other == "#" or level not in {"+", other}:
            return False
    return next(left, None) is None


def overlap(one: str, other: str) -> bool:
    """Return whether a topic can match both filters."""
    return levels_overlap(one.split("/"), other.split("/"))


def levels_overlap(one: Sequence[str], other: Sequence[str]) -> bool:
    """Return whether a topic can match both filters, which are already split into levels."""
    for left, right in zip_longest(one, other):
        if left != right:
            if "#" in {left, right}:  # `a/#` matches `a`, too
                return True
            if None in {left, right} or "+" not in {left, right}:
                return False
    return True


def topic_problem(topic: str) -> str:
    """Return why a topic must not reach clients, if it has a control character; otherwise an empty string."""
    character = forbidden_character(topic)
    shown = repr(topic[:_SHOWN_CHARACTERS])
    return f"a topic with the control character {character}: {shown}" if character else ""


def first_level(topic: str) -> str:
    """Return the part of a topic or filter before the first slash."""
    return topic.partition("/")[0]
