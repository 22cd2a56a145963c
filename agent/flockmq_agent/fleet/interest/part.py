"""The part that tells the node which latest values this device needs, and exchanges such values as datagrams."""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.reports.fields import DatagramStatus

if TYPE_CHECKING:
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.fleet.interest.floor_interest import FloorInterest
    from flockmq_broker.api.node import DatagramClient, DatagramServer
    from flockmq_broker.api.topics import Delivered

RENEW_S: Final = 1.0
"""How often the interests are derived again."""


class InterestPart(Part):
    """The interests and datagrams of a device. Without a transport, it only waits until the site has a floor."""

    def __init__(self, context: PartContext) -> None:
        self._context = context
        self._interest: FloorInterest | None = None
        self._has_floor = asyncio.Event()
        self._client: DatagramClient | None = None
        self._server: DatagramServer | None = None

    def listens(self) -> Listeners:
        return {"tracks": self._on_report}

    def reads(self, topic: str) -> bool:
        return "/tracks/" in topic if self._interest is None else self._interest.reads(topic)

    async def start(self) -> None:
        node, calls, tls = self._context.node, self._context.calls, self._context.tls
        if tls is not None:
            from flockmq_broker.api.node import UdpTransport  # noqa: PLC0415 - only devices with an identity need it

            node.datagrams.transport = UdpTransport(node, tls)
        if (transport := node.datagrams.transport) is not None:
            from flockmq_broker.api.node import DatagramClient, DatagramServer  # noqa: PLC0415 - as above

            self._client = DatagramClient(node, calls, transport)
            self._server = DatagramServer(node, calls, transport)

    def runs(self) -> PartTasks:
        return {"wishes": self._keep_interests_current} | (
            {"datagrams": self._client.run} if self._client else {}
        )

    async def stop(self) -> None:
        if self._server is not None:
            self._server.close()

    def report(self, report: dict[str, Any]) -> None:
        node = self._context.node
        if node.demand.muted_topics:
            report["sampled_topics"] = node.demand.muted_topics
        if self._client is not None:
            sender, receiver = node.datagrams.sender, node.datagrams.receiver
            without_room = sorted(self._interest.without_room) if self._interest else []
            origins = dict.fromkeys(
                without_room, "this device needs values from too many other devices"
            )
            liveness = self._context.world.liveness
            lost = liveness.peers.frozen().keys() - liveness.alive(time.monotonic_ns())
            origins |= {
                name: why_not
                for name, why_not in self._client.states().items()
                if not (why_not and name in lost)  # nothing comes over TCP either
            }
            report["datagrams"] = DatagramStatus(
                origins, sender.refused + receiver.refused, sender.left_out
            )

    def _on_report(self, message: Delivered, _: object) -> None:
        if self._interest is None:
            self._has_floor.set()
        else:
            self._interest.on_report(message.topic, message.origin)

    async def _keep_interests_current(self) -> None:
        if self._client is None:
            await self._has_floor.wait()
        from flockmq_agent.fleet.interest.floor_interest import FloorInterest  # noqa: PLC0415 - most sites have no floor

        self._interest = self._interest or FloorInterest(self._context)
        while True:
            if self._server is not None:
                self._server.recheck_certificates()
            self._interest.renew()
            await asyncio.sleep(self._context.node.seconds_to_tick(RENEW_S))
