"""Applies a client's present topic rights to what its session already has.

Refused subscriptions are suspended (`admission/refused_rights.py`), and the plugins are asked again for as long as the
client stays connected. Waiting messages that no subscription matches are dropped; `backlogs.py` does the same for those
in the delivery log.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import cache, partial
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.server.admission.topic_access import RECEIVE, SUBSCRIBE, PluginFailedError
from flockmq_broker.server.clients.shared_subscriptions.filters import matched_filter
from flockmq_broker.topics.topic_names import topic_matcher

if TYPE_CHECKING:
    from flockmq_broker.server.admission.topic_access import TopicAccess
    from flockmq_broker.server.clients.routing.router import Router
    from flockmq_broker.server.clients.sessions.session import Session

logger = get_logger(__name__)

_BACKOFF: Final = 1.1
"""Growth of the interval at which a confirmed refusal is asked about. A right then returns within about a tenth of the
time for which it was gone, and at most after `plugin_outage_s`."""


async def restrict_session(router: Router, name: str, access: TopicAccess) -> None:
    """Withhold what its client may not get in the session with this name, if there is one.

    The session may change while the answers are awaited. On return it has nothing that was not checked.

    Raises:
        PluginFailedError: A plugin failed.
    """
    answers: dict[tuple[str, str], bool] = {}
    while (session := router.sessions.get(name)) is not None:
        unanswered = [question for question in _questions(session) if question not in answers]
        if not unanswered:
            _restrict(router, session, access, answers)
            return
        for question in unanswered:
            answers[question] = await access.decide(*question)


def review_refusals(router: Router, session: Session, access: TopicAccess) -> None:
    """Keep asking about what `restrict_session` has withheld from a connected client, until nothing is left."""
    if _has_refusals(session, access) and access.review is None:
        access.review = start_task(_review(router, session, access), "checking refused rights")


async def _review(router: Router, session: Session, access: TopicAccess) -> None:
    limits = router.limits
    interval_s = limits.plugin_retry_s
    while _has_refusals(session, access):
        await asyncio.sleep(interval_s)
        access.forget_decisions()
        with suppress(PluginFailedError):
            await restrict_session(router, session.client_id, access)
        if access.refused.is_in_doubt:
            interval_s = limits.plugin_retry_s
        else:
            interval_s = min(interval_s * _BACKOFF, limits.plugin_outage_s)
    access.review = None


def _has_refusals(session: Session, access: TopicAccess) -> bool:
    refused = access.refused
    return refused.is_in_doubt or any(
        topic_filter in session.subscriptions for topic_filter in refused.filters
    )


def _questions(session: Session) -> list[tuple[str, str]]:
    """Return the actions and topics that decide about a session's subscriptions and its messages in flight."""
    filters = [(SUBSCRIBE, matched_filter(topic_filter)) for topic_filter in session.subscriptions]
    sent = session.window.topics()
    return filters + [(action, topic) for topic in sent for action in (SUBSCRIBE, RECEIVE)]


def _is_subscribed(subscriptions: dict[str, int], suspended: set[str], topic: str) -> bool:
    """Return whether a topic matches a subscription that is not suspended."""
    return any(
        topic_filter not in suspended and topic_matcher(matched_filter(topic_filter))(topic)
        for topic_filter in subscriptions
    )


def _restrict(
    router: Router, session: Session, access: TopicAccess, answers: dict[tuple[str, str], bool]
) -> None:
    filters, refused = session.subscriptions, access.refused
    denied = [
        topic_filter
        for topic_filter in filters
        if not answers[SUBSCRIBE, matched_filter(topic_filter)]
    ]
    has_changed = _suspend(session, refused.filters, denied)
    access.is_subscribed = partial(_is_subscribed, filters, refused.filters)
    # A delivery that has begun is completed after an UNSUBSCRIBE (3.10.4-3), so only the rights can end it.
    forbidden = {
        topic
        for topic in session.window.topics()
        if not answers[RECEIVE, topic]
        or not (answers[SUBSCRIBE, topic] or access.is_subscribed(topic))
    }
    if access.asks_plugins:  # nothing else refuses subscriptions, or by mistake
        refused.note_round(denied, forbidden, allows_some=any(answers.values()))
        session.keep_waiting(cache(partial(router.backlogs.is_subscribed, session)))
    if not refused.is_in_doubt:
        session.window.keep(lambda topic: topic not in forbidden)
    if session.access is access:  # otherwise the client is still arriving
        access.is_blocked = False
        session.resend()
        if has_changed:
            # Work queues count their members again.
            router.shared_subscriptions.client_connected(session)
    router.flush_session(session)


def _suspend(session: Session, suspended: set[str], denied: list[str]) -> bool:
    """Suspend these subscriptions of a session, and no others. Return whether that has changed anything."""
    before = set(suspended)
    suspended.difference_update(session.subscriptions)
    suspended.update(denied)
    if new := suspended - before:
        logger.warning(
            "%s gets no messages for %d subscriptions while a plugin refuses them, such as %r",
            session.client_id, len(new), min(new)[:80],
        )  # fmt: skip
    return suspended != before
