"""Starts real nodes on loopback that fetch files from each other."""

from contextlib import asynccontextmanager

from flockmq_agent.models.transfer.content_store import ContentStore
from flockmq_agent.models.transfer.transfers import Transfers
from flockmq_broker.services.rpc.calls import RpcEndpoint
from tests.broker.node.fleet import graph

SITE = "site"


class Member:
    def __init__(self, node, directory, **options):
        self.node = node
        self.calls = RpcEndpoint(node, SITE)
        self.store = ContentStore(directory / f"models-{node.device}", **options)
        self.transfers = Transfers(node, self.calls, self.store, SITE)


@asynccontextmanager
async def members(directory, edges):
    async with graph(directory, edges) as nodes:
        fleet = {name: Member(node, directory) for name, node in nodes.items()}
        yield fleet
        for member in fleet.values():
            await member.transfers.close()
            await member.calls.close()
