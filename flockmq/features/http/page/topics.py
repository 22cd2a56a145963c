"""A searchable tree of the topics that the device knows, with their newest values.

Retained values are available at once. Other values appear as they arrive, and only while a page is open. The topics are
one sorted list, so the topics below a level are a contiguous range, whose size is known without counting.

Some topics below `local/flockmq/` are built only for subscribers. The tree counts as one while a page keeps asking for
the topic or for the list, so a page that shows something else costs a robot nothing.

Theory of operation: `_retained` and `_transient` hold the values, and `_sorted` holds the topics of both. Additions and
removals are merged into `_sorted` lazily, at the next query. No message says that a retained value or an obstacle has
expired, so each query also checks those that can.
"""

from __future__ import annotations

import asyncio
import time
from bisect import bisect_left
from codecs import getincrementaldecoder
from os.path import commonprefix
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from flockmq.features.http.page.limits import (
    LIVE_NS,
    LOOKED_AT_MAX,
    LOOKING_NS,
    PREVIEW_BYTES,
    SEARCH_STEP,
    VALUE_BYTES,
    VALUE_OVERHEAD_BYTES,
    VALUE_S,
    VALUES_BYTES_MAX,
)
from flockmq.features.http.page.search import word_matcher
from flockmq_broker.api.node import MS, expiry_ms
from flockmq_broker.api.topics import classify, delivery_policy, topic_matcher

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq_broker.api.topics import Delivered

_AFTER_SLASH: Final = chr(ord("/") + 1)
_OBSTACLE: Final = "/obstacle/"
_OWN: Final = "local/flockmq/"
_LAST: Final = chr(0x10FFFF)
_utf8: Final = getincrementaldecoder("utf-8")


class _Value(NamedTuple):
    """The newest value of a topic."""

    payload: bytes
    origin: str
    """The publishing device; empty if the value was retained before the page was opened."""
    received_ns: int
    """Arrival time; 0 if the value arrived before the page was opened."""
    retained: bool


class StoredValue(Protocol):
    """A retained value as the node stores it."""

    @property
    def payload(self) -> bytes:
        """The payload; empty if the value was deleted."""

    @property
    def properties(self) -> bytes:
        """The encoded MQTT 5 properties."""


class InitialValues(Protocol):
    """The retained values of a node, or of another site."""

    def retained_matching(self, topic_filter: str, /) -> Iterable[tuple[str, bytes, int]]:
        """Return topic, payload and QoS of the retained values that match a filter."""

    def retained_entry(self, topic: str, /) -> StoredValue | None:
        """Return a topic's retained value, if this device stores one."""


class MessageSource(Protocol):
    """The device's node, or another site."""

    def subscribe(
        self,
        deliver: Callable[[list[Delivered]], None],
        /,
        *,
        takes_samples: bool,
        takes_previews: bool,
    ) -> None:
        """Register a callback for all messages."""

    def unsubscribe(self, deliver: Callable[[list[Delivered]], None], /) -> None:
        """Remove a callback, if it is registered."""

    @property
    def ingress(self) -> InitialValues:
        """What a new subscription gets."""

    def newest_event(self, origin: str, topic: str, /) -> tuple[bytes, int] | None:
        """Return payload and time of an obstacle's newest event, if it is known."""


