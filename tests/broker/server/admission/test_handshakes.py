"""The listeners for TLS and WebSocket before CONNECT: half-open handshakes, and addresses that connect too often."""

import asyncio
import contextlib
import gc
import ssl
import threading
import weakref
from contextlib import AsyncExitStack

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.security.identity.member import Role
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.transport.handshake_thread import ThreadedHandshake
from flockmq_broker.server.transport.tls_handshake import _TlsWrapper
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.security.identity.nodes import client_context
from tests.broker.server.clients.clients import UPGRADE, browser
from tests.broker.server.clients.harness import client, connect_packet, running, socket_to
from tests.support.waiting import DEADLINE_S, until


@pytest.fixture
def fleet(tmp_path):
    return FleetIdentities(tmp_path)


@contextlib.asynccontextmanager
async def half_open(node, count, address="127.0.0.1"):
    """Open connections that do not start their handshake."""
    port = node.broker.link_port
    sockets = [
        await asyncio.open_connection("127.0.0.1", port, local_addr=(address, 0))
        for _ in range(count)
    ]
    try:
        yield sockets
    finally:
        for _, writer in sockets:
            writer.transport.abort()


async def closed(reader):
    async with asyncio.timeout(DEADLINE_S):
        with contextlib.suppress(ConnectionError):
            assert await reader.read() == b""


async def ended(reader):
    """Wait until the connection is closed, whatever is received before."""
    async with asyncio.timeout(DEADLINE_S):
        with contextlib.suppress(ConnectionError):
            await reader.read()


async def served(fleet, node, name="phone", address="127.0.0.1", client_id=None):
    """Return whether a member can connect from this address."""
    async with member(fleet, node, name, address, client_id) as (_, code):
        return code == 0


@contextlib.asynccontextmanager
async def member(fleet, node, name="phone", address="127.0.0.1", client_id=None):
    """Connect a member. Yield its reader and the code of the CONNACK."""
    reader, writer = await asyncio.open_connection(
        "127.0.0.1", node.broker.link_port, ssl=client_context(fleet, name, Role.DEVICE),
        server_hostname="localhost", local_addr=(address, 0),
    )  # fmt: skip
    try:
        writer.write(packets.encode_connect(client_id or name, 0))
        async with asyncio.timeout(DEADLINE_S):
            yield reader, (await reader.readexactly(4))[3]
    finally:
        writer.transport.abort()


def hello():
    """Return the first bytes of a TLS handshake."""
    outgoing = ssl.MemoryBIO()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
    return outgoing.read()


async def test_oldest_silent_connection_is_dropped_when_too_many_wait(fleet):
    limits = Limits(waiting_handshakes_max=3)
    async with running(limits=limits, tls=fleet.tls("self")) as node, half_open(node, 5) as readers:
        for reader, _ in readers[:2]:
            await closed(reader)
        assert await served(fleet, node)
        await closed(readers[2][0])
        assert not any(reader.at_eof() for reader, _ in readers[3:])
        counters = node.broker.statistics().counters
        assert (counters.handshakes_dropped, counters.connections_refused) == (3, 0)


@pytest.mark.slow
async def test_oldest_handshake_is_dropped_when_too_many_run(fleet):
    """Those are connections that sent their first bytes and then nothing. A neighbour's is dropped last."""
    limits = Limits(handshakes_max=2, handshakes_per_s=1000.0)
    async with running(limits=limits, tls=fleet.tls("self")) as node:
        assert await served(fleet, node, "b", "127.0.0.2", "mesh-b")
        async with half_open(node, 1, "127.0.0.2") as neighbour, half_open(node, 4) as readers:
            for reader, writer in (*neighbour, *readers):
                writer.write(hello())
                await reader.readexactly(1)  # its handshake has begun
            for reader, _ in readers[:3]:
                await ended(reader)
            assert await served(fleet, node)
            assert node.broker.statistics().counters.handshakes_dropped == 4
            assert not neighbour[0][0].at_eof()


