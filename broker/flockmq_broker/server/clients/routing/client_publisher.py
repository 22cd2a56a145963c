"""Passes clients' publishes to the node, if `acl/permissions.py` and the topic-access plugins allow them.

Only a bridge may report the state of its connection below BRIDGE_STATES, as in Mosquitto; these messages stay on the
device. Plugins of the broker have the rights of a program on the device. Refusals are counted, and returned as reason
codes.
"""

from typing import TYPE_CHECKING

from flockmq_broker.base.errors import InvalidOperation, PublishForbidden
from flockmq_broker.base.logs import get_logger
from flockmq_broker.mqtt.reason_codes import (
    IMPLEMENTATION_ERROR,
    NOT_AUTHORIZED,
    SUCCESS,
    TOPIC_NAME_INVALID,
)
from flockmq_broker.mqtt.topic_filters import first_level, topic_problem
from flockmq_broker.mqtt.user_properties.alert import read_mark
from flockmq_broker.mqtt.user_properties.sender import with_sender
from flockmq_broker.security.acl.permissions import client_may_publish
from flockmq_broker.security.acl.rights import Right, may
from flockmq_broker.security.identity.member import Identity
from flockmq_broker.server.admission.topic_access import PUBLISH
from flockmq_broker.server.clients.sessions.session import Session
from flockmq_broker.server.clients.sessions.trie import LINKS
from flockmq_broker.server.ingress import Ingress, MessageSource
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.statistics import Counters
from flockmq_broker.topics.clients_topic import CLIENTS_TOPIC
from flockmq_broker.topics.device_topics import RELEASE_TOPIC

if TYPE_CHECKING:
    from flockmq_broker.server.clients.amqtt_interface import TopicBridgeHooks

logger = get_logger(__name__)

BRIDGE_STATES = "$SYS/broker/connection/"
_SHOWN_CHARACTERS = 80  # length to which a forbidden topic is truncated in the statistics


def _publisher(session: Session | None) -> str:
    """Describe a publisher, for logs and status output. None stands for a plugin."""
    return "a plugin" if session is None else session.client.described(session.client_id)


