"""Linked devices in a thread of their own, for clients that block."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path

import uvloop

from flockmq_broker.node.node import BrokerNode
from flockmq_broker.server.statistics import BrokerStatistics
from flockmq_broker.storage.store.commits import Durability
from tests.broker.node.fleet import established, start
from tests.support.waiting import DEADLINE_S, until


class Place:
    """A device that clients connect to."""

    def __init__(self, node: BrokerNode, loop: asyncio.AbstractEventLoop) -> None:
        self.port = node.port
        self.websocket_port = node.clients.websocket_port
        self._node = node
        self._loop = loop

    def until(self, condition: Callable[[BrokerStatistics], object], what: str) -> None:
        """Wait until a condition holds for the statistics of the embedded broker."""
        done = until(lambda: condition(self._node.statistics().broker), what)
        asyncio.run_coroutine_threadsafe(done, self._loop).result()

    def stop(self) -> None:
        asyncio.run_coroutine_threadsafe(self._node.stop(), self._loop).result(DEADLINE_S)

    @property
    def is_stopped(self) -> bool:
        return self._node._turn.closed


async def _start(directory: Path, names: str, **options: object) -> list[BrokerNode]:
    nodes: list[BrokerNode] = []
    for name in names:
        more = {"websocket_port": 0, "durability": Durability.PROCESS, **options}
        nodes.append(await start(name, directory, nodes[-1:], **more))
    for one, other in pairwise(nodes):
        await until(lambda one=one, other=other: other.device in established(one), "a link")
        await until(lambda one=one, other=other: one.device in established(other), "a link")
    return nodes


@contextmanager
def serving(directory: Path, names: str, **options: object) -> Iterator[list[Place]]:
    """Run devices in a row, linked, and stop them at the end."""
    loop = uvloop.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    places: list[Place] = []
    try:
        started = asyncio.run_coroutine_threadsafe(_start(directory, names, **options), loop)
        places += [Place(node, loop) for node in started.result(DEADLINE_S)]
        yield places
    finally:
        for place in reversed(places):
            if not place.is_stopped:
                place.stop()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
