"""The PROXY protocol: who may name a client, and where the named address counts."""

import asyncio
import shutil
import socket
import struct
import subprocess
from contextlib import ExitStack, asynccontextmanager, suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st
from websockets.asyncio.client import connect as websocket_connect

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.mqtt import packets
from flockmq_broker.security.identity.member import Role
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.transport.proxy_header import SIGNATURES, ProxyHeader, parse_header
from flockmq_broker.server.transport.sockets import is_local, peer_address
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.security.identity.nodes import client_context
from tests.broker.server.clients.harness import (
    RawClient,
    client,
    connect_packet,
    running,
    socket_to,
)
from tests.support.waiting import until

HERE = ("127.0.0.1",)
BOARD = "192.0.2.9"
ACCEPTED = b"\x20\2\0\0"


def v1(source=BOARD, destination="192.0.2.1"):
    return f"PROXY TCP{6 if ':' in source else 4} {source} {destination} 40000 1883\r\n".encode()


def v2(source=BOARD, destination="192.0.2.1", extensions=b"", command=0x21):
    family, code = (socket.AF_INET6, 0x21) if ":" in source else (socket.AF_INET, 0x11)
    rest = b"".join(socket.inet_pton(family, each) for each in (source, destination))
    rest += struct.pack("!HH", 40000, 1883) + extensions
    return SIGNATURES[1] + struct.pack("!BBH", command, code, len(rest)) + rest


def peer_of(node, client_id="one"):
    """Return the address of a connected client, and whether it counts as local."""
    (name,) = (name for name in node.broker.sessions if name.partition("@")[0] == client_id)
    transport = node.broker.sessions[name].output._transport
    return peer_address(transport), is_local(transport)


@pytest.mark.parametrize(
    ("header", "address"),
    [
        (v1(), BOARD),
        (v2(), BOARD),
        (v1("2001:db8::9", "2001:db8::1"), "2001:db8::9"),
        (v2("2001:db8::9", "2001:db8::1", b"\2\0\4host"), "2001:db8::9"),
        (v2(f"::ffff:{BOARD}", "::ffff:192.0.2.1"), BOARD),
        (b"PROXY UNKNOWN\r\n", None),
        (v2(command=0x20), None),
        (v1("127.0.0.1"), None),
        (v2(BOARD, BOARD), None),
    ],
)
def test_header_is_parsed_once_it_is_complete(header, address):
    assert [parse_header(header[:end]) for end in range(len(header))] == [None] * len(header)
    expected = ProxyHeader(len(header), address and (address, 40000))
    assert parse_header(header) == parse_header(header + connect_packet()) == expected


@pytest.mark.parametrize(
    "header",
    [
        v1("board"),
        v1("fe80::1%\x1b[2J", "::1"),
        v1().replace(b"40000", b"70000"),
        v1().replace(b" 1883", b""),
        v1().replace(b"1883", b"+1"),
        v2().replace(b"\x21\x11", b"\x21\x41"),
        b"PROXY " + b"x" * 200,
        v2(command=0x31),
        v2(extensions=bytes(5000))[:16],
        SIGNATURES[1] + b"\x21\x11\0\2xx",
    ],
)
def test_invalid_header_is_refused(header):
    with pytest.raises(MalformedPacket):
        parse_header(header)


@given(st.sampled_from([v1(), v2()]), st.integers(0, 50), st.binary(max_size=8))
def test_damaged_header_raises_nothing_else(header, position, damage):
    with suppress(MalformedPacket):
        parse_header(header[:position] + damage + header[position + len(damage) :])


