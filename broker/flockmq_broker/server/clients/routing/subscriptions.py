"""Adds and removes the subscriptions of sessions, within their limits."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from flockmq_broker.base.errors import Refused
from flockmq_broker.base.logs import get_logger
from flockmq_broker.mqtt.client_packets import (
    NO_LOCAL,
    QOS_MASK,
    RETAIN_HANDLING_SHIFT,
    SEND_RETAINED_IF_NEW,
)
from flockmq_broker.mqtt.packets import (
    SUBACK_REFUSED,
)
from flockmq_broker.mqtt.topic_filters import first_level, is_valid_filter
from flockmq_broker.server.clients.sessions.eviction import abandoned_with_many_filters
from flockmq_broker.server.clients.sessions.past_subscriptions import (
    PastReplay,
    live_filter,
)
from flockmq_broker.server.clients.sessions.timestamps import start_timestamps
from flockmq_broker.server.clients.sessions.trie import LINKS
from flockmq_broker.server.clients.shared_subscriptions.filters import PREFIX, matched_filter
from flockmq_broker.storage.delivery_log.losses import LossCause
from flockmq_broker.topics.timestamps import CLOCK_TOPIC
from flockmq_broker.topics.topic_names import asks_for_past

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.server.clients.routing.router import Router
    from flockmq_broker.server.clients.sessions.session import Session

logger = get_logger(__name__)

MEMBERSHIP_S = 7 * 86_400
"""How long an absent program remains a member of a work queue: longer than a weekend. The value is an estimate."""
# Filters that a command of flockmq gets even if the trie is full, so that `flockmq status` can name the cause.
_COMMAND_FILTERS = 64


def subscribe(router: Router, session: Session, topic_filter: str, options: int) -> int:
    """Subscribe a session and send it the retained messages; returns the code for the SUBACK.

    Subscribing to the same filter again replaces the options, and sends the retained messages again (3.8.4),
    unless the client has asked for fewer. The options are those of MQTT 5; in MQTT 3.1.1 there is only the QoS.
    For filters that begin in the past, see `past_subscriptions.py`.
    """
    topic_bridge = None if session.client.amqtt is None else router.topic_bridge
    if topic_bridge is not None and (problem := topic_bridge.filter_problem(session, topic_filter)):
        router.counters.subscriptions_refused += 1
        _remark(router, session, f"{topic_filter[:80]!r} is refused: {problem}")
        return SUBACK_REFUSED
    past: PastReplay | None = None
    if asks_for_past(matched_filter(topic_filter)):
        try:
            past = router.backlogs.past_of(session, topic_filter, options)
        except ValueError as error:
            router.counters.subscriptions_refused += 1
            _remark(router, session, f"{topic_filter[:80]!r} is refused: {error}")
            return SUBACK_REFUSED
        if past.gaps:
            _remark(router, session, f"{topic_filter[:80]!r} is incomplete: {past.gaps}")
        topic_filter = past.topic_filter
    matched = matched_filter(topic_filter)
    is_usable = topic_bridge is not None or (
        is_valid_filter(matched) and first_level(matched) != LINKS
    )
    if not is_usable or (
        topic_filter not in session.subscriptions and not _find_room(router, session, topic_filter)
    ):
        router.counters.subscriptions_refused += 1
        return SUBACK_REFUSED
    is_new = topic_filter not in session.subscriptions
    if is_new:
        session.filter_levels += topic_filter.count("/") + 1
    handling = options >> RETAIN_HANDLING_SHIFT & 3
    options &= ~(3 << RETAIN_HANDLING_SHIFT)
    session.skips_own = session.skips_own or options & NO_LOCAL > 0
    is_changed = session.subscriptions.get(topic_filter) != options
    session.subscriptions[topic_filter] = options
    if is_changed and not session.clean:
        router.journal.record("subscribe", session.client_id, topic_filter, options)
        if router.migration is not None:
            router.migration.on_filter(session, topic_filter)
    if session.tracker is not None:
        session.tracker.on_subscribed(topic_filter)
    if session.access is not None:  # the plugins have just allowed it
        session.access.refused.filters.discard(topic_filter)
    add_filter(router, session, topic_filter, options)
    router.on_subscribed(topic_filter)
    if topic_filter == CLOCK_TOPIC:
        start_timestamps(session, router.flush_session)
    if topic_filter.startswith(PREFIX):
        return options & QOS_MASK
    if past is not None:
        if is_new or handling != SEND_RETAINED_IF_NEW:
            session.begin_past(past)
    elif handling == 0 or (handling == SEND_RETAINED_IF_NEW and is_new):
        _send_initial(router, session, topic_filter, options)
    return options & QOS_MASK


def _send_initial(router: Router, session: Session, topic_filter: str, options: int) -> None:
    """Queue the initial values of a subscription. A sample is sent only if no newer message follows it soon."""

    def send_sample(has_newer: bool) -> None:  # noqa: FBT001 - the node calls it by position
        if not has_newer and session.output is not None and topic_filter in session.subscriptions:
            router.replay(session, topic_filter, options)
            router.writes.touch(session)
            router.ingress.request_flush()

    if not router.ingress.defer_initial(topic_filter, send_sample):
        router.replay(session, topic_filter, options)


def unsubscribe(router: Router, session: Session, topic_filter: str) -> bool:
    """Remove a subscription. Returns False if there is none."""
    if topic_filter not in session.subscriptions:
        topic_filter = live_filter(topic_filter)
    if session.subscriptions.pop(topic_filter, None) is None:
        return False
    session.end_past(topic_filter)
    session.withheld.pop(topic_filter, None)
    session.filter_levels -= topic_filter.count("/") + 1
    if not session.clean:
        router.journal.record("unsubscribe", session.client_id, topic_filter)
        if router.migration is not None:
            router.migration.on_filter(session, topic_filter)
    if topic_filter.startswith(PREFIX):
        router.shared_subscriptions.unsubscribe(session, topic_filter)
    else:
        router.trie.remove(topic_filter, session)
    return True


def keep_membership(router: Router, name: str, topic_filter: str) -> Callable[[], None]:
    """Let a shared subscription collect messages for a program, even while the program is not running.

    Returns the function to call when the program leaves. The program then has a week to return.

    Raises:
        Refused: There are too many subscriptions.
    """
    session = router.sessions.get(name) or router.create_session(name, clean=False)
    router.records.on_resumed(session)  # a program names its session on purpose
    router.expiry.client_connected(session, MEMBERSHIP_S)
    if (
        topic_filter not in session.subscriptions
        and subscribe(router, session, topic_filter, 1) == SUBACK_REFUSED
    ):
        router.remove_session(session)
        raise Refused(f"there is no room for {topic_filter}: too many subscriptions")
    router.ingress.request_flush()
    return partial(router.expiry.client_left, session)


def add_filter(router: Router, session: Session, topic_filter: str, options: int) -> None:
    """Enter a filter in the trie, or in its shared subscription."""
    if topic_filter.startswith(PREFIX):
        router.shared_subscriptions.subscribe(session, topic_filter, options)
    else:
        router.trie.add(topic_filter, session, options)


def _remark(router: Router, session: Session, remark: str) -> None:
    """Report a problem with a filter in the SUBACK's reason string, and in the log, since MQTT 3.1.1 has none."""
    if remark != router.last_remark:
        logger.warning("the filter %s", remark)
    router.last_remark = session.remark = remark