class TopicTree:
    """The topic tree of one device, or of a remote site.

    Args:
        node: The device's node, or the remote site.
        clock: Returns monotonic time in nanoseconds.
    """

    def __init__(self, node: MessageSource, clock: Callable[[], int] | None = None) -> None:
        self._node = node
        self._clock = clock or time.monotonic_ns
        self.is_watched = False
        """Whether a page is open."""
        self._clear()

    def watch(self, watched: bool) -> None:  # noqa: FBT001 - the callback is called by position
        """Start collecting values, or stop and discard them."""
        self.is_watched = watched
        self._node.unsubscribe(self._on_messages)
        if watched:
            self._node.subscribe(self._on_messages, takes_samples=True, takes_previews=True)
        self._clear()

    def topic_filters(self) -> list[str]:
        """Return the filters of the device's own topics that a page is looking at, for `Demand.add_subscriber`."""
        now_ns = self._clock() if self._looked_at else 0
        return [each for each, until_ns in self._looked_at.items() if now_ns < until_ns]

    def below(self, prefix: str, rows_max: int) -> dict[str, Any]:
        """Return the next level of the tree. A level with a single child is merged with that child.

        Args:
            prefix: Empty, or topic levels that end in a slash.
            rows_max: Maximum number of rows; further topics are only counted.
        """
        topics = self._merged()
        at, end = bisect_left(topics, prefix), bisect_left(topics, prefix + _LAST)
        rows: list[dict[str, Any]] = []
        while at < end and len(rows) < rows_max:
            name, slash, _ = topics[at][len(prefix) :].partition("/")
            after = at + 1
            if slash:
                after = bisect_left(topics, prefix + name + _AFTER_SLASH, at, end)
            if after - at > 1:
                shared = commonprefix([topics[at], topics[after - 1]])  # noqa: RUF071 - the prefix is cut at a slash below
                branch = shared[len(prefix) : shared.rindex("/") + 1]
                rows.append({"name": branch, "topics": after - at})
            else:
                rows.append({"name": topics[at][len(prefix) :], **self._preview(topics[at])})
            at = after
        return self._answer(rows, end - at)

    async def find(self, text: str, rows_max: int) -> dict[str, Any]:
        """Return the topics that contain all words of `text`, or that match it if it has wildcards."""
        matches = _matcher(text)
        topics = self._merged()
        rows: list[dict[str, Any]] = []
        more = 0
        for start in range(0, len(topics), SEARCH_STEP):
            matching = [topic for topic in topics[start : start + SEARCH_STEP] if matches(topic)]
            rows_left = rows_max - len(rows)
            rows += [{"name": topic, **self._preview(topic)} for topic in matching[:rows_left]]
            more += len(matching[rows_left:])
            await asyncio.sleep(0)  # yield to the event loop
        return self._answer(rows, more)

    def value(self, topic: str, *, whole: bool = False) -> dict[str, Any] | None:
        """Return the newest value of a topic for display; None if there is none."""
        if topic.startswith(_OWN) and "+" not in topic and "#" not in topic:
            self._look_at(topic)
        self._forget_expired()
        value = self._transient.get(topic)
        if value is None:
            value = self._retained.get(topic)
            if value is not None and not any(self._node.ingress.retained_matching(topic)):
                self._forget_retained(topic)  # the retained value has expired
                return None
        if value is None:
            return None
        payload = value.payload
        shown = payload if whole else payload[:VALUE_BYTES]
        described = self._describe(value)
        text = _text(shown, is_cut=len(shown) < len(payload))
        described |= {"hex": shown[:VALUE_BYTES].hex()} if text is None else {"text": text}
        if not value.retained and (stored := self._stored_payload(topic)) not in {b"", payload}:
            preview = _text(stored[:PREVIEW_BYTES], is_cut=len(stored) > PREVIEW_BYTES)
            described["stillRetained"] = preview or "binary data"
        return {**described, "origin": value.origin, "retained": value.retained}

    def live_payload(self, topic: str) -> bytes | None:
        """Return the payload that has just arrived on a topic without being retained; None if there is none."""
        value = self._transient.get(topic)
        return value.payload if value and self._clock() - value.received_ns <= LIVE_NS else None

    # Internals.

    def _clear(self) -> None:
        self._retained: dict[str, _Value] = {}
        self._expiring: set[str] = set()
        """The topics in `_retained` that have had a value with an expiry."""
        self._transient: dict[str, _Value] = {}
        """Non-retained values, least recently updated first."""
        self._transient_bytes = 0
        self._obstacles: dict[str, int] = {}
        """When each obstacle in `_transient` expires, at the latest."""
        self._sorted: list[str] = []
        self._added: set[str] = set()
        self._removed: set[str] = set()
        self._is_full = False
        """Whether topics were evicted because of the memory limit."""
        self._is_loaded = False
        """Whether the previously retained values have been loaded."""
        self._looked_at: dict[str, int] = {}
        """By topic filter: until when a page counts as its subscriber."""

    def _look_at(self, topic_filter: str) -> None:
        """Count as a subscriber for a while. A new one takes the current values, which may have changed unpublished."""
        if not self.is_watched:
            return
        now_ns, current = self._clock(), self.topic_filters()
        self._looked_at = {each: self._looked_at[each] for each in current[-LOOKED_AT_MAX:]}
        self._looked_at[topic_filter] = now_ns + LOOKING_NS
        if topic_filter not in current:
            self._take_built(topic_filter)

    def _take_built(self, topic_filter: str) -> None:
        """Take the values that the device builds for a new subscriber, without retaining them."""
        for topic, payload, _ in self._node.ingress.retained_matching(topic_filter):
            if self._is_dropped(topic):
                self._put_transient(topic, _Value(payload, "", self._clock(), retained=False))

    def _load(self) -> None:
        """Load the values that were retained before the page was opened, at a microsecond each."""
        self._is_loaded = True
        now_ns, ingress = self._clock(), self._node.ingress
        for topic, payload, _ in ingress.retained_matching("#"):
            if topic in self._retained or topic in self._transient:
                continue
            if _is_obstacle(topic):  # stored, but not a retained value
                self._put_transient(topic, _Value(payload, "", now_ns, retained=False))
            else:
                self._add(topic)
                self._retained[topic] = _Value(payload, "", 0, retained=True)
                if (entry := ingress.retained_entry(topic)) and expiry_ms(entry.properties):
                    self._expiring.add(topic)

    def _on_messages(self, batch: list[Delivered]) -> None:
        now_ns, transient = self._clock(), self._transient
        for message in batch:
            topic, payload, published_ns = message.topic, message.payload, message.published_ns
            if _OBSTACLE in topic and (newest := self._node.newest_event(message.origin, topic)):
                payload, published_ns = newest  # the message may be part of a backlog
            value = _Value(payload, message.origin, now_ns, message.retained)
            if message.retained:
                if not payload or self._is_dropped(topic):
                    self._forget_retained(topic)
                    if payload:  # a counter at 0 stays in the list
                        self._put_transient(topic, value._replace(retained=False))
                    continue
                if topic in transient:
                    self._forget_transient(topic)
                if topic not in self._retained:
                    self._add(topic)
                self._retained[topic] = value
                if expiry_ms(message.properties):
                    self._expiring.add(topic)
                continue
            self._put_transient(topic, value, published_ns)
        while self._transient_bytes > VALUES_BYTES_MAX:
            self._is_full = True
            self._forget_transient(next(iter(transient)))

    def _put_transient(self, topic: str, value: _Value, published_ns: int = 0) -> None:
        if topic in self._transient:
            self._forget_transient(topic)
        if topic not in self._retained:
            self._add(topic)
        self._transient[topic] = value
        self._transient_bytes += len(topic) + len(value.payload) + VALUE_OVERHEAD_BYTES
        if _is_obstacle(topic):
            ttl_ms = delivery_policy(topic, value.payload, 1, retained=False).lifetime_ms
            self._obstacles[topic] = (published_ns or value.received_ns) + ttl_ms * MS

    def _is_dropped(self, topic: str) -> bool:
        """Return whether a value does not stay retained, like an empty set."""
        return topic.startswith(_OWN) and not self._node.ingress.retained_entry(topic)

    def _stored_payload(self, topic: str) -> bytes:
        entry = self._node.ingress.retained_entry(topic)
        return entry.payload if entry else b""

    def _forget_retained(self, topic: str) -> None:
        self._expiring.discard(topic)
        if self._retained.pop(topic, None) is not None and topic not in self._transient:
            self._remove(topic)

    def _forget_transient(self, topic: str) -> None:
        value = self._transient.pop(topic)
        self._obstacles.pop(topic, None)
        self._transient_bytes -= len(topic) + len(value.payload) + VALUE_OVERHEAD_BYTES
        if topic not in self._retained:
            self._remove(topic)

    def _forget_expired(self) -> None:
        for topic in [each for each in self._expiring if not self._stored_payload(each)]:
            self._forget_retained(topic)
        now_ns = self._clock()
        for topic in [each for each, until_ns in self._obstacles.items() if until_ns < now_ns]:
            self._forget_transient(topic)
        while self._transient:
            topic, value = next(iter(self._transient.items()))
            if now_ns - value.received_ns < VALUE_S * 1e9:
                break
            self._forget_transient(topic)
            if topic.startswith(_OWN):  # it may merely be unchanged
                self._take_built(topic)

    def _add(self, topic: str) -> None:
        if topic in self._removed:
            self._removed.remove(topic)
        else:
            self._added.add(topic)

    def _remove(self, topic: str) -> None:
        if topic in self._added:
            self._added.remove(topic)
        else:
            self._removed.add(topic)

    def _merged(self) -> list[str]:
        """Return all topics, sorted. The returned list is never mutated afterwards."""
        self._look_at(f"{_OWN}#")
        if not self._is_loaded:
            self._load()
        self._forget_expired()
        if self._removed:
            self._sorted = [topic for topic in self._sorted if topic not in self._removed]
        if self._added:
            self._sorted = [*self._sorted, *sorted(self._added)]
            self._sorted.sort()  # merges two sorted runs
        self._added, self._removed = set(), set()
        return self._sorted

    def _answer(self, rows: list[dict[str, Any]], more: int) -> dict[str, Any]:
        return {"rows": rows, "more": more, "all": len(self._sorted), "full": self._is_full}

    def _preview(self, topic: str) -> dict[str, Any]:
        value = self._transient.get(topic) or self._retained.get(topic)
        if value is None:
            return {}
        shown = value.payload[:PREVIEW_BYTES]
        text = _text(shown, is_cut=len(shown) < len(value.payload))
        return {**self._describe(value), "text": text}

    def _describe(self, value: _Value) -> dict[str, Any]:
        age_ms = (self._clock() - value.received_ns) // 1_000_000 if value.received_ns else None
        return {"bytes": len(value.payload), "age": age_ms}


def _is_obstacle(topic: str) -> bool:
    return _OBSTACLE in topic and classify(topic).name == "obstacle"


def _text(payload: bytes, *, is_cut: bool) -> str | None:
    """Return a payload as text; None if it is binary."""
    if b"\0" in payload:
        return None
    try:
        return _utf8().decode(payload, final=not is_cut)
    except UnicodeDecodeError:
        return None


def _matcher(text: str) -> Callable[[str], object]:
    """Return a predicate that matches topics against a user's search text.

    Raises:
        TopicError: The text is an invalid topic filter.
    """
    return topic_matcher(text) if "#" in text or "+" in text else word_matcher(text)
