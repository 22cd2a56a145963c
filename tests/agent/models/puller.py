"""Fetches a file in its own process, for tests that kill it. Run it with the arguments STATE PORT.

Links to the publisher at PORT, reads the content from its standard input as a line of JSON, writes `have N` for the
chunks that are there as it begins and whenever there are more, and `whole TWICE` when all are.
"""

import asyncio
import os
import sys
from pathlib import Path

import msgspec

from flockmq_agent.models.file_digests import FileDigests
from flockmq_agent.models.transfer.content_store import ContentStore
from flockmq_agent.models.transfer.transfers import Transfers
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.services.rpc.calls import RpcEndpoint
from flockmq_broker.storage.store.state_store import Store


def say(text):
    os.write(1, text.encode() + b"\n")  # at once, whatever becomes of this process


async def main(state, port):
    content = msgspec.json.decode(sys.stdin.readline(), type=FileDigests)
    publisher = Neighbour("a", "127.0.0.1", int(port))
    node = BrokerNode("b", Store(Path(state) / "node"), port=0, neighbours=[publisher])
    transfers = Transfers(
        node, RpcEndpoint(node, "site"), ContentStore(Path(state) / "models"), "site"
    )
    await node.start()
    fetching = asyncio.ensure_future(transfers.fetch(content))
    told, twice = -1, 0
    while not fetching.done():
        for progress in transfers.progress().values():
            twice = progress.counted.twice
            if progress.chunks_there != told:
                told = progress.chunks_there
                say(f"have {told}")
        await asyncio.sleep(0.001)
    await fetching
    say(f"whole {twice}")
    await node.stop()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
