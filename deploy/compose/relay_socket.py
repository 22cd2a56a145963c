"""A plugin for amqtt that accepts the relay's connections at a Unix socket.

Only the device and the relay mount the socket's volume. So amqtt, which admits anybody, opens no port to any network.
"""

import asyncio
from contextlib import closing

from amqtt.plugins.base import BasePlugin
from relay import AMQTT_PORT, AMQTT_SOCKET, join


class RelaySocket(BasePlugin):
    """Forwards each connection at the socket to amqtt's listener on loopback."""

    async def on_broker_post_start(self) -> None:
        """Listen."""
        self._server = await asyncio.start_unix_server(self._forward, AMQTT_SOCKET)

    async def on_broker_pre_shutdown(self) -> None:
        """Stop listening."""
        self._server.close()

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await join((reader, writer), await asyncio.open_connection("127.0.0.1", AMQTT_PORT))
