"""Answers the browser's queries about the topics and readings of one site.

Answers are cached briefly, so the same query from many pages is computed once. No topics are collected while no page is
open.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Annotated, Any

import msgspec

from flockmq.features.http.page.limits import ANSWER_S, ANSWERS_MAX, BRANCHES_MAX, ROWS_MAX
from flockmq.features.http.page.readings import ReadingsQuery, find_readings
from flockmq_broker.api.runtime import store_newest
from flockmq_broker.api.topics import check_topic_filter

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from flockmq.features.http.page.topics import TopicTree
    from flockmq_agent.world.snapshot import Snapshot


class TopicsQuery(msgspec.Struct, frozen=True):
    """A query for topics."""

    below: Annotated[tuple[str, ...], msgspec.Meta(max_length=BRANCHES_MAX)] = ("",)
    """The open branches of the tree, each ending in a slash; an empty string stands for the root."""
    find: str = ""
    """Search text or a topic filter with wildcards. If it is not empty, `below` is ignored."""
    rows: Annotated[int, msgspec.Meta(ge=1, le=ROWS_MAX)] = 100
    """Maximum number of topics returned for each branch."""


class ValueQuery(msgspec.Struct):
    """A query for the value of one topic."""

    topic: str
    whole: bool = False
    """Whether to return a long value in full."""


class SiteQueries:
    """Answers the queries of all open pages of one site.

    Args:
        snapshot: Returns a snapshot of the site's world.
        topics: The site's topics.
        recorded: Returns the paths of the values that have a history.
        writers: Returns the clients of this device that have published on a topic.
    """

    def __init__(
        self,
        snapshot: Callable[[], Snapshot],
        topics: TopicTree,
        recorded: Callable[[], Collection[str]] = tuple,
        writers: Callable[[str], list[str]] = lambda _: [],
    ) -> None:
        self._snapshot = snapshot
        self._topics = topics
        self._recorded = recorded
        self._writers = writers
        self._cache: dict[TopicsQuery | ReadingsQuery, tuple[float, bytes]] = {}
        """Cached answers with their expiry times, by query."""

    @property
    def is_watched(self) -> bool:
        """Whether a page is open, so that topics are being collected."""
        return self._topics.is_watched

    def watch(self, watched: bool) -> None:  # noqa: FBT001 - the callback is called by position
        """Start collecting when the first page opens, or stop when the last one closes."""
        self._cache.clear()
        self._topics.watch(watched)

    async def answer(self, ask: TopicsQuery | ReadingsQuery) -> bytes:
        """Answer a query as JSON, from the cache if another page has just made the same query.

        Raises:
            TopicError: The query has an invalid topic filter.
        """
        until_s, answer = self._cache.get(ask, (0.0, b""))
        if until_s < time.monotonic():
            if isinstance(ask, ReadingsQuery):
                now_ns = time.monotonic_ns()
                readings = await find_readings(self._snapshot(), ask, now_ns, self._recorded())
                answer = msgspec.json.encode(readings)
            else:
                answer = await self._find(ask)
            store_newest(self._cache, ask, (time.monotonic() + ANSWER_S, answer), ANSWERS_MAX)
        return answer

    def value(self, ask: ValueQuery) -> dict[str, Any] | None:
        """Return the newest value of a topic; None if there is none."""
        value = self._topics.value(ask.topic, whole=ask.whole)
        if value is not None:
            value["clients"] = self._writers(ask.topic)
        return value

    async def _find(self, ask: TopicsQuery) -> bytes:
        if not ask.find:
            levels = [self._topics.below(branch, ask.rows) for branch in ask.below]
            return msgspec.json.encode(levels)
        if "+" in ask.find or "#" in ask.find:
            check_topic_filter(ask.find)
        return msgspec.json.encode([await self._topics.find(ask.find, ask.rows)])
