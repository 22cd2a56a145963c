"""Clients that read one packet each time their socket is readable, as Home Assistant does, get everything."""

import asyncio

import paho.mqtt.client as paho
import pytest

from flockmq_broker.security.identity.member import Role
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.security.identity.nodes import client_context
from tests.broker.server.clients.harness import running
from tests.support.waiting import DEADLINE_S

TOPICS = [f"home/{number}" for number in range(9)]


class OnePacketReader:
    """Connects with paho, and reads from asyncio's event loop. paho then reads one packet at a time."""

    def __init__(self, **options: str) -> None:
        loop = asyncio.get_running_loop()
        self.client = client = paho.Client(paho.CallbackAPIVersion.VERSION2, **options)
        self.received: asyncio.Queue[str] = asyncio.Queue()

        def soon(step, sock, *arguments):
            """Do a step in the event loop, since paho connects in a thread."""
            loop.call_soon_threadsafe(step, sock.fileno(), *arguments)

        client.on_socket_open = lambda _, __, sock: soon(loop.add_reader, sock, client.loop_read)
        client.on_socket_close = lambda _, __, sock: loop.remove_reader(sock)
        client.on_socket_register_write = lambda _, __, sock: soon(
            loop.add_writer, sock, client.loop_write
        )
        client.on_socket_unregister_write = lambda _, __, sock: soon(loop.remove_writer, sock)
        client.on_connect = lambda *_: client.subscribe("home/#", 1)
        client.on_message = lambda _, __, message: self.received.put_nowait(message.topic)

    async def topics(self) -> list[str]:
        """Return the topics of the next messages."""
        async with asyncio.timeout(DEADLINE_S):
            return [await self.received.get() for _ in TOPICS]


@pytest.mark.slow_cases
@pytest.mark.parametrize("qos", [0, 1])
@pytest.mark.parametrize("transport", ["tls", "tcp", "websockets"])
async def test_each_message_of_a_turn_is_read(tmp_path, transport, qos):
    fleet = FleetIdentities(tmp_path)
    async with running(tls=fleet.tls("self"), websocket=True) as node:
        reader = OnePacketReader(transport=transport.replace("tls", "tcp"))
        port = {"tcp": node.broker.port, "websockets": node.broker.websocket_port}
        if transport == "tls":
            context = client_context(fleet, "ha", Role.VIEWER)
            context.check_hostname = False
            reader.client.tls_set_context(context)
        for topic in TOPICS:
            node.client_publish(topic, b"on", qos, retained=True)
        # In a thread, since paho waits for the TLS and WebSocket handshakes.
        await asyncio.to_thread(
            reader.client.connect, "127.0.0.1", port.get(transport, node.broker.link_port)
        )
        try:
            assert await reader.topics() == TOPICS  # retained, with the SUBACK
            for topic in TOPICS:
                node.client_publish(topic, b"off", qos, retained=False)
            node.request_flush()
            assert await reader.topics() == TOPICS
        finally:
            reader.client.disconnect()
