"""The base of all roles that run a device's node, without an agent."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

from bench.common.role import BenchRole
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.security.signing.strength import TagStrength
from flockmq_broker.security.trust import TlsAt, Trust
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.services.credentials import system_moment
from flockmq_broker.storage.store.state_store import Store

__all__ = ["NodeRole"]


class NodeRole(BenchRole):
    """Runs a node with the defaults of `flockmq run`, on a free port."""

    node: BrokerNode
    trust: Trust | None = None

    async def start_node(
        self,
        device: str,
        state: str,
        neighbours: list[list[Any]],
        identity: str | None = None,
        tags: str | None = None,
    ) -> int:
        """Start; return the port that neighbours dial. With the folder of an identity, links use mutual TLS."""
        tls = None
        if identity is not None:
            self.trust = Trust(Path(identity), system_moment)
            seals = self.trust.seals(TagStrength(tags)) if tags is not None else None
            tls = TlsAt(self.trust, "127.0.0.1", 0, seals)
        self.node = BrokerNode(
            device,
            Store(Path(state)),
            port=0,
            tls=tls,
            neighbours=[Neighbour(name, "127.0.0.1", port) for name, port in neighbours],
        )
        await self.node.start()
        return self.node.link_port

    async def linked(self, *, links: int) -> None:
        """Wait until this many neighbours are connected and the device has joined the mesh."""
        while True:
            established = sum(peer.established for peer in self.node.statistics().mesh.peers)
            if established >= links and not self.node.joining:
                return
            await asyncio.sleep(0.02)

    async def close(self) -> None:
        """Stop."""
        await self.node.stop()
