"""Dialling a neighbour: names that do not resolve, and wrong or missing answers."""

import asyncio
import contextlib
import gc
import socket
import ssl
import sys
import threading
import time
from pathlib import Path
from random import Random

import pytest
import uvloop

from flockmq_broker.base.runtime import host_lookup
from flockmq_broker.base.runtime.host_lookup import HostLookup
from flockmq_broker.mesh.admission.name_search import boot_frame
from flockmq_broker.mqtt import packets
from flockmq_broker.optional.bridge.client.mqtt_client import Timers, connect
from flockmq_broker.server.links.dialler import ATTEMPT_S, Dialler, LinkPresence
from flockmq_broker.server.links.fault_switch import FaultSwitch
from flockmq_broker.server.links.link import DialledPipe, Neighbour
from flockmq_broker.server.links.manager import Links
from tests.broker.node.fleet import start
from tests.support.program import DEADLINE_S, started
from tests.support.waiting import until


class Owner:
    own_ports = frozenset()

    def __init__(self):
        self.up = asyncio.Event()

    def link_dialled(self, peer, pipe):
        self.up.set()

    def link_frame(self, peer, pipe, frame):
        pass

    def link_detached(self, peer, pipe):
        self.up.clear()

    def request_flush(self):
        pass


async def nobody_linked(peer):
    return


def dialler(host, port, owner):
    state = LinkPresence(lambda peer: False, nobody_linked, lambda _: None)
    return Dialler("a", Neighbour("b", host, port), owner, state, FaultSwitch(), Random(1))


async def stopped(task):
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


@pytest.mark.virtual_time
async def test_attempt_after_a_silent_address_begins_with_another_one(monkeypatch):
    inet = socket.AF_INET
    found = [(inet, 0, 0, "", (host, 1883)) for host in ("::2", "::3", "127.0.0.2")]
    monkeypatch.setattr(host_lookup, "_addresses", lambda *_: found)

    loop, tried = asyncio.get_running_loop(), []

    async def connect_socket(connection, address):
        tried.append(address[0])
        if ":" in address[0]:
            await loop.create_future()

    async def create_connection(protocol, *, sock, **options):
        sock.close()
        return None, None

    monkeypatch.setattr(host_lookup, "_connect", connect_socket)
    monkeypatch.setattr(loop, "create_connection", create_connection)
    lookup = HostLookup("b.example", 1883)
    for _ in range(2):
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(2):
                await lookup.connect(asyncio.Protocol)
    await lookup.connect(asyncio.Protocol)
    assert tried == ["::2", "::3", "127.0.0.2"]


@pytest.mark.slow
async def test_attempts_share_one_slow_name_lookup(monkeypatch, caplog):
    started, answered = [], threading.Event()

    def slow(*arguments, flags=0, **options):
        if not flags:
            started.append(arguments)
            answered.wait()
        raise socket.gaierror(-3, "Temporary failure in name resolution")

    monkeypatch.setattr(socket, "getaddrinfo", slow)
    monkeypatch.setattr("flockmq_broker.server.links.dialler.CONNECT_TIMEOUT_S", 0.01)
    dial = dialler("b.example", 1883, Owner())
    task = asyncio.create_task(dial.run())
    await until(lambda: dial.failures >= 3, "attempts")
    assert len(started) == 1
    answered.set()
    await until(lambda: len(started) >= 2, "the next look-up, after the first was answered")
    await until(lambda: "name resolution" in dial.last_failure, "the reason")
    await stopped(task)
    gc.collect()
    assert "never retrieved" not in caplog.text


async def test_answer_that_came_between_two_attempts_serves_the_next_one(monkeypatch):
    """Where the first name server is off, each answer takes as long as an attempt."""
    asked, answered = [], threading.Event()

    def slow(host, port, *, flags=0, **options):
        if flags:
            raise socket.gaierror(-2, "Name or service not known")
        asked.append(host)
        answered.wait()
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]

    async def scenario():
        async with silence() as port:
            lookup, pipe = HostLookup("b.example", port), DialledPipe("a", "b", Owner())
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.01):
                    await lookup.connect(lambda: pipe)
            answered.set()
            await until(lambda: lookup._pending is None or lookup._pending.done(), "the answer")
            await lookup.connect(lambda: pipe)
            pipe.abandon()

    monkeypatch.setattr(socket, "getaddrinfo", slow)
    await scenario()
    assert asked == ["b.example"]


