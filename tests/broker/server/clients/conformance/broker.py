"""Starts the broker for the conformance tests: one device with a real node and store, used only through sockets.

CONFORMANCE_BROKER=mosquitto, =amqtt (stock) or =amqtt-port (a device's) runs the tests against that broker instead.
"""

import asyncio
import os
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from types import SimpleNamespace

from amqtt.broker import Broker

from flockmq import load_config
from flockmq_agent.fleet.network.embedded_amqtt.part import AmqttPart
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.storage.store.commits import Durability
from flockmq_broker.storage.store.state_store import Store
from tests.agent.fleet.network.embedded_amqtt.devices import configured
from tests.broker.optional.bridge.brokers import foreign, free_port


@asynccontextmanager
async def _flockmq(state: Path) -> AsyncIterator[tuple[int, int]]:
    store = Store(state)
    node = BrokerNode("self", store, port=0, websocket_port=0, durability=Durability.PROCESS)
    await node.start()
    try:
        yield node.port, node.clients.websocket_port
    finally:
        await node.stop()


@asynccontextmanager
async def _mosquitto(state: Path) -> AsyncIterator[tuple[int, int]]:
    websocket = free_port()
    listener = f"listener {websocket} 127.0.0.1\nprotocol websockets\n"
    async with foreign("mosquitto", state, listener) as broker:
        yield broker.port, websocket


@asynccontextmanager
async def _amqtt(state: Path) -> AsyncIterator[tuple[int, int]]:
    listeners = {
        "default": {"type": "tcp", "bind": "127.0.0.1:0"},
        "websocket": {"type": "ws", "bind": "127.0.0.1:0"},
    }
    broker = Broker(
        {
            "listeners": listeners,
            "plugins": {"amqtt.plugins.authentication.AnonymousAuthPlugin": {}},
        }
    )
    await broker.start()
    ports = [
        next(iter(broker._servers[name].instance.sockets)).getsockname()[1] for name in listeners
    ]
    try:
        yield ports[0], ports[1]
    finally:
        with suppress(Exception):
            await asyncio.wait_for(broker.shutdown(), 10)


@asynccontextmanager
async def _amqtt_port(state: Path) -> AsyncIterator[tuple[int, int]]:
    """A node with amqtt, but without an agent, whose messages would reach the subscribers of `#`."""
    (file := state / "amqtt.yaml").write_text(configured(ws={"type": "ws", "bind": "127.0.0.1:0"}))
    node = BrokerNode("self", Store(state), port=0, durability=Durability.PROCESS)
    part = AmqttPart(load_config({"device": "self", "amqtt": {"config_file": file}}), node, None)
    await part.open()
    await node.start()
    try:
        yield part.ports["default"], part.ports["ws"]
    finally:
        await node.stop()
        await part.close()


_KINDS = {"flockmq": _flockmq, "mosquitto": _mosquitto, "amqtt": _amqtt, "amqtt-port": _amqtt_port}


@asynccontextmanager
async def serving() -> AsyncIterator[SimpleNamespace]:
    kind = _KINDS[os.environ.get("CONFORMANCE_BROKER", "flockmq")]
    with tempfile.TemporaryDirectory() as directory:
        async with kind(Path(directory)) as (port, websocket_port):
            yield SimpleNamespace(broker=SimpleNamespace(port=port, websocket_port=websocket_port))
