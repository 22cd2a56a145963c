"""Nodes that accept TLS connections, and TLS contexts for clients."""

import asyncio
import contextlib
import ssl

import uvloop

from flockmq_broker.node.node import BrokerNode
from flockmq_broker.security.identity.member import Role
from flockmq_broker.storage.store.state_store import Store


@contextlib.asynccontextmanager
async def running(*members, **options):
    """Start nodes that also accept TLS connections; `members` are (name, directory, TlsAt)."""
    nodes = []
    try:
        for name, directory, tls in members:
            node = BrokerNode(
                name, Store(directory / f"{name}.state"), port=0, tls=tls, seed=1, **options
            )
            await node.start()
            nodes.append(node)
        yield nodes
    finally:
        for node in nodes:
            await node.stop()


def run(story, loop_factory=uvloop.new_event_loop):
    with asyncio.Runner(loop_factory=loop_factory) as runner:
        return runner.run(story)


def client_context(fleet, name="", role=Role.VIEWER):
    """Return a client's TLS context, with the certificate of a member, or none."""
    made = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    made.load_verify_locations(fleet.authority / "ca.pem")
    # Ignore dates, as tls.py does: the test's time is not now.
    made.verify_flags |= ssl.VerifyFlags(0x200000)
    if name:
        folder = fleet.directory / name
        if not folder.exists():
            fleet.join(name, role)
        made.load_cert_chain(folder / "own.pem", folder / "own.key")
    return made
