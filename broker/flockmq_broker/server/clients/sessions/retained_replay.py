"""Sends a session the retained messages that match a filter."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mqtt.client_packets import (
    QOS_MASK,
)
from flockmq_broker.mqtt.packets import (
    FLAG_RETAIN,
    string_field,
)
from flockmq_broker.server.clients.amqtt_interface import InitialValue
from flockmq_broker.server.clients.queues.routed_message import with_properties
from flockmq_broker.topics.topic_names import forbidden_character

if TYPE_CHECKING:
    from flockmq_broker.server.clients.amqtt_interface import CrossingHooks
    from flockmq_broker.server.clients.queues.message_queue import SessionMessage
    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.server.clients.sys_topics import SysTopics
    from flockmq_broker.server.ingress import Ingress


def replay_retained(
    ingress: Ingress,
    sys_topics: SysTopics,
    crossing: CrossingHooks | None,
    session: Session,
    topic_filter: str,
    options: int,
) -> None:
    """Queue the mesh's and the broker's own retained messages, as a subscription with these options gets them."""
    found = (*ingress.retained_matching(topic_filter), *sys_topics.matching(topic_filter))
    values = [InitialValue(*each) for each in found]
    if crossing is not None:
        values = crossing.initial_values(session, topic_filter, options, values)
    qos = options & QOS_MASK
    retained: list[SessionMessage] = []
    for topic, payload, published, own in values:
        if forbidden_character(topic):  # accepted by an older device
            continue
        retain = 0 if own is None and ingress.is_leased(topic) else FLAG_RETAIN
        flags, content = min(qos, published) << 1 | retain, payload
        if session.mqtt5:
            passed_on = ingress.retained_properties(topic) if own is None else own
            flags, content = with_properties(flags, payload, passed_on, (options,))
        retained.append((flags, string_field(topic), content))
    session.replay(retained)