@pytest.mark.slow
async def test_neighbours_get_their_handshake_before_unknown_addresses(fleet):
    """An address is a neighbour's once a device was accepted from it, until a handshake from there is refused."""
    limits = Limits(handshakes_per_s=0.01, waiting_handshakes_max=8)
    tls = fleet.tls("self")
    async with running(limits=limits, tls=tls) as node:
        assert await served(fleet, node, "b", "127.0.0.2", "mesh-b")  # takes the turn of 100 s
        listener = node.broker.listeners.open["TLS"]
        async with half_open(node, 7) as unknown, half_open(node, 1, "127.0.0.2") as neighbour:
            for _, writer in (*unknown, *neighbour):
                writer.write(hello())
            await until(
                lambda: len(listener._queue) == 8 and not listener._queue._silent, "eight to wait"
            )
            async with half_open(node, 3) as late:
                for reader, _ in late:
                    await closed(reader)
            listener._next_s = 0.0
            listener._start_next()
            assert await neighbour[0][0].readexactly(1)
            assert len(listener._queue) == 7
    tls.trust.refuse_handshake(ssl.SSLError("CERTIFICATE_VERIFY_FAILED"), "127.0.0.2")
    assert not tls.trust.knows_neighbour_at("127.0.0.2")


@pytest.mark.slow
async def test_neighbour_can_connect_when_clients_have_taken_all_places(fleet):
    limits = Limits(connections_max=2, neighbours_max=1)
    async with running(limits=limits, tls=fleet.tls("self")) as node, AsyncExitStack() as stack:
        assert await served(fleet, node, "b", "127.0.0.2", "mesh-b")
        await until(lambda: not node.broker.statistics().connections, "the end of its connection")
        for number in range(2):
            await stack.enter_async_context(client(node, f"c{number}"))
        async with member(fleet, node, "greedy", client_id="late") as (_, code):
            assert code == 3
        assert await served(fleet, node, "b", "127.0.0.2", "mesh-b")


@pytest.mark.slow
async def test_connections_of_one_member_are_limited(fleet):
    """Links do not count, since each neighbour has one."""
    limits = Limits(connections_per_member_max=2)
    async with running(limits=limits, tls=fleet.tls("self")) as node, AsyncExitStack() as stack:
        codes = []
        for number in range(3):
            come = member(fleet, node, "greedy", client_id=f"g{number}")
            codes.append((await stack.enter_async_context(come))[1])
        assert codes == [0, 0, 3]
        async with member(fleet, node, "greedy", client_id="g1") as (_, code):
            assert code == 0, "it takes the place of its own earlier connection"
            assert node.broker.statistics().counters.connections_refused == 1
        assert await served(fleet, node)
        for client_id in ("b-1", "b-2"):
            await stack.enter_async_context(member(fleet, node, "b", client_id=client_id))
        assert await served(fleet, node, "b", client_id="mesh-b")
        assert node.broker.statistics().counters.connections_refused == 1


async def test_oldest_connection_without_connect_is_dropped(fleet):
    """Plain connections and those with TLS are limited separately."""
    limits = Limits(unauthenticated_max=2)
    async with running(limits=limits, tls=fleet.tls("self")) as node, AsyncExitStack() as stack:
        raws = [await stack.enter_async_context(socket_to(node)) for _ in range(3)]
        assert await raws[0].closed() == []
        assert await served(fleet, node)
        assert node.broker.statistics().counters.timed_out == 1
        assert not any(raw.reader.at_eof() for raw in raws[1:])


async def test_client_may_send_connect_with_the_last_bytes_of_its_handshake(fleet):
    received, sent = ssl.MemoryBIO(), ssl.MemoryBIO()
    context = client_context(fleet, "phone", Role.OPERATOR)
    phone = context.wrap_bio(received, sent, server_hostname="localhost")
    async with running(tls=fleet.tls("self")) as node, half_open(node, 1) as ((reader, writer),):

        async def finish(step):
            while True:
                try:
                    return step()
                except ssl.SSLWantReadError:
                    writer.write(sent.read())
                    received.write(await reader.read(4096))

        async with asyncio.timeout(DEADLINE_S):
            await finish(phone.do_handshake)
            phone.write(connect_packet("phone"))
            assert await finish(lambda: phone.read(4)) == b"\x20\x02\0\0"


