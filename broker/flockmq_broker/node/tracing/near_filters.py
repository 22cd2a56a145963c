"""Detects near misses: topic filters that were probably meant to match a topic, but do not."""

from __future__ import annotations

from difflib import SequenceMatcher
from typing import Final

from flockmq_broker.node.site_filter import SITE_LEVELS
from flockmq_broker.topics.topic_names import topic_matcher

_WILDCARDS: Final = frozenset("+#")
SIMILAR: Final = 0.75
"""Minimum similarity of two levels for a typing error: `lamp` and `lamps`, `kitchen` and `kitchne`. An estimate."""


def near_miss(topic_filter: str, topic: str) -> str:
    """Return why a filter misses a topic that it was probably meant for; empty if it seems unrelated.

    Args:
        topic_filter: A valid filter through which its client does not get the topic.
        topic: The topic.
    """
    if topic_matcher(topic_filter)(topic):  # so the topic must belong to another site
        names_site = topic_filter.split("/")[:SITE_LEVELS] == topic.split("/")[:SITE_LEVELS]
        return "" if names_site else "a wildcard at the site level matches only this site"
    if topic[:1] == "$":
        return "wildcards match no topic that begins with $" * (topic_filter[:1] in _WILDCARDS)
    if _differing_levels(topic_filter, topic) > 1:
        return ""  # the usual case
    if topic_matcher(topic_filter.casefold())(topic.casefold()):
        return "upper and lower case differ"
    if topic_matcher(_trimmed(topic_filter))(_trimmed(topic)):
        return "a / or a space is missing or superfluous"
    if "*" in topic_filter and topic_matcher(_with_wildcards(topic_filter))(topic):
        return "the wildcards are + for one level and # for all below, not *"
    if topic_filter[-1] != "#" and topic_matcher(f"{topic_filter}/#")(topic):
        return f"{topic_filter}/# would also match the subtopics"
    if topic_filter.rpartition("/")[0] == topic:
        return "it matches only subtopics"
    return "a typing error?" if _is_similar(topic_filter, topic) else ""


def _differing_levels(topic_filter: str, topic: str) -> int:
    """Return how many levels differ between a filter and a topic, comparing only the levels that both have."""
    filter_levels, topic_levels = (
        _trimmed(name.casefold()).split("/") for name in (topic_filter, topic)
    )
    return sum(
        a != b and a not in _WILDCARDS for a, b in zip(filter_levels, topic_levels, strict=False)
    )


def _trimmed(name: str) -> str:
    if name[:1] != "/" and name[-1:] != "/" and "//" not in name and " " not in name:
        return name
    return "/".join(level.strip() for level in name.split("/") if level.strip())


def _with_wildcards(topic_filter: str) -> str:
    levels = ["+" if "*" in level else level for level in topic_filter.split("/")]
    return "/".join([*levels[:-1], "#" if levels[-1] == "+" else levels[-1]])


def _is_similar(topic_filter: str, topic: str) -> bool:
    """Return whether a filter and a topic differ in one level by a likely typo. Different digits are not a typo."""
    filter_levels, topic_levels = topic_filter.split("/"), topic.split("/")
    if len(filter_levels) != len(topic_levels):
        return False
    pairs = [
        (a, b) for a, b in zip(filter_levels, topic_levels, strict=True) if a not in {b, "+", "#"}
    ]
    if len(pairs) != 1:
        return False
    one, other = pairs[0]
    letters = ["".join(c for c in level if not c.isdigit()) for level in (one, other)]
    return letters[0] != letters[1] and SequenceMatcher(None, one, other).ratio() >= SIMILAR