async def test_name_lookup_without_a_free_thread_is_retried(monkeypatch):
    starts = []
    start = threading.Thread.start

    def refused_once(thread):
        starts.append(thread)
        if len(starts) == 1:
            raise RuntimeError("can't start new thread")
        start(thread)

    def unresolved(*arguments, **options):
        raise socket.gaierror(-3, "Temporary failure in name resolution")

    monkeypatch.setattr(socket, "getaddrinfo", unresolved)
    monkeypatch.setattr(threading.Thread, "start", refused_once)
    lookup = HostLookup("b.example", 1883)
    with pytest.raises(OSError, match="can't start new thread"):
        await lookup.connect(asyncio.Protocol)
    with pytest.raises(socket.gaierror, match="name resolution"):
        await lookup.connect(asyncio.Protocol)
    assert len(starts) == 2


UNANSWERED = """
import socket, sys, threading
from flockmq.cli.start import main

def ask(host, *arguments, flags=0, of=socket.getaddrinfo, **options):
    if host == "away.example" and not flags:
        print("asked", flush=True)
        threading.Event().wait()
    return of(host, *arguments, flags=flags, **options)

socket.getaddrinfo = ask
sys.modules["uvloop"] = None  # it asks past the socket module
sys.argv = ["flockmq", "run"]
main()
"""
AWAY = """
device = "a"
broker = { port = 0, plain_listen = true }
neighbour = [{ name = "b", host = "away.example" }]
"""


@pytest.mark.slow
def test_device_stops_while_a_name_lookup_hangs(tmp_path):
    (tmp_path / "device.toml").write_text(AWAY)
    with started([sys.executable, "-P", "-c", UNANSWERED], cwd=tmp_path) as process:
        assert process.stdout.readline() == "asked\n"
        process.terminate()
        assert process.wait(DEADLINE_S) == 0


@pytest.mark.parametrize("host", ["x..local", "b.example\0", "256.256.256.256"])
async def test_invalid_host_is_reported_and_dialling_goes_on(no_names, host):
    async def scenario():
        dial = dialler(host, 1883, Owner())
        task = asyncio.create_task(dial.run())
        await until(lambda: dial.failures >= 2, "a second attempt")
        await stopped(task)
        return dial.last_failure

    assert await scenario()


async def test_neighbour_that_hangs_up_at_once_is_dialled_at_the_normal_rate():
    dialled = []

    async def greet_and_hang_up(reader, writer):
        dialled.append(1)
        with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError):
            await reader.readuntil(b"mesh-a")
            writer.write(packets.encode_connack(0))
            await reader.readexactly(2)
            writer.write(packets.encode_suback(1, b"\0"))
            await writer.drain()

    server = await asyncio.start_server(greet_and_hang_up, "127.0.0.1", 0)
    dial = dialler("127.0.0.1", server.sockets[0].getsockname()[1], Owner())
    began_s = time.monotonic()
    task = asyncio.create_task(dial.run())
    await until(lambda: dial.failures >= 3, "attempts")
    assert len(dialled) <= 1 + (time.monotonic() - began_s) / (0.75 * ATTEMPT_S)
    assert "closes the link" in dial.last_failure
    await stopped(task)
    server.close()
    await server.wait_closed()


class NoResolver(uvloop.Loop):
    """The few threads that look names up are busy."""

    async def getaddrinfo(self, *_, **options):
        raise OSError("no thread is free")


def test_address_is_dialled_while_the_loop_resolves_names():
    async def scenario():
        async with silence() as port:
            pipe = DialledPipe("a", "b", Owner())
            dialling = HostLookup("127.0.0.1", port).connect(lambda: pipe)
            found = await asyncio.gather(dialling, return_exceptions=True)
            pipe.abandon()
        assert not isinstance(found[0], OSError)

    with asyncio.Runner(loop_factory=NoResolver) as runner:
        runner.run(scenario())


def open_files():
    return len(list(Path("/proc/self/fd").iterdir()))


@pytest.mark.parametrize("loop_factory", [asyncio.new_event_loop, uvloop.new_event_loop])
@pytest.mark.parametrize("context", [None, ssl.create_default_context()], ids=["plain", "tls"])
def test_cancelled_attempt_leaves_no_socket(loop_factory, context, caplog):
    """Whatever it was waiting for."""

    async def scenario():
        async with silence() as port:
            lookup, loop = HostLookup("127.0.0.1", port), asyncio.get_running_loop()
            before, problems = open_files(), []
            loop.set_exception_handler(lambda _, problem: problems.append(problem))
            for turns in range(12):
                pipe = DialledPipe("a", "b", Owner())
                attempt = loop.create_task(
                    lookup.connect(lambda pipe=pipe: pipe, context, named=True)
                )
                for _ in range(turns):
                    await asyncio.sleep(0)
                attempt.cancel()
                await asyncio.wait([attempt])
                assert attempt.cancelled() or attempt.exception() is None
                pipe.abandon()
            await until(lambda: open_files() <= before, "closed sockets")
            assert not problems

    with asyncio.Runner(loop_factory=loop_factory) as runner:
        runner.run(scenario())


