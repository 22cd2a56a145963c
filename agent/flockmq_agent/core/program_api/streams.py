"""Fans a node's messages out to the `MessageStream`s of programs in the same process."""

from __future__ import annotations

import asyncio
import time
from functools import partial
from typing import TYPE_CHECKING, cast
from weakref import WeakKeyDictionary, finalize

from flockmq_agent.core.program_api.arguments import check_text
from flockmq_agent.core.program_api.messages import Message, MessageStream
from flockmq_agent.core.program_api.work_stream import WorkStream, call_soon
from flockmq_broker.api.node import matched_filter, read_lease
from flockmq_broker.api.topics import asks_for_past, check_topic_filter, is_id, topic_names

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.core.program_api.messages import QoS
    from flockmq_broker.api.node import BrokerNode
    from flockmq_broker.api.topics import Delivered


class MessageStreams:
    """The open streams of one node.

    Args:
        node: The node.
    """

    def __init__(self, node: BrokerNode) -> None:
        self._node = node
        self._open: WeakKeyDictionary[MessageStream, str] | None = None
        """The open streams, each with the prefix of its topics; None until the first is opened."""
        self._is_closed = False
        node.site_filter.show = self._show

    def messages(self, topic_filter: str, session: str = "") -> MessageStream:
        """See `Node.messages` of flockmq/node.py."""
        check_text(topic_filter, "the topic filter")
        check_text(session, "session")
        matched = matched_filter(topic_filter)
        if topic_filter and not matched:
            raise ValueError(
                f"{topic_filter!r} is not a valid work queue; write $share/NAME/FILTER"
            )
        check_topic_filter(matched)
        if asks_for_past(matched):
            raise ValueError(
                f"{topic_filter!r} asks for past messages, which only MQTT clients get; "
                "subscribe to it at the device's port, for example with aiomqtt"
            )
        if session and (matched == topic_filter or not is_id(session)):
            raise ValueError(
                f"session={session!r} is invalid: a session needs a work queue ($share/NAME/FILTER), and a name with "
                "1 to 32 characters of a-z, 0-9 and -"
            )
        if self._open is None:
            self._open = WeakKeyDictionary()
            self._node.demand.add_reader(
                lambda topic: any(stream.reads(topic) for stream in self._open or ())
            )
            self._node.demand.add_subscriber(self._topic_filters)
        if matched != topic_filter:
            stream: MessageStream = self._join(topic_filter, session)
        else:
            stream = self._subscribe(topic_filter)
        self._open[stream] = topic_names.filter_prefix(matched)
        self._node.unsubscribe(self._offer)
        self._node.subscribe(self._offer, prefixes=tuple(self._open.values()), takes_samples=True)
        self._node.ingress.review_interest()
        if self._is_closed:
            stream.close()
        return stream

    def abandon_work(self) -> None:
        """Leave all work queues without marking their current messages as done."""
        for stream in self._open or ():
            if isinstance(stream, WorkStream):
                stream.abandon()

    def close(self) -> None:
        """End all streams. Streams opened later end immediately."""
        self._is_closed = True
        for stream in self._open or ():
            if isinstance(stream, WorkStream):
                stream.forget_blocks()
            stream.close()

    def _topic_filters(self) -> Iterator[str]:
        return (stream.topic_filter for stream in self._open or () if not stream._closed)  # noqa: SLF001 - not part of the public class

    def _subscribe(self, topic_filter: str) -> MessageStream:
        """Return a stream that begins with the initial values. The leased ones among them may expire unread."""
        node, now_ns = self._node, time.monotonic_ns()

        def offer_sample(has_newer: bool) -> None:  # noqa: FBT001 - the node calls it by position
            for message in () if has_newer else self._retained(topic_filter):
                stream.offer(message)

        is_deferred = node.ingress.defer_initial(topic_filter, offer_sample)
        current = [] if is_deferred else self._retained(topic_filter)
        initial = [(message, node.leased_topics.end_ns(message.topic)) for message in current]
        retained = [message for message, ends_ns in initial if ends_ns <= now_ns]
        entries = {
            message.topic: node.ingress.retained_entry(message.topic) for message in retained
        }
        versions = {topic: entry.version for topic, entry in entries.items() if entry}
        stream = MessageStream(topic_filter, retained, versions)
        for message, ends_ns in initial:
            if ends_ns > now_ns:
                stream.offer(message, ends_ns=ends_ns)
        return stream

    def _join(self, topic_filter: str, session: str) -> WorkStream:
        """Join a work queue until the stream is closed or garbage-collected."""
        stream = WorkStream(topic_filter, self._node)
        if self._is_closed:
            return stream
        clients, member = self._node.clients, stream.member
        membership = f"@program/{session}/{topic_filter}"  # no client session has such a name
        leave_group = clients.keep_membership(membership, topic_filter) if session else None
        clients.shared_subscriptions.subscribe(member, topic_filter, 1)

        def leave() -> None:  # must not reference the stream
            clients.shared_subscriptions.unsubscribe(member, topic_filter)
            if leave_group is not None:
                leave_group()

        stream.leave = finalize(stream, partial(call_soon, asyncio.get_running_loop(), leave))
        stream.leave.atexit = False
        return stream

    def _retained(self, topic_filter: str) -> list[Message]:
        # A program that forwards a command must not retain it.
        is_leased = self._node.leased_topics.end_ns
        return [
            Message(topic, payload, cast("QoS", qos), not is_leased(topic), self._origin(topic))
            for topic, payload, qos in self._node.ingress.retained_matching(topic_filter)
        ]

    def _origin(self, topic: str) -> str:
        entry = self._node.ingress.retained_entry(topic)
        return self._node.device if entry is None else entry.origin

    def _offer(self, batch: list[Delivered]) -> None:
        streams = list(self._open or ())
        for delivery in batch:
            version = (
                (delivery.rank, delivery.clock, delivery.origin) if delivery.retained else None
            )
            if delivery.rebuild:
                # The message predates this node's start. Pass it on only if it is the current retained value: the mesh
                # delivers a retained value only if it is new to this node.
                entry = self._node.ingress.retained_entry(delivery.topic)
                if entry is None or entry.version != version:
                    continue
            qos = cast("QoS", delivery.qos)
            message = Message(
                delivery.topic, delivery.payload, qos, delivery.rebuild, delivery.origin
            )
            is_leased = delivery.properties and read_lease(delivery.properties) is not None
            ends_ns = self._node.leased_topics.end_ns(delivery.topic) if is_leased else 0
            for stream in streams:
                stream.offer(message, version, ends_ns)

    def _show(self, topic: str, payload: bytes, qos: int) -> None:
        """Pass on a value that the site filter (`node/site_filter.py`) has changed for this node's programs only."""
        message = Message(
            topic, payload, cast("QoS", qos), retained=False, origin=self._origin(topic)
        )
        for stream in list(self._open or ()):
            stream.offer(message)