async def test_slow_handshake_times_out(fleet):
    tls = fleet.tls("self")
    async with (
        running(limits=Limits(handshake_s=0.05), tls=tls) as node,
        half_open(node, 1) as ((one, _),),
    ):
        await closed(one)
        await node.until(lambda: tls.trust.statistics().refused)
    assert tls.trust.statistics().refused == {"the TLS handshake timed out": 1}


@pytest.mark.slow
async def test_address_that_connects_too_often_gets_no_handshake(fleet):
    """Each connection counts once, not again after its handshake."""
    limits = Limits(connections_burst_per_address=2, connections_per_address_per_s=0.001)
    async with running(limits=limits, tls=fleet.tls("self")) as node:
        assert await served(fleet, node)
        assert await served(fleet, node)
        async with half_open(node, 1) as ((reader, _),):
            await closed(reader)
        assert node.broker.statistics().counters.connections_refused == 1


async def test_unauthenticated_connections_are_limited_when_all_places_are_taken() -> None:
    none = {"connections_max": 0, "neighbours_max": 0, "operators_max": 0}
    async with (
        running(limits=Limits(**none, unauthenticated_when_full_max=2)) as node,
        AsyncExitStack() as stack,
    ):
        raws = [await stack.enter_async_context(socket_to(node)) for _ in range(3)]
        assert await raws[0].closed() == []
        raws[2].send(connect_packet("late"))
        await raws[2].expect(packets.CONNACK, b"\0\3")


async def test_broker_shuts_down_despite_half_open_handshakes(fleet):
    limits = Limits(handshake_s=3600.0)
    async with running(limits=limits, tls=fleet.tls("self")) as node, half_open(node, 3) as readers:
        await node.broker.shutdown()
        for reader, _ in readers:
            await closed(reader)


# The same before a WebSocket is one.


@contextlib.asynccontextmanager
async def open_raw_websocket(node):
    reader, writer = await asyncio.open_connection("127.0.0.1", node.broker.websocket_port)
    try:
        yield reader, writer
    finally:
        writer.transport.abort()


async def upgraded(reader):
    async with asyncio.timeout(DEADLINE_S):
        return (await reader.readuntil(b"\r\n")).startswith(b"HTTP/1.1 101")


async def test_connection_is_closed_if_its_handshake_has_no_time_to_begin(fleet):
    limits = Limits(handshakes_per_s=0.01)
    async with running(limits=limits, tls=fleet.tls("self")) as node:
        assert await served(fleet, node)  # takes the turn of 100 s
        listener = node.broker.listeners.open["TLS"]
        async with half_open(node, 1) as [(_, writer)]:
            writer.write(hello())
            await until(lambda: listener._queue and not listener._queue._silent, "its first bytes")
            (waiting,) = listener._waiting.values()
            listener._next_s = 0.0
            listener._start_next()
            listener.close()
            await listener.wait_closed()
            assert waiting.socket.fileno() == -1


async def test_oldest_half_open_websocket_is_dropped():
    limits = Limits(handshakes_max=2)
    async with (
        running(limits=limits, websocket=True) as node,
        open_raw_websocket(node) as (first, _),
        open_raw_websocket(node),
        open_raw_websocket(node) as (third, writer),
    ):
        await closed(first)
        writer.write(UPGRADE + b"\r\n")
        assert await upgraded(third)
        async with (
            open_raw_websocket(node),
            open_raw_websocket(node) as (last, another),
        ):  # the third is no longer half-open
            another.write(UPGRADE + b"\r\n")
            assert await upgraded(last)
        assert not third.at_eof()
        assert node.broker.statistics().counters.handshakes_dropped == 2