class ClientPublisher:
    """Publishes for the clients of one broker.

    Args:
        ingress: The node.
        device: This device's name.
        limits: The broker's limits.
        counters: Counts refusals.
        sessions: All sessions, whose caches share a limit.
        secured: Whether the fleet has identities.
    """

    def __init__(
        self,
        ingress: Ingress,
        device: str,
        limits: Limits,
        counters: Counters,
        sessions: dict[str, Session],
        *,
        secured: bool,
    ) -> None:
        self._ingress = ingress
        self._device = device
        self._limits = limits
        self._counters = counters
        self._sessions = sessions
        self._secured = secured
        self.topic_bridge: TopicBridgeHooks | None = None  # takes the messages of amqtt's clients
        self.publishing: Session | None = None  # the session that is publishing right now
        # By clock: the publishers of messages that the mesh has not routed back yet, if they may skip their own
        # messages (No Local, or a bridge).
        self.own: dict[int, str] = {}
        # The sessions with messages that the mesh may not have routed back yet. They include those in `own`.
        self.unrouted: set[Session | None] = set()

    def publish(
        self,
        session: Session | None,
        topic: str,
        payload: bytes,
        qos: int,
        *,
        retained: bool,
        properties: bytes = b"",
        since_ns: int = 0,
    ) -> int:
        """Pass a client's publish to the node; `session` is None for a plugin. Returns the reason code for its client.

        A forbidden publish is counted and dropped: one on a topic under `mesh/` or starting with `$`, one on a topic
        that the client may not write, or a manifest that no operator has signed. An MQTT 3.1.1 client still gets its
        acknowledgement, since the only alternative in that version is to disconnect it (3.3.5). For a refused
        operation, `Session.remark` has the reason and the remedy.

        Raises:
            OperationPending: See `Ingress.client_publish`.
            Refused: The node is full; nothing was published.
            AccessUndecidedError: The topic-access plugins must be asked first.
        """
        if (
            session is None
            or topic not in session.writable_topics
            or (properties and read_mark(properties) is not None)
        ):
            deletes = retained and not payload
            if not self.may_publish(session, topic, properties, deletes=deletes):
                return TOPIC_NAME_INVALID if topic_problem(topic) else NOT_AUTHORIZED
        if topic.startswith(RELEASE_TOPIC):
            properties = with_sender(properties, _publisher(session))
        self.publishing = session
        try:
            if self.topic_bridge is None or session is None or session.client.amqtt is None:
                clock = self._ingress.client_publish(
                    topic, payload, qos, retained=retained, properties=properties, since_ns=since_ns
                )
            else:
                clock = self.topic_bridge.publish(
                    session, topic, payload, qos, retained, properties, since_ns
                )
            if clock:
                self.unrouted.add(session)
                if session is not None and session.skips_own:
                    self.own[clock] = session.client_id
        except InvalidOperation as rejection:
            if session is not None:
                session.remark = str(rejection)
            return IMPLEMENTATION_ERROR
        except PublishForbidden as error:
            self._count_forbidden(session, topic, f": {error}")
            return NOT_AUTHORIZED
        finally:
            self.publishing = None
        return SUCCESS

    def forget_routed(self) -> None:
        """Forget who has published this turn's messages, now that all of them are routed."""
        self.own.clear()
        self.unrouted.clear()

    def count_invalid(self, session: Session | None, problem: str) -> None:
        """Count a publish that cannot be forwarded, and log it unless the reason repeats the last one."""
        self._counters.unfit += 1
        reason = f"{problem}, by {_publisher(session)}"
        if reason != self._counters.last_unfit:
            logger.warning("dropping a publish: %s", reason)
        self._counters.last_unfit = reason

    def _count_forbidden(self, session: Session | None, topic: str, why: str = "") -> None:
        self._counters.forbidden += 1
        shown = topic[:_SHOWN_CHARACTERS]
        self._counters.last_forbidden = f"{shown} by {_publisher(session)}{why}"

    def may_publish(
        self,
        session: Session | None,
        topic: str,
        properties: bytes = b"",
        *,
        deletes: bool = False,
    ) -> bool:
        """Return whether a client may publish to a topic, and count a refusal."""
        reports_state = (
            session is not None and session.is_bridge and topic.startswith(BRIDGE_STATES)
        )
        is_of_links = first_level(topic) == LINKS
        # At amqtt's port these are ordinary topics, or requests to its plugins. Neither enters the fleet.
        topic_bridge = (
            None if session is None or session.client.amqtt is None else self.topic_bridge
        )
        is_private = topic_bridge is not None and (is_of_links or topic_bridge.is_request(topic))
        if not (reports_state or is_private) and (
            topic[:1] == "$" or is_of_links or topic == CLIENTS_TOPIC
        ):
            self._counters.ignored += 1
            return False
        problem = topic_problem(topic)
        # A retained value that an older device accepted on an invalid topic can still be deleted.
        if problem and not (deletes and any(self._ingress.retained_matching(topic))):
            self.count_invalid(session, problem)
            return False
        marked = bool(properties) and read_mark(properties) is not None
        for who in (None,) if session is None else session.client.identities(self._device):
            if reports_state or is_private:
                allowed = self._has(who, Right.OTHER if is_private else Right.LOCAL)
            else:
                allowed = client_may_publish(topic, self._device, who, secured=self._secured)
            if not allowed or (marked and not self._has(who, Right.ALERTS)):
                why = (
                    ": its property `alert` is reserved for messages that rules send"
                    if allowed
                    else ""
                )
                self._count_forbidden(session, topic, why)
                return False
        return session is None or self._is_writable(session, topic, remember=not problem)

    def has_right(self, session: Session, right: Right) -> bool:
        """Return whether the roles of a session's client give it a right."""
        return all(self._has(who, right) for who in session.client.identities(self._device))

    def _has(self, who: Identity | None, right: Right) -> bool:
        return may(who, right, self._device, secured=self._secured)

    def _is_writable(self, session: Session, topic: str, *, remember: bool) -> bool:
        """Check what ACL and plugins decide about a topic that is otherwise allowed, and cache a positive result."""
        if session.access is not None and not session.access.may_publish(topic):
            refuser = session.access.refuser(PUBLISH, topic)
            self._count_forbidden(session, topic, f": {refuser} does not allow it")
            return False
        if not remember:
            return True
        sizes = (len(other.writable_topics) for other in self._sessions.values())
        if self._limits.is_cache_full(topic, len(session.writable_topics), sizes):
            session.writable_topics.clear()
        session.writable_topics.add(topic)
        return True

    def is_own(self, session: Session, source: MessageSource | None) -> bool:
        """Return whether the message being delivered was published by this session's own client."""
        # The message may be routed during its publish call.
        if self.publishing is not None and self.publishing.skips_own:
            return session is self.publishing
        return (
            source is not None
            and source[0] == self._device
            and self.own.get(source[1]) == session.client_id
        )
