"""A machine with several addresses answers a datagram from the one that it was sent to."""

import asyncio
import socket
from types import SimpleNamespace

import pytest

from flockmq_broker.mesh.link.datagram_channel import Datagram
from flockmq_broker.services.datagrams.sockets import DatagramSocket
from tests.support.ipv6 import needs_ipv6


@pytest.mark.parametrize(
    ("listens", "asked"),
    [
        ("0.0.0.0", "127.0.0.2"),
        pytest.param("::", "127.0.0.2", marks=needs_ipv6),
        pytest.param("::", "::1", marks=needs_ipv6),
    ],
)
async def test_answer_comes_from_the_address_that_was_asked(listens, asked):
    def echo(data, address):
        server.send(Datagram(SimpleNamespace(address=address), data))

    server = DatagramSocket(listens, 0, echo)
    loop, port = asyncio.get_running_loop(), server._socket.getsockname()[1]
    family = socket.AF_INET6 if ":" in asked else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as asker:
        asker.settimeout(0)
        asker.sendto(b"wish", (asked, port))
        try:
            answer, source = await asyncio.wait_for(loop.sock_recvfrom(asker, 100), 10)
        finally:
            server.close()
    assert (answer, source[:2]) == (b"wish", (asked, port))