@pytest.mark.parametrize("turns", range(5))
async def test_dialling_that_stops_just_after_connecting_leaves_no_socket(turns):
    """The neighbour's address may have changed."""

    async with silence() as port:
        before = open_files()
        dial = dialler("127.0.0.1", port, Owner())
        task = asyncio.create_task(dial.run())
        while not dial._wake_up.is_set():
            await asyncio.sleep(0)
        for _ in range(turns):
            await asyncio.sleep(0)
        await stopped(task)
        await until(lambda: open_files() <= before, "closed sockets")


@contextlib.asynccontextmanager
async def silence():
    """Run a broker that accepts connections and sends nothing; yields its port."""
    visits = []

    async def stay_silent(reader, writer):
        visits.append(asyncio.current_task())
        with contextlib.suppress(OSError):
            await reader.read()
            writer.close()
            await writer.wait_closed()

    server = await asyncio.start_server(stay_silent, "127.0.0.1", 0)
    yield server.sockets[0].getsockname()[1]
    server.close()
    await server.wait_closed()
    await asyncio.gather(*visits)


async def test_silent_neighbour_is_dialled_again(monkeypatch):
    monkeypatch.setattr("flockmq_broker.server.links.dialler.CONNECT_TIMEOUT_S", 0.05)

    async with silence() as port:
        dial = dialler("127.0.0.1", port, Owner())
        task = asyncio.create_task(dial.run())
        await until(lambda: dial.failures >= 2 or task.done(), "a second attempt")
        assert not task.done()
        await stopped(task)


async def test_connecting_to_a_silent_hub_or_foreign_broker_times_out():
    async with silence() as port:
        with pytest.raises(TimeoutError):
            await connect(
                HostLookup("127.0.0.1", port),
                None,
                packets.encode_connect("a", 1),
                Owner(),
                Timers(1, 0.05),
            )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (packets.encode_connack(5), "refuses this device (CONNACK 5); give this device [tls]"),
        (packets.encode_connack(0) + packets.encode_suback(1, b"\x80"), "is it b's broker?"),
        (b"HTTP/1.1 400 Bad Request\r\n", "not MQTT"),
        (b"", "no answer|closed"),
    ],
)
async def test_wrong_answer_is_reported_and_dialling_goes_on(answer, reason, caplog):
    async def answer_once(reader, writer):
        await reader.read(100)
        writer.write(answer)
        if not answer:
            writer.close()
        await reader.read()
        writer.close()

    server = await asyncio.start_server(answer_once, "127.0.0.1", 0)
    dial = dialler("127.0.0.1", server.sockets[0].getsockname()[1], Owner())
    task = asyncio.create_task(dial.run())
    await until(lambda: dial.failures >= 2, "a second attempt")
    await stopped(task)
    server.close()
    await server.wait_closed()
    gc.collect()
    last = dial.last_failure
    assert any(part in last for part in reason.split("|")), last
    assert "never retrieved" not in caplog.text


class CheckingMesh:
    """Searches for another device with the name of each new neighbour."""

    has_neighbours = True
    boot = 1

    def __init__(self):
        self.neighbours = self
        self.up = set()
        self.sought = []

    def boot_of(self, name):
        return 0

    def search_name(self, name, boot, now_ns):
        self.sought.append((name, boot))

    def cancel_name_search(self, name, boot):
        pass

    def link_up(self, name, now_ns, constant_rate_bytes, *, inflates):
        self.up.add(name)

    def receive(self, name, frame, now_ns):
        pass


class Pipe:
    closed = False

    def send(self, frames):
        pass

    def close(self):
        self.closed = True


@pytest.mark.parametrize("stops", [False, True])
async def test_dialling_may_stop_while_the_neighbours_name_is_checked(stops):
    """Otherwise a link would stay that nobody wants."""

    server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
    mesh, pipe = CheckingMesh(), Pipe()
    links = Links("a", mesh, FaultSwitch(), Random(1), None, lambda: None, lambda: None)
    links.dial(Neighbour("b", *server.sockets[0].getsockname()))
    links.link_dialled("b", pipe)
    links.link_frame("b", pipe, boot_frame(2, taken=False))
    assert mesh.sought == [("b", 2)]
    if stops:
        links.stop_dialling("b")
    links.name_check.on_answer("b", 2, name_taken=False)
    assert (mesh.up, pipe.closed) == (set() if stops else {"b"}, stops)
    links._stop_dialler("b")
    server.close()


async def test_neighbour_at_the_devices_own_port_is_reported(tmp_path):
    node = await start("a", tmp_path)
    node.dial(Neighbour("b", "127.0.0.1", node.port))
    await until(lambda: node.statistics().dial_failures, "a failure")
    found = node.port, node.statistics().dial_failures["b"]
    await node.stop()
    port, reason = found
    assert reason == f"port {port} is this device's own; correct the port of b"
