"""Sends a session the retained messages that match a filter.

A value is withheld while an acknowledged operation has yet to change it, so that a client reads its own writes. If the
value then changes, the subscriber gets that message like any other. Otherwise it gets the withheld value.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from flockmq_broker.mqtt.client_packets import (
    QOS_MASK,
)
from flockmq_broker.mqtt.packets import (
    FLAG_RETAIN,
    string_field,
)
from flockmq_broker.server.clients.amqtt_interface import InitialValue, TopicBridgeHooks
from flockmq_broker.server.clients.sessions.routed_message import with_properties
from flockmq_broker.topics.topic_names import forbidden_character

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.server.clients.queues.message_queue import SessionMessage
    from flockmq_broker.server.clients.routing.sys_topics import SysTopics
    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.server.ingress import Ingress


class ValueSources(Protocol):
    """What a replay needs of the `Router`."""

    ingress: Ingress
    sys_topics: SysTopics
    topic_bridge: TopicBridgeHooks | None
    is_outdated: Callable[[str], bool] | None


def replay_retained(
    router: ValueSources, session: Session, topic_filter: str, options: int
) -> None:
    """Queue the mesh's and the broker's own retained messages, as a subscription with these options gets them."""
    values = _initial_values(router, session, topic_filter, options)
    is_outdated = router.is_outdated
    if is_outdated is not None and topic_filter in session.subscriptions:
        withheld = {value.topic: value.payload for value in values if is_outdated(value.topic)}
        session.withheld[topic_filter] = withheld
        values = [value for value in values if value.topic not in withheld]
    _queue(router.ingress, session, values, options)


def replay_withheld(router: ValueSources, session: Session) -> None:
    """Queue a session's withheld values, except those that a newer message has replaced."""
    while session.withheld:
        topic_filter, withheld = session.withheld.popitem()
        options = session.subscriptions.get(topic_filter)
        if withheld and options is not None:
            values = _initial_values(router, session, topic_filter, options)
            unchanged = [value for value in values if withheld.get(value.topic) == value.payload]
            _queue(router.ingress, session, unchanged, options)


def _initial_values(
    router: ValueSources, session: Session, topic_filter: str, options: int
) -> list[InitialValue]:
    matching = (
        *router.ingress.retained_matching(topic_filter),
        *router.sys_topics.matching(topic_filter),
    )
    values = [InitialValue(*fields) for fields in matching]
    if router.topic_bridge is None:
        return values
    return router.topic_bridge.initial_values(session, topic_filter, options, values)


def _queue(ingress: Ingress, session: Session, values: list[InitialValue], options: int) -> None:
    qos = options & QOS_MASK
    retained: list[SessionMessage] = []
    for topic, payload, published, own in values:
        if forbidden_character(topic):  # accepted by an older device
            continue
        retain = 0 if own is None and ingress.is_leased(topic) else FLAG_RETAIN
        flags, content = min(qos, published) << 1 | retain, payload
        if session.mqtt5:
            forwarded_properties = ingress.retained_properties(topic) if own is None else own
            flags, content = with_properties(flags, payload, forwarded_properties, (options,))
        retained.append((flags, string_field(topic), content))
    session.replay(retained)
