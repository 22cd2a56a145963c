"""`PluginAuthorizer`: asks amqtt's plugins about logins and topics, for `[broker] plugins` and `[amqtt]` alike.

Decides: how the answers are combined, which is as in amqtt's broker, and what a failure means. A plugin that raises an
exception or does not answer in time has decided nothing: it admits nobody, and neither grants nor withdraws a right.

Assumes: the node's event loop; the plugins have their own. On failure: `PluginFailedError`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from amqtt.contexts import Action

from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.time_limits import time_limit
from flockmq_broker.base.values.redaction import root_reason
from flockmq_broker.server.admission.topic_access import PluginFailedError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Mapping

    from amqtt.plugins.manager import PluginManager
    from amqtt.session import Session

    from flockmq_broker.server.statistics import Counters

logger = get_logger(__name__)


class PluginAuthorizer:
    """The authentication and topic-access plugins of one plugin manager.

    Args:
        manager: amqtt's plugin manager.
        call: Runs a coroutine in the plugins' thread.
        counters: Count the failures.
        login_s: Timeout for an answer about a login.
        topic_s: Timeout for an answer about a topic, or a probe.
    """

    def __init__(
        self,
        manager: PluginManager,
        call: Callable[[Coroutine[Any, Any, Any]], Awaitable[Any]],
        counters: Counters,
        *,
        login_s: float,
        topic_s: float,
    ) -> None:
        self._manager = manager
        self._call = call
        self._counters = counters
        self._login_s = login_s
        self._topic_s = topic_s
        self._last_failure = ""

    async def admits(self, client: Session, *, is_probe: bool = False) -> bool:
        """Return whether a client may connect: at least one plugin must accept it, and none refuse.

        A probe is a login that the device has made up. Many plugins cannot handle one, so its failure is not reported.
        """
        request = self._manager.map_plugin_auth(session=client)
        if is_probe:  # the device's start waits for it
            answers = await self._ask(request, self._topic_s, None)
        else:
            answers = await self._ask(request, self._login_s, client)
        decided = [answer for answer in answers if answer is not None]
        return bool(decided) and all(decided)

    async def may(self, client: Session, action: str, topic: str) -> bool:
        """Return whether all plugins let a client `subscribe` to, `publish` to or `receive` from a topic."""
        request = self._manager.map_plugin_topic(session=client, topic=topic, action=Action(action))
        return all(
            await self._ask(request, self._topic_s, client, f", when asked about {topic[:80]!r}")
        )

    def report(self, client_id: str, failure: str, occasion: str = "") -> None:
        """Count a failure, and log it unless it repeats the last one, since clients could fill the log."""
        if failure != self._last_failure:
            self._last_failure = failure
            logger.error("an amqtt plugin failed for client %s: %s%s", client_id, failure, occasion)
        self._counters.plugin_failures += 1
        self._counters.last_plugin_failure = failure + occasion

    async def _ask(
        self,
        request: Coroutine[Any, Any, Mapping[object, object]],
        timeout_s: float,
        reported: Session | None,
        occasion: str = "",
    ) -> list[object]:
        """Return the plugins' answers: true, false, or None where a plugin does not decide."""
        try:
            async with time_limit(timeout_s) as deadline:
                return list((await self._call(request)).values())
        except Exception as error:  # noqa: BLE001 - a plugin may raise anything
            is_late = deadline.expired()
            failure = f"no answer within {timeout_s:g} s" if is_late else root_reason(error)
        if reported is not None:
            self.report(reported.client_id, failure, occasion)
        raise PluginFailedError(failure)
