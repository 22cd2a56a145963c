"""What access control must know about the topics below `local/flockmq/`, on which a device talks with its programs."""

import re
from typing import Final

from flockmq_broker.topics.slugs import as_id
from flockmq_broker.topics.topic_names import is_id

OPERATION_PREFIXES: Final = tuple(
    f"local/flockmq/{kind}" for kind in ("obstacle", "count", "set", "table", "agent")
)
"""How the topics of agents' operations begin. They lack the slash, so that a misspelt `counter/` is reported too."""
OPERATION_SERVICE: Final = "flockmq-operation"
"""The service through which `flockmq.connect` sends operations to its device."""
REFUSED_TOPIC: Final = "local/flockmq/refused"
"""Has a message for each operation that the device refuses, since QoS 0 and MQTT 3.1.1 have no reason codes."""
RELEASE_TOPIC: Final = "local/flockmq/release"
"""Request topic: releases this device from what it no longer knows. Its subtopics name any robot of the site."""
RELEASE_SERVICE: Final = "flockmq-release"
"""The service through which a device passes an operator's request on to that robot."""
WILL_SENDER: Final = "will"
"""The sender of an operation that is a client's last will."""
SCAN_TOPIC: Final = "local/flockmq/scan/"
"""Prefix of the topics on which programs publish their scans, each under its own name."""
OBSERVER_CHARACTERS_MAX: Final = 15
"""Maximum length of an observer's name. Like a sensor's name, it must leave room for the ids of its obstacles."""
_READING: Final = re.compile(r"flock/v1/[a-z0-9-]{1,32}/sensor/([^/]+)/([^/]+)")
_ANSWERS: Final = re.compile(
    r"local/flockmq/(device|node|status|world|versions|settings|labels|released|removed|taught|explained"
    r"|readers|refused|obstacles|agents|catch-up|stop|picture|jpeg|camera|clock|gap|newest|operator-keys"
    r"|start|inputs|confirmed|(floor|setting|label)/.*|(count|set)/[^/]*)"
)


def observer_of(topic: str) -> str:
    """Return the observer whose scans a topic carries; empty if there is none. Many spellings give the same one."""
    if not f"{topic}/".startswith(SCAN_TOPIC):
        return ""
    return as_id(topic[len(SCAN_TOPIC) :], OBSERVER_CHARACTERS_MAX) or "scan"


def robot_to_release(topic: str) -> str:
    """Return the robot that a topic below RELEASE_TOPIC names; empty for any other topic."""
    parent, _, robot = topic.rpartition("/")
    return robot if parent == RELEASE_TOPIC and is_id(robot) else ""


def is_answer_topic(topic: str) -> bool:
    """Return whether programs take the messages on a topic for their device's own word."""
    return _ANSWERS.fullmatch(topic) is not None


def is_typed_reading(topic: str, device: str) -> bool:
    """Return whether a topic is that of a device's reading, but for its name, which is no id.

    The device copies such a reading to a topic of the contract, so the rights for that topic apply.
    """
    match = _READING.fullmatch(topic)
    return match is not None and match[1] == device and not is_id(match[2])


def is_operation(topic: str) -> bool:
    """Return whether a message on a topic is meant as an agent's operation, even if it is misspelt."""
    return topic.startswith(OPERATION_PREFIXES) and not is_answer_topic(topic)
