"""Readings below `local/`, which stay on their device. The world does not hold them, so only a window can read them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.world.outcomes import Outcome
from flockmq_agent.world.values.paths import ValuePath, ValuePathError
from flockmq_broker.api.topics import TopicError, check_topic_name

if TYPE_CHECKING:
    from flockmq_broker.api.topics import Delivered

LOCAL: Final = "local/"


class LocalPath(ValuePath):
    """A path such as `local/mic/pcm`, whose last level is the field. `name` is the whole topic."""

    __slots__ = ()

    def __str__(self) -> str:
        """Return the text that `parse_local_path` reads."""
        return f"{self.name}/{self.field}"

    def topic_filter(self, site: str) -> str:
        """Return the topic, which is the same at each site."""
        del site
        return self.name


def parse_local_path(text: str) -> LocalPath:
    """Parse a path that begins with `local/`. Raises ValuePathError."""
    topic, _, field = text.rpartition("/")
    try:
        check_topic_name(text)
    except TopicError:
        topic = ""
    if not (topic.startswith(LOCAL) and field):
        raise ValuePathError(
            f"{text:.64} does not specify one topic and a field; write local/TOPIC/FIELD, such as local/mic/pcm"
        )
    return LocalPath("local", "", topic, field)


def is_new_reading(message: Delivered, outcome: Outcome) -> bool:
    """Return whether a message has a new value: one that the world has taken, or a live one below `local/`."""
    if outcome is Outcome.IGNORED and message.topic.startswith(LOCAL):
        return bool(message.payload) and not message.rebuild
    return outcome is Outcome.APPLIED