async def test_half_open_websocket_times_out():
    limits = Limits(handshake_s=0.05)
    async with (
        running(limits=limits, websocket=True) as node,
        open_raw_websocket(node) as (reader, writer),
    ):
        writer.write(UPGRADE)
        await closed(reader)


@pytest.mark.slow
async def test_broker_shuts_down_despite_half_open_websockets():
    limits = Limits(handshake_s=3600.0)
    async with (
        running(limits=limits, websocket=True) as node,
        open_raw_websocket(node) as (silent, _),
        open_raw_websocket(node) as (half, writer),
        open_raw_websocket(node) as (last, another),
    ):
        writer.write(UPGRADE)
        another.write(UPGRADE + b"\r\n")
        assert await upgraded(last)  # so the two before it have been let in
        await node.broker.shutdown()
        await closed(silent)
        await closed(half)


async def test_broker_shuts_down_despite_refused_websockets():
    limits = Limits(handshake_s=3600.0)
    async with (
        running(limits=limits, websocket=True) as node,
        open_raw_websocket(node) as (refused, writer),
    ):
        writer.write(UPGRADE.replace(b"Sec-WebSocket-Protocol: mqtt", b"X: y") + b"\r\n")
        async with asyncio.timeout(DEADLINE_S):
            assert b" 400 " in await refused.readuntil(b"\r\n")  # and waits for this end to close
        await node.broker.shutdown()
        await ended(refused)


