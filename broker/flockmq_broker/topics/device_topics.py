"""What access control must know about the topics below `local/flockmq/`, on which a device talks with its programs."""

import re
from typing import Final

from flockmq_broker.topics.slugs import as_id

__all__ = ["SCAN_TOPIC", "is_answer_topic", "observer_of"]

SCAN_TOPIC: Final = "local/flockmq/scan/"
"""Prefix of the topics on which programs publish their scans, each under its own name."""
OBSERVER_CHARACTERS_MAX: Final = 15
"""Maximum length of an observer's name. Like a sensor's name, it must leave room for the ids of its obstacles."""
_ANSWERS: Final = re.compile(
    r"local/flockmq/(device|node|status|world|versions|settings|labels|removed|taught|explained"
    r"|(floor|setting|label)/.*|count/[^/]*)"
)


def observer_of(topic: str) -> str:
    """Return the observer whose scans a topic carries; empty if there is none. Many spellings give the same one."""
    if not f"{topic}/".startswith(SCAN_TOPIC):
        return ""
    return as_id(topic[len(SCAN_TOPIC) :], OBSERVER_CHARACTERS_MAX) or "scan"


def is_answer_topic(topic: str) -> bool:
    """Return whether programs take the messages on a topic for their device's own word."""
    return _ANSWERS.fullmatch(topic) is not None
