"""A connection that is aborted delivers nothing later."""

import asyncio
import contextlib
import socket

import pytest

from flockmq.testing import until
from flockmq_broker.mqtt.packet_connection import PacketConnection
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.event_loop("asyncio", "uvloop")


class Silent(PacketConnection):
    def packet(self, kind, flags, body):
        pass

    def connection_lost(self, _error):
        self.ready.cancel()
        self.lost(ConnectionError())


@contextlib.asynccontextmanager
async def connected():
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2048)
        _, connection = await asyncio.get_running_loop().create_connection(
            Silent, *server.getsockname()
        )
        with server.accept()[0] as peer:
            peer.settimeout(DEADLINE_S)
            yield connection, peer


async def test_bytes_that_the_kernel_still_holds_never_arrive():
    async with connected() as (connection, peer):
        connection.write(bytes(20_000) + b"old")
        await until(lambda: not connection.unsent_bytes, "the kernel to take it")
        connection.abort()
        await connection.closed
        await asyncio.sleep(0)
        received = b""
        with contextlib.suppress(ConnectionResetError):
            while data := peer.recv(2**16):
                received += data
        assert b"old" not in received


async def test_peer_that_has_everything_sees_a_plain_end():
    async with connected() as (connection, peer):
        connection.abort()
        await connection.closed
        assert peer.recv(1) == b""
