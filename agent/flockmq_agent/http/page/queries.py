"""Answers what the browser asks about the topics and readings of one site.

Many pages that ask the same are answered once. Nothing is known while no page is open.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Annotated

import msgspec

from flockmq_agent.http.page.limits import ANSWER_S, ANSWERS_MAX, BRANCHES_MAX, ROWS_MAX
from flockmq_agent.http.page.readings import AskReadings, find_readings
from flockmq_broker.topics.topic_names import check_topic_filter

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from flockmq_agent.http.page.topics import Topics
    from flockmq_agent.world.snapshot import Snapshot

__all__ = ["Answers", "AskTopics", "AskValue"]


class AskTopics(msgspec.Struct, frozen=True):
    """A question about topics."""

    below: Annotated[tuple[str, ...], msgspec.Meta(max_length=BRANCHES_MAX)] = ("",)
    """The open branches of the tree, each with a slash at its end; empty for the first level."""
    find: str = ""
    """If not empty: a text, or a filter with wildcards, instead of `below`."""
    rows: Annotated[int, msgspec.Meta(ge=1, le=ROWS_MAX)] = 100
    """How many topics are returned at most, for each branch."""


class AskValue(msgspec.Struct):
    """A question about one topic."""

    topic: str
    whole: bool = False
    """Whether to return a long value as a whole."""


class Answers:
    """What all pages of one site may ask.

    Args:
        snapshot: Returns what is known of the site.
        topics: Its topics.
        recorded: Returns the paths of the values that have a history.
        writers: Returns the clients of this device that have published on a topic.
    """

    def __init__(
        self,
        snapshot: Callable[[], Snapshot],
        topics: Topics,
        recorded: Callable[[], Collection[str]] = tuple,
        writers: Callable[[str], list[str]] = lambda _: [],
    ) -> None:
        self._snapshot = snapshot
        self._topics = topics
        self._recorded = recorded
        self._writers = writers
        self._recent: dict[AskTopics | AskReadings, tuple[float, bytes]] = {}
        """Recent answers, and until when they serve."""

    @property
    def is_watched(self) -> bool:
        """Whether a page is open, so that topics are known."""
        return self._topics.is_watched

    def watch(self, watched: bool) -> None:  # noqa: FBT001 - a callback
        """Note that the first page was opened, or the last one closed."""
        self._recent.clear()
        self._topics.watch(watched)

    async def answer(self, ask: AskTopics | AskReadings) -> bytes:
        """Answer a question as JSON, or repeat the answer that another page has just got.

        Raises:
            TopicError: It has an invalid filter.
        """
        until_s, answer = self._recent.get(ask, (0.0, b""))
        if until_s < time.monotonic():
            if isinstance(ask, AskReadings):
                now_ns = time.monotonic_ns()
                found = await find_readings(self._snapshot(), ask, now_ns, self._recorded())
                answer = msgspec.json.encode(found)
            else:
                answer = await self._find(ask)
            self._recent.pop(ask, None)
            self._recent[ask] = (time.monotonic() + ANSWER_S, answer)
            if len(self._recent) > ANSWERS_MAX:
                del self._recent[next(iter(self._recent))]
        return answer

    def value(self, ask: AskValue) -> bytes:
        """Return the newest value of a topic as JSON."""
        value = self._topics.value(ask.topic, whole=ask.whole)
        if value is not None:
            value["clients"] = self._writers(ask.topic)
        return msgspec.json.encode(value)

    async def _find(self, ask: AskTopics) -> bytes:
        if not ask.find:
            levels = [self._topics.below(branch, ask.rows) for branch in ask.below]
            return msgspec.json.encode(levels)
        if "+" in ask.find or "#" in ask.find:
            check_topic_filter(ask.find)
        return msgspec.json.encode([await self._topics.find(ask.find, ask.rows)])
