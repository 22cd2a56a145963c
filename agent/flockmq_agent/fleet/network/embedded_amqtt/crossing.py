"""Decides which topics cross between amqtt and the mesh: by `in` and `out`, and by the rights of the device's user.

The plugins are asked as if the device were a client with the id `flockmq`, which subscribes to the filters of `in` and
publishes what `out` matches. That is how release 0.6.0 limited it.
"""

from __future__ import annotations

import secrets
import time
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from amqtt.contexts import Action
from amqtt.session import Session

from flockmq_agent.core.config.tables.amqtt import EVERYTHING
from flockmq_broker.api.node import LINKS, Outward
from flockmq_broker.api.runtime import get_logger, root_reason
from flockmq_broker.api.topics import topic_matcher

if TYPE_CHECKING:
    from collections.abc import Callable

    from amqtt.plugins.manager import PluginManager

    from flockmq_agent.core.config.tables.amqtt import AmqttConfig
    from flockmq_agent.core.config.tables.brokers import CrossingConfig, Crossings

__all__ = [
    "CLIENT_ID",
    "DeviceUser",
    "TopicFilters",
    "TopicRights",
    "admits_strangers",
    "stays_in_amqtt",
]

logger = get_logger(__name__)

CLIENT_ID: Final = "flockmq"
"""The client id under which plugins see the device and the fleet's messages."""
_LOCAL: Final = "local/"
_TOPICS_MAX: Final = 8192
"""Topics whose decisions are cached; a fleet of 100 devices has about 1,500."""
_DECISION_S: Final = 1.0
"""How long the plugins' decisions about the device's user are cached, since rights may change."""


def stays_in_amqtt(topic: str) -> bool:
    """Return whether a topic or filter is one that each broker has for itself."""
    return topic.startswith("$") or topic.partition("/")[0] == LINKS


class TopicFilters:
    """The filters of `in` and `out`. Any thread may use them.

    The topics below `local/` can release a robot, and never crossed in release 0.6.0. So they cross only by a filter
    that names them, or by the default filters if no listener `is_public`.
    """

    def __init__(self, table: AmqttConfig, *, is_public: bool) -> None:
        self._table = table
        self._inward = _matchers(table.inward, is_public=is_public)
        self._outward = _matchers(table.outward, is_public=is_public)
        self.outward = lru_cache(_TOPICS_MAX)(self._find_outward)
        """Returns how a topic is passed to amqtt; None if it is not."""

    def inward(self, topic: str) -> list[tuple[str, int]]:
        """Return the filters of `in` that match a topic, each with its highest QoS."""
        return [
            (each.filter, _qos_max(each, self._table.inward))
            for matches, each in self._inward
            if matches(topic) and not stays_in_amqtt(topic)
        ]

    def is_retained_in_amqtt(self, topic: str) -> bool:
        """Return whether amqtt retains all messages on a topic, which it does only if they cross one way."""
        is_wanted = any(each.retain and matches(topic) for matches, each in self._outward)
        return is_wanted and not self.inward(topic)

    def _find_outward(self, topic: str) -> Outward | None:
        matching = [each for matches, each in self._outward if matches(topic)]
        if not matching or stays_in_amqtt(topic):
            return None
        qos = max(_qos_max(each, self._table.outward) for each in matching)
        return Outward(qos, is_kept=any(each.keep for each in matching))


def _matchers(
    entries: Crossings, *, is_public: bool
) -> list[tuple[Callable[[str], object], CrossingConfig]]:
    def matcher(topic_filter: str) -> Callable[[str], object]:
        matches = topic_matcher(topic_filter)
        if topic_filter.startswith(_LOCAL) or (entries is EVERYTHING and not is_public):
            return matches
        return lambda topic: matches(topic) and not topic.startswith(_LOCAL)

    return [(matcher(each.filter), each) for each in entries]


def _qos_max(entry: CrossingConfig, entries: Crossings) -> int:
    return 2 if entries is EVERYTHING else entry.qos


