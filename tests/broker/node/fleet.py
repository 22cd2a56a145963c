"""Real nodes on loopback, port 0, for tests."""

from contextlib import asynccontextmanager
from itertools import pairwise

from flockmq_broker.node.node import BrokerNode
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.storage.store.state_store import Store
from tests.support.waiting import until


class Listener:
    """Collects what a node delivers."""

    def __init__(self, node):
        self.received = []
        node.subscribe(self.received.extend)

    def payloads(self, topic, *, rebuild=None):
        return [
            m.payload
            for m in self.received
            if m.topic == topic and (rebuild is None or m.rebuild is rebuild)
        ]


async def start(name, directory, neighbours=(), **options):
    node = BrokerNode(
        name,
        Store(directory / name),
        port=options.pop("port", 0),
        neighbours=[Neighbour(n.device, "127.0.0.1", n.port) for n in neighbours],
        seed=1,
        **options,
    )
    await node.start()
    return node


def established(node):
    return {peer.name for peer in node.statistics().mesh.peers if peer.established}


@asynccontextmanager
async def chain(directory, names="abc"):
    """Nodes in a row, linked."""
    nodes = []
    try:
        for name in names:
            nodes.append(await start(name, directory, nodes[-1:]))
        for one, other in pairwise(nodes):
            await until(lambda one=one, other=other: other.device in established(one), "a link")
            await until(lambda one=one, other=other: one.device in established(other), "a link")
        yield nodes
    finally:
        for node in reversed(nodes):
            await node.stop()


@asynccontextmanager
async def graph(directory, edges):
    """Start nodes with these links, by name. A test may stop some of them."""
    nodes = {}
    try:
        for name in sorted({name for edge in edges for name in edge}):
            nodes[name] = await start(name, directory)
        for one, other in edges:
            nodes[one].dial(Neighbour(other, "127.0.0.1", nodes[other].port))
        for one, other in edges:
            await until(lambda one=one, other=other: other in established(nodes[one]), "a link")
            await until(lambda one=one, other=other: one in established(nodes[other]), "a link")
        yield nodes
    finally:
        for node in nodes.values():
            if not node._turn.closed:
                await node.stop()
