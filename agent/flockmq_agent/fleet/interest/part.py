"""The part that tells the node which latest values this device needs, and exchanges such values as datagrams."""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.reports.fields import DatagramStatus
from flockmq_agent.fleet.interest.wanted import wanted_topics
from flockmq_broker.api.node import DatagramClient, DatagramServer

if TYPE_CHECKING:
    from flockmq_agent.core.parts.base import PartTasks
    from flockmq_agent.core.parts.context import PartContext

__all__ = ["InterestPart"]

RENEW_S: Final = 1.0
"""How often the wishes are derived again."""
WISH_NS: Final = 60_000_000_000
"""How long a wish outlasts its reason, or a time without links. In a dead spot all observers vanish, and are needed at
once afterwards."""


class InterestPart(Part):
    """The wishes and datagrams of a device with an identity."""

    def __init__(self, context: PartContext) -> None:
        assert context.tls is not None
        self._context, self._tls = context, context.tls
        self._client = DatagramClient(context.node, context.calls, context.tls)
        self._server: DatagramServer | None = None
        self._without_room: dict[str, str] = {}

    async def start(self) -> None:
        self._server = DatagramServer(self._context.node, self._context.calls, self._tls)

    def runs(self) -> PartTasks:
        return {"wishes": self._keep_wishing, "datagrams": self._client.run}

    async def stop(self) -> None:
        if self._server is not None:
            self._server.close()

    def report(self, report: dict[str, Any]) -> None:
        sender, receiver = self._context.node.datagram_sender, self._context.node.datagram_receiver
        origins = self._without_room | self._client.states()
        report["datagrams"] = DatagramStatus(
            origins, sender.refused + receiver.refused, sender.left_out
        )

    async def _keep_wishing(self) -> None:
        assert self._server is not None
        node, world, config = self._context.node, self._context.world, self._context.config
        while True:
            self._server.judge_again()
            now_ns, self._without_room = time.monotonic_ns(), {}
            if not node.links.reachable():
                node.wishes.renew_all(now_ns + WISH_NS)
            for origin, topic in (
                *wanted_topics(world, config.command, now_ns),
                *node.subscribed_leases(),
            ):
                if origin != node.device and not node.wishes.add(origin, topic, now_ns + WISH_NS):
                    self._without_room[origin] = "this device wants values from too many others"
            await asyncio.sleep(RENEW_S)