@pytest.mark.parametrize("header", [b"X: " + b"y" * 5000, b"Z:"], ids=["long", "many"])
async def test_websocket_request_size_is_limited(header):
    async with running(websocket=True) as node, open_raw_websocket(node) as (reader, writer):
        writer.write(UPGRADE + b"Cookie: " + b"c" * 8000 + b"\r\n\r\n")
        assert await upgraded(reader)
        async with open_raw_websocket(node) as (greedy, other):
            with contextlib.suppress(ConnectionError):
                other.write(UPGRADE)
                for _ in range(30_000 // len(header)):
                    other.write(header + b"\r\n")
                await other.drain()
            async with asyncio.timeout(DEADLINE_S):
                with contextlib.suppress(ConnectionError):
                    assert b"101" not in await greedy.read()


async def test_websocket_messages_are_limited_to_a_connect_before_authentication():
    """An oversized message is refused by its header, so none of it is stored."""
    async with running(websocket=True) as node, open_raw_websocket(node) as (reader, writer):
        writer.write(UPGRADE + b"\r\n")
        assert await upgraded(reader)
        writer.write(b"\x82\xff" + (100_000).to_bytes(8, "big") + bytes(4))
        await ended(reader)
        async with browser(node) as websocket:
            await websocket.send(connect_packet("one") + packets.encode_subscribe(1, [("t", 1)]))
            seen = packets.PacketParser()
            while len(list(seen.packets())) < 1:
                seen.feed(await websocket.recv())
            await websocket.send(packets.encode_publish("t", bytes(200_000), 1, packet_id=1))
            await node.until(lambda: node.published)


async def test_address_that_connects_too_often_gets_no_websocket():
    limits = Limits(connections_burst_per_address=1, connections_per_address_per_s=0.001)
    async with running(limits=limits, websocket=True) as node, browser(node) as websocket:
        await websocket.send(connect_packet("one"))
        async with asyncio.timeout(DEADLINE_S):
            assert (await websocket.recv())[0] >> 4 == packets.CONNACK
        async with open_raw_websocket(node) as (reader, _):
            await closed(reader)
        assert node.broker.statistics().counters.connections_refused == 1


async def test_other_clients_are_served_during_a_step_of_a_handshake(fleet, monkeypatch):
    step, has_begun, may_end = ThreadedHandshake._step, threading.Event(), threading.Event()

    def slow_step(handshake):
        has_begun.set()
        may_end.wait(DEADLINE_S)
        step(handshake)

    monkeypatch.setattr(ThreadedHandshake, "_step", slow_step)
    async with running(tls=fleet.tls("self")) as node, client(node) as other:
        login = asyncio.create_task(served(fleet, node))
        await until(has_begun.is_set, "the step")
        await other.quiet()
        assert not login.done()
        may_end.set()
        assert await login


@pytest.mark.event_loop("asyncio", "uvloop")
async def test_message_that_comes_with_the_end_of_the_handshake_and_of_the_connection_arrives(
    fleet,
):
    context = client_context(fleet, "phone", Role.DEVICE)
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = context.wrap_bio(incoming, outgoing, server_hostname="localhost")
    async with running(tls=fleet.tls("self")) as node, half_open(node, 1) as ((reader, writer),):
        while True:
            try:
                tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                writer.write(outgoing.read())
                incoming.write(await reader.read(65_536))
        tls.write(packets.encode_connect("phone", 0) + packets.encode_publish("t", b"last"))
        writer.write(outgoing.read())
        writer.write_eof()
        await node.until(lambda: node.published)


@pytest.mark.event_loop("asyncio", "uvloop")
async def test_handshake_leaves_nothing_to_the_garbage_collector(fleet, monkeypatch):
    """A device makes a full collection about once an hour, and a connection's TLS buffers have 256 kB."""
    take_over, connections = ThreadedHandshake._take_over, weakref.WeakSet()

    def watch(handshake, connection):
        connections.add(connection)
        take_over(handshake, connection)

    monkeypatch.setattr(ThreadedHandshake, "_take_over", watch)
    async with running(tls=fleet.tls("self")) as node:
        gc.disable()
        try:
            async with member(fleet, node):
                assert connections
            await until(lambda: not connections, "the release of the connection")
        finally:
            gc.enable()


@pytest.mark.event_loop("asyncio", "uvloop")
async def test_tls_connection_is_read_in_small_pieces(fleet, monkeypatch):
    """OpenSSL's buffer keeps the size of the largest piece until the connection closes."""
    begin, sizes = _TlsWrapper.begin, []

    def watch(wrapper, early):
        begin(wrapper, early)
        sizes.append(len(wrapper._transport.get_protocol().get_buffer(1 << 20)))

    monkeypatch.setattr(_TlsWrapper, "begin", watch)
    async with running(tls=fleet.tls("self")) as node, member(fleet, node) as (_, code):
        assert (code, sizes) == (0, [64 * 1024])


WAITS_LONG = Limits(
    connections_burst_per_address=0,
    connections_per_address_per_s=0.001,
    connection_wait_s_max=1_500,
)


@pytest.mark.slow
async def test_tls_client_beyond_the_rate_waits_after_its_handshake(fleet):
    async with running(limits=WAITS_LONG, tls=fleet.tls("self")) as node:
        waiting = asyncio.ensure_future(served(fleet, node))
        await until(lambda: node.broker.counters.bytes_in, "CONNECT")
        assert not node.broker.counters.packets_in
        waiting.cancel()
        await asyncio.wait([waiting])


@pytest.mark.slow
async def test_websocket_client_beyond_the_rate_waits_after_its_handshake():
    async with running(limits=WAITS_LONG, websocket=True) as node, browser(node) as websocket:
        await websocket.send(connect_packet("one"))
        await until(lambda: node.broker.counters.bytes_in, "CONNECT")
        assert not node.broker.counters.packets_in
        await node.broker.shutdown()


@pytest.mark.slow
async def test_tls_and_websocket_clients_are_served_after_their_wait(fleet):
    limits = Limits(connections_burst_per_address=0, connections_per_address_per_s=10)
    async with running(limits=limits, tls=fleet.tls("self"), websocket=True) as node:
        assert await served(fleet, node)
        async with browser(node) as websocket, asyncio.timeout(DEADLINE_S):
            await websocket.send(connect_packet("one"))
            assert (await websocket.recv())[0] >> 4 == packets.CONNACK
