"""Lets a program wait for the link to a neighbour."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.program_api.arguments import check_name
from flockmq_broker.api.runtime import time_limit, timeout_ms

if TYPE_CHECKING:
    from flockmq_broker.api.node import BrokerNode


class LinkWatch:
    """Watches the links of one node.

    Args:
        node: The node.
    """

    def __init__(self, node: BrokerNode) -> None:
        self._node = node
        self._changed = asyncio.Event()
        self._is_closed = False
        node.watch_links(lambda *_: self._changed.set())

    async def linked(self, neighbour: str, timeout: float | None) -> None:
        """See `Node.linked` of flockmq/node.py."""
        device, links = self._node.device, self._node.links
        check_name(neighbour)
        if neighbour == device:
            raise ConfigError(f"{device} is this device itself; specify a neighbour")
        try:
            async with time_limit(None if timeout is None else timeout_ms(timeout) / 1000):
                while not self._is_closed and neighbour not in links:
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            why = links.failures().get(
                neighbour, "one of the two devices must have the other as a neighbour"
            )
            raise TimeoutError(
                f"{device} has no link to {neighbour} after {timeout} s: {why}"
            ) from None
        if self._is_closed:
            raise ConfigError(f"{device} was stopped, so {neighbour} cannot link to it")

    def close(self) -> None:
        """Wake all waiters, because the node is stopping."""
        self._is_closed = True
        self._changed.set()