@asynccontextmanager
async def connected(node, listener, fleet, port, *pieces):
    """Send the pieces of a header one by one, and then connect the client `one` to a listener."""
    loop = asyncio.get_running_loop()
    with socket.socket() as sock:
        sock.bind(("127.0.0.9", 0))
        sock.setblocking(False)
        await loop.sock_connect(sock, ("127.0.0.1", port))
        for number, piece in enumerate(pieces):
            sent = b"".join(pieces[:number])
            await until(
                lambda sent=sent: (
                    not sent or [each.received for each in node.broker.proxies.pending] == [sent]
                ),
                "the broker to read the earlier pieces",
            )
            await loop.sock_sendall(sock, piece)
        if listener == "websocket":
            async with websocket_connect(
                "ws://here", sock=sock, subprotocols=["mqtt"]
            ) as websocket:
                await websocket.send(connect_packet("one"))
                assert await websocket.recv() == ACCEPTED
                yield
            return
        options = {}
        if listener == "tls":
            options = {"ssl": client_context(fleet, "desk", Role.VIEWER), "server_hostname": "self"}
        reader, writer = await asyncio.open_connection(sock=sock, **options)
        try:
            writer.write(connect_packet("one"))
            assert await reader.readexactly(4) == ACCEPTED
            await RawClient(reader, writer).quiet()
            yield
        finally:
            writer.transport.abort()
            with suppress(OSError):
                await writer.wait_closed()


def port_of(node, listener):
    broker = node.broker
    return {"plain": broker.port, "tls": broker.link_port, "websocket": broker.websocket_port}[
        listener
    ]


@pytest.mark.slow_cases
@pytest.mark.parametrize("listener", ["plain", "websocket", "tls"])
@pytest.mark.parametrize(
    ("pieces", "address"),
    [
        ([v1()], BOARD),
        ([v2()[:5], v2()[5:20], v2()[20:]], BOARD),
        ([], "127.0.0.9"),
        ([v1("127.0.0.1")], "127.0.0.9"),
    ],
    ids=["v1", "v2 in pieces", "no header", "claims to be local"],
)
async def test_every_listener_takes_the_address_from_a_proxy(tmp_path, listener, pieces, address):
    fleet = FleetIdentities(tmp_path)
    async with (
        running(websocket=True, tls=fleet.tls("self"), proxies=("127.0.0.8/29",)) as node,
        connected(node, listener, fleet, port_of(node, listener), *pieces),
    ):
        assert peer_of(node) == (address, False)


@pytest.mark.slow_cases
@pytest.mark.parametrize("listener", ["plain", "websocket", "tls"])
async def test_every_listener_can_require_the_header_of_a_proxy(tmp_path, listener, caplog):
    fleet = FleetIdentities(tmp_path)
    options = {"proxies": ("127.0.0.9",), "proxy_header_required": True}
    async with running(websocket=True, tls=fleet.tls("self"), **options) as node:
        _, writer = await asyncio.open_connection(
            "127.0.0.1", port_of(node, listener), local_addr=("127.0.0.9", 0)
        )
        writer.write(connect_packet("one"))
        await until(lambda: "127.0.0.9 sent no PROXY header" in caplog.text, "the refusal")
        assert not node.broker.sessions
        writer.close()
        async with (
            connected(node, listener, fleet, port_of(node, listener), v2()),
            client(node, "two"),
        ):
            assert (peer_of(node), peer_of(node, "two")) == ((BOARD, False), ("127.0.0.1", True))


@pytest.mark.parametrize("proxies", [HERE, ("192.0.2.1",)])
async def test_programs_on_the_device_need_no_header(proxies):
    async with running(proxies=proxies) as node, client(node, "one") as one:
        await one.quiet()
        assert peer_of(node) == ("127.0.0.1", True)


@pytest.mark.parametrize(
    ("proxies", "header", "reason"),
    [
        ((), v1(), "a PROXY header, but is not among `proxies` in [broker]"),
        (("192.0.2.1",), v2(), "a PROXY header, but is not among `proxies` in [broker]"),
        (HERE, v1("board"), "an invalid PROXY header"),
    ],
)
async def test_refused_header_is_explained(proxies, header, reason, caplog):
    async with running(proxies=proxies) as node, socket_to(node) as raw:
        raw.send(header + connect_packet("one"))
        assert await raw.closed() == []
        assert node.broker.counters.malformed == 1
    assert caplog.messages == [f"127.0.0.1 sent {reason}"]


