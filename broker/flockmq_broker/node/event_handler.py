"""Passes the mesh's events to the programs, links and problem reports of a node, once their turn is committed."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.events import (
    CloseLink,
    DeliveryEvent,
    DuplicateName,
    Event,
    Gap,
    Loss,
    NameSearchResult,
    PreviewEvent,
    ProtocolViolation,
    UndeliveredMessage,
    ValueReplaced,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from flockmq_broker.node.missed_messages import GapSubscribers
    from flockmq_broker.node.problems import NodeProblems
    from flockmq_broker.node.subscribers import Subscribers
    from flockmq_broker.server.clients.broker import EmbeddedBroker
    from flockmq_broker.server.extension import Extension
    from flockmq_broker.server.links.manager import Links


class EventHandler:
    """Acts on each kind of event. `gap_subscribers` names the subscribers that missing messages may have been for."""

    def __init__(
        self,
        links: Links,
        broker: EmbeddedBroker,
        subscribers: Subscribers,
        problems: NodeProblems,
        gap_subscribers: GapSubscribers,
        extensions: Sequence[Extension],
    ) -> None:
        self._links = links
        self._broker = broker
        self._subscribers = subscribers
        self._problems = problems
        self._gap_subscribers = gap_subscribers
        self._extensions = extensions
        self.undelivered_watchers: list[Callable[[UndeliveredMessage], None]] = []

    def handle(self, event: Event) -> None:
        """Act on one event."""
        match event:
            case DeliveryEvent():
                self._subscribers.deliver(event, self._broker.site)
            case PreviewEvent():
                self._subscribers.deliver_preview(event.delivery, self._broker.site)
            case ValueReplaced():
                self._broker.on_replaced(event)
            case CloseLink():
                self._problems.report_closed_link(event)
                if event.outdated_release:
                    self._links.outdated.add(event.peer, event.outdated_release, event.reason)
                self._links.drop(event.peer)
            case Gap():
                self._on_gap(event)
            case Loss():
                self._on_loss(event)
            case UndeliveredMessage(to, _, _, reason):
                self._problems.report(f"not delivered to {to}: {reason}")
                for callback in self.undelivered_watchers:
                    callback(event)
            case NameSearchResult(device, boot, another):
                self._links.name_check.on_answer(device, boot, name_taken=another)
            case DuplicateName():
                self._problems.report_duplicate_name(event)
                if event.must_leave:
                    self._links.drop_all_name_taken()
            case ProtocolViolation(peer, reason):
                self._problems.report(f"bad frame from {peer}: {reason}")

    def _on_gap(self, gap: Gap) -> None:
        self._problems.report_gap(gap)
        self._gap_subscribers.on_gap(gap)
        for extension in self._extensions:
            extension.on_gap(gap)

    def _on_loss(self, loss: Loss) -> None:
        self._problems.report_loss(loss, self._gap_subscribers.on_loss(loss))
        for extension in self._extensions:
            extension.on_loss(loss)