class DeviceUser:
    """The device as a user of amqtt's plugins. It is used in amqtt's thread.

    Without `username`, it has the rights of an anonymous client, or all rights if the plugins admit no such client.
    """

    def __init__(
        self, rights: TopicRights, filters: TopicFilters, name: str | None, passwords: list[str]
    ) -> None:
        self._rights = rights
        self._filters = filters
        self._name = name
        self._passwords = passwords
        self._session: Session | None = None
        """The session whose rights count; None if no rights limit the device."""
        self.is_refused = False
        """Whether the plugins refuse its password, so that nothing crosses."""
        self._entering: dict[str, int | None] = {}
        self._leaving: dict[str, bool] = {}
        self._expires_s = 0.0

    async def identify(self) -> None:
        """Present the user to the authentication plugins, which may attach its rights to the session."""
        for password in self._passwords or (None,):
            session = _session(CLIENT_ID, self._name, password)
            if is_admitted := await _is_admitted(self._rights.plugins, session):
                break
        self._session = session if is_admitted or self._name is not None else None
        self.is_refused = bool(self._passwords) and not is_admitted
        self._expires_s = 0.0

    def _expire_decisions(self) -> None:
        if (now_s := time.monotonic()) > self._expires_s:
            self._entering.clear()
            self._leaving.clear()
            self._expires_s = now_s + _DECISION_S

    async def entering_qos(self, topic: str) -> int | None:
        """Return the highest QoS at which a topic enters the mesh; None if it does not."""
        self._expire_decisions()
        if topic in self._entering:
            return self._entering[topic]
        allowed = [
            qos
            for topic_filter, qos in self._filters.inward(topic)
            if await self._may(Action.SUBSCRIBE, topic_filter)
            and await self._may(Action.RECEIVE, topic)
        ]
        self._entering[topic] = qos = max(allowed, default=None)
        return qos

    async def may_leave(self, topic: str) -> bool:
        """Return whether the mesh's messages on a topic reach amqtt's clients."""
        self._expire_decisions()
        if topic in self._leaving:
            return self._leaving[topic]
        leaves = self._filters.outward(topic) is not None and await self._may(Action.PUBLISH, topic)
        self._leaving[topic] = leaves
        return leaves

    async def _may(self, action: Action, topic: str) -> bool:
        if self.is_refused:
            return False
        return self._session is None or await self._rights.may(self._session, action, topic)


class TopicRights:
    """Asks the topic plugins as amqtt does. A plugin that fails allows nothing, and its failure is counted."""

    def __init__(self, plugins: PluginManager) -> None:
        self.plugins = plugins
        self.failures = 0
        self.last_failure = ""

    async def may(self, session: Session, action: Action, topic: str) -> bool:
        """Return whether a session may publish on, subscribe to or receive a topic."""
        if not self.plugins.is_topic_filtering_enabled():
            return True
        try:
            answers = await self.plugins.map_plugin_topic(
                session=session, topic=topic, action=action
            )
        except Exception as error:  # noqa: BLE001 - a plugin may raise anything
            self.failures += 1
            self.last_failure = root_reason(error)
            logger.warning("a plugin of amqtt has failed: %s", self.last_failure)
            return False
        return all(answers.values())


async def admits_strangers(plugins: PluginManager) -> bool:
    """Return whether the plugins accept a client without a login, or with an invented one."""
    for login in (None, secrets.token_hex(8)):
        if await _is_admitted(plugins, _session("flockmq-check", login, login)):
            return True
    return False


def _session(client_id: str, name: str | None, password: str | None) -> Session:
    session = Session()
    session.client_id, session.username, session.password = client_id, name, password
    session.remote_address = "127.0.0.1"
    return session


async def _is_admitted(plugins: PluginManager, session: Session) -> bool:
    try:
        answers = await plugins.map_plugin_auth(session=session)
    except Exception as error:  # noqa: BLE001 - a plugin that needs its database does check logins
        logger.debug("amqtt's plugins cannot judge a login yet: %s", root_reason(error))
        return False
    return {bool(each) for each in answers.values() if each is not None} == {True}
