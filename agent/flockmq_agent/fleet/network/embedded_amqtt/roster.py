"""`Roster`: shows amqtt's clients to the node, for the status, the page and traces.

Assumes: copying a dictionary or a set is atomic, so the node's thread may do it while amqtt's thread goes on. The
status therefore never waits for a plugin.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from amqtt.contexts import Action

from flockmq_broker.api.node import Guest, GuestSubscription
from flockmq_broker.api.topics import topic_matcher

if TYPE_CHECKING:
    from flockmq_agent.fleet.network.embedded_amqtt.broker import FleetBroker
    from flockmq_broker.api.runtime import LoopThread

__all__ = ["Roster"]

_ANSWER_S: Final = 1.0
"""How long a trace waits for the plugins. `flockmq trace` waits three seconds for the device."""


class Roster:
    """Implements `Guests` for one amqtt broker."""

    def __init__(self, broker: FleetBroker, thread: LoopThread) -> None:
        self._broker = broker
        self._thread = thread

    def count_connected(self) -> int:
        """Return the number of connected clients."""
        return len(self._broker.table.owners)

    def describe(self) -> list[Guest]:
        """Return the connected clients, and the persistent sessions of absent ones."""
        return [
            Guest(
                each.name,
                f"{each.session.username or 'a client'} at amqtt's port",
                each.outbox.is_connected,
                frozenset(each.topics),
                frozenset(each.filters),
                each.outbox.waiting,
                each.lost,
            )
            for each in self._broker.table.clients.copy().values()
            if each.outbox.is_connected or not each.session.clean_session
        ]

    async def subscribers(self, topic: str) -> dict[str, GuestSubscription]:
        """Return the subscriptions that match a topic, with the plugins' decisions."""
        try:
            async with asyncio.timeout(_ANSWER_S):
                return await self._thread.call(self._ask_plugins(topic))
        except TimeoutError:
            blocked = GuestSubscription(0, "waits for amqtt or its plugins, which do not answer")
            return {
                guest.name: blocked
                for guest in self.describe()
                if any(topic_matcher(each)(topic) for each in guest.filters)
            }

    async def _ask_plugins(self, topic: str) -> dict[str, GuestSubscription]:
        broker, found = self._broker, {}
        for client, qos in broker.routing.subscribers(topic):
            refusal = ""
            if not await broker.user.may_leave(topic):
                refusal = "is at amqtt's port, which the topic does not reach; see out and username in [amqtt]"
            elif not await broker.rights.may(client.session, Action.RECEIVE, topic):
                refusal = "may not read the topic: a plugin of amqtt does not allow it"
            found[client.name] = GuestSubscription(qos, refusal)
        return found