def _find_room(router: Router, session: Session, topic_filter: str) -> bool:
    """Return whether another filter fits the limits, if necessary after evicting abandoned sessions."""
    limits, filters = router.limits, len(session.subscriptions)
    levels = session.filter_levels + topic_filter.count("/") + 1
    if (
        filters >= limits.subscriptions_per_session_max
        or levels > limits.subscription_levels_per_session_max
    ):
        _remark(router, session, f"is refused: {session.client_id} has too many filters")
        return False
    while _is_trie_full(router, topic_filter):
        output = session.output
        if output is not None and output.is_command and filters < _COMMAND_FILTERS:
            break
        if not make_room_for_filters(router):
            _remark(router, session, "is refused: all clients together have too many filters")
            return False
    return True


def make_room_for_filters(router: Router) -> bool:
    """Evict an abandoned session that has many filters. Return False if there is none."""
    absent = abandoned_with_many_filters(router.sessions.values(), router.limits)
    if absent is None:
        return False
    logger.warning(
        "removing the session of %s, which has not returned, to make room for filters",
        absent.client_id,
    )
    # Here, since `remove_session` may leave filters to a later turn.
    for topic_filter in absent.subscriptions:
        router.trie.remove(topic_filter, absent)
    router.evict(absent, LossCause.TOO_MANY_FILTERS)
    return True


def describe_full_trie(router: Router) -> str:
    """Name the client with the most filters, if no further filter fits; otherwise return an empty text."""
    if not router.sessions or not _is_trie_full(router, "+"):
        return ""
    largest = max(router.sessions.values(), key=lambda session: len(session.subscriptions))
    return (
        f"{largest.client_id} has {len(largest.subscriptions)} filters, more than any other client"
    )


def _is_trie_full(router: Router, topic_filter: str) -> bool:
    limits = router.limits
    return (
        ("+" in topic_filter and router.trie.shapes >= limits.subscription_shapes_max)
        or router.trie.count >= limits.subscriptions_max
        or router.trie.levels >= limits.subscription_levels_max
    )