@pytest.mark.slow_cases
@pytest.mark.parametrize("listener", ["plain", "websocket", "tls"])
async def test_health_check_that_resets_its_connection_is_no_problem(tmp_path, listener, caplog):
    fleet = FleetIdentities(tmp_path)
    async with running(websocket=True, tls=fleet.tls("self"), proxies=("127.0.0.0/8",)) as node:
        with socket.create_connection(("127.0.0.1", port_of(node, listener))) as check:
            check.sendall(v2(command=0x20))
            check.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        async with connected(node, listener, fleet, port_of(node, listener), v2()):
            assert not node.broker.counters.malformed
    assert not [record for record in caplog.records if record.levelname != "INFO"]


async def test_each_client_of_a_proxy_has_its_own_rate():
    limits = Limits(connections_burst_per_address=1, connections_per_address_per_s=0.001)
    async with running(limits=limits, proxies=HERE) as node:
        for source in (BOARD, "192.0.2.10", "192.0.2.11"):
            async with socket_to(node) as raw:
                raw.send(v2(source) + connect_packet("one"))
                await raw.expect(packets.CONNACK, b"\0\0")
        async with socket_to(node) as raw:
            raw.send(v2() + connect_packet("one"))
            assert await raw.closed() == []
        assert BOARD in node.broker.counters.last_connection_refused


async def test_incomplete_headers_are_limited_in_number_and_time():
    async with (
        running(limits=Limits(proxy_headers_max=1), proxies=HERE) as node,
        socket_to(node) as first,
        socket_to(node) as second,
    ):
        assert await first.closed() == []
        await node.broker.shutdown()
        assert await second.closed() == []
    limits = Limits(connect_timeout_s=0.01)
    async with running(limits=limits, proxies=HERE) as node, socket_to(node) as raw:
        raw.send(b"PROXY TCP4")
        assert await raw.closed() == []
        assert node.broker.counters.timed_out == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sent", "malformed", "timed_out"),
    [(v1("board"), 1, 0), (b"PROXY TCP4", 0, 1)],
    ids=["invalid", "late"],
)
@pytest.mark.virtual_time
async def test_tls_listener_closes_a_connection_with_a_bad_header(
    tmp_path, sent, malformed, timed_out
):
    async with running(tls=FleetIdentities(tmp_path).tls("self"), proxies=HERE) as node:
        reader, writer = await asyncio.open_connection("127.0.0.1", node.broker.link_port)
        writer.write(sent)
        with suppress(ConnectionResetError):  # the kernel resets a socket that has unread bytes
            assert await reader.read() == b""
        writer.transport.abort()
        with suppress(OSError):
            await writer.wait_closed()
        counters = node.broker.counters
        assert (counters.malformed, counters.timed_out) == (malformed, timed_out)
        assert not node.broker.proxies.pending


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("haproxy") is None, reason="haproxy is not installed")
@pytest.mark.parametrize("send", ["send-proxy", "send-proxy-v2 proxy-v2-options crc32c"])
async def test_haproxy_names_its_clients_at_every_listener(tmp_path, send):
    fleet, config = FleetIdentities(tmp_path), tmp_path / "haproxy.cfg"
    lines = ["defaults", "timeout connect 1m", "timeout client 1m", "timeout server 1m"]
    async with running(websocket=True, tls=fleet.tls("self"), proxies=HERE) as node:
        with ExitStack() as stack:
            fronts = {
                listener: stack.enter_context(socket.create_server(("127.0.0.1", 0)))
                for listener in ("plain", "websocket", "tls")
            }
            for listener, front in fronts.items():
                lines += [f"listen {listener}", f"bind fd@{front.fileno()}"]
                lines += [f"server self 127.0.0.1:{port_of(node, listener)} {send}"]
            config.write_text("\n".join([*lines, ""]))
            descriptors = [front.fileno() for front in fronts.values()]
            proxy = subprocess.Popen(["haproxy", "-f", config], pass_fds=descriptors)  # noqa: ASYNC220 - it returns at once
            stack.enter_context(proxy)
            stack.callback(proxy.kill)
            for listener, front in fronts.items():
                async with connected(node, listener, fleet, front.getsockname()[1]):
                    assert peer_of(node) == ("127.0.0.9", False)
                await node.until(lambda: not node.broker.sessions)
