"""Effects of real networks: IPv4 on an IPv6 listener, clients that lose power, and a device that is suspended."""

import asyncio
import socket
import time

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.server.clients.broker import EmbeddedBroker
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.transport.deadlines import Deadline
from flockmq_broker.server.transport.sockets import is_any_ipv6
from tests.broker.node.fleet import chain, established
from tests.broker.server.clients.harness import FakeNode, client, connect_packet, running, socket_to
from tests.support.ipv6 import needs_ipv6


@needs_ipv6
@pytest.mark.parametrize("host", ["::", "0:0:0:0:0:0:0:0"])
async def test_listener_on_the_unspecified_ipv6_address_accepts_ipv4(host: str) -> None:
    node = FakeNode()
    node.broker = EmbeddedBroker(node, node, "self", host=host, port=0, websocket_port=0)
    await node.broker.start()
    try:
        for address in ("127.0.0.1", "::1"):
            for port in (node.broker.port, node.broker.websocket_port):
                _, writer = await asyncio.open_connection(address, port)
                writer.close()
    finally:
        await node.broker.shutdown()


def test_unspecified_ipv6_address_is_recognised_in_any_spelling() -> None:
    assert [
        host for host in ("::", "::0", "::1", "0.0.0.0", "", "fe80::1%eth0") if is_any_ipv6(host)
    ] == [
        "::",
        "::0",
    ]


@pytest.mark.parametrize("keep_alive_s", [0, 60])
async def test_clients_without_an_mqtt_keep_alive_get_tcp_probes(keep_alive_s: int) -> None:
    async with running() as node, client(node, keep_alive_s=keep_alive_s):
        (wire,) = node.broker._connections.open
        sock = wire._transport.get_extra_info("socket")
        probed = sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert bool(probed) == (keep_alive_s == 0)


async def test_client_that_sent_while_the_device_was_suspended_stays_connected() -> None:
    limits = Limits(keep_alive_factor=0.1)
    async with running(limits=limits) as node, client(node, keep_alive_s=1) as raw:
        raw.send(packets.PINGREQ_PACKET)
        time.sleep(0.2)  # noqa: ASYNC251 - nothing of this process runs meanwhile
        await raw.expect(packets.PINGRESP)
        await raw.closed()  # it is silent now
        assert node.broker.statistics().counters.timed_out == 1


async def test_connect_sent_while_the_device_was_suspended_is_accepted() -> None:
    async with running(limits=Limits(connect_timeout_s=0.1)) as node, socket_to(node) as raw:
        await node.until(lambda: node.broker.statistics().connections)
        raw.send(connect_packet("c"))
        time.sleep(0.2)  # noqa: ASYNC251 - nothing of this process runs meanwhile
        await raw.expect(packets.CONNACK, b"\0\0")


async def test_deadline_ends_after_waiting_data_was_read() -> None:
    loop, seen = asyncio.get_running_loop(), []
    here, there = socket.socketpair()
    here.setblocking(False)
    over = asyncio.Event()
    loop.add_reader(here, lambda: seen.append(here.recv(9)))
    Deadline(loop, 0.01, lambda: (seen.append("over"), over.set()))
    there.send(b"in time")
    time.sleep(0.05)  # noqa: ASYNC251 - nothing of this process runs meanwhile
    await over.wait()
    loop.remove_reader(here)
    here.close()
    there.close()
    assert seen == [b"in time", "over"]


@pytest.mark.slow
async def test_devices_suspended_together_keep_their_links(tmp_path) -> None:
    async with chain(tmp_path, "ab") as nodes:
        time.sleep(2.6)  # noqa: ASYNC251 - longer than a neighbour may be silent
        await asyncio.sleep(1)
        for node in nodes:
            assert not node.statistics().closed_links
            assert len(established(node)) == 1
