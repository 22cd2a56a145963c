"""Clients in common use: mosquitto_sub and mosquitto_pub, paho, aiomqtt, WebSocket, and one with Nagle's algorithm."""

import asyncio
import contextlib
import socket
from asyncio.subprocess import PIPE
from statistics import median

import aiomqtt
import paho.mqtt.client as paho
import pytest
import websockets

from flockmq_broker.mqtt import packets
from flockmq_broker.server.ingress import TurnResult
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.transport import byte_stream as wire
from tests.broker.server.clients.clients import Browser, browser, line, run
from tests.broker.server.clients.harness import (
    FakeNode,
    client,
    connect_packet,
    program,
    running,
    socket_to,
)
from tests.support.waiting import DEADLINE_S


@contextlib.asynccontextmanager
async def subscriber(node: FakeNode, *arguments: str):
    before = node.broker.statistics().subscriptions
    process = await run("mosquitto_sub", node, "-v", *arguments)
    try:
        await node.until(lambda: node.broker.statistics().subscriptions > before)
        yield process.stdout
    finally:
        process.kill()
        await process.wait()
    if "-c" not in arguments:  # or the next subscriber would count this one's subscription
        await node.until(lambda: node.broker.statistics().subscriptions <= before)


@pytest.mark.slow
async def test_mosquitto_clients_at_every_qos() -> None:
    async with running() as node:
        for qos in "012":
            async with subscriber(node, "-t", "a/#", "-q", qos, "-i", f"sub{qos}") as lines:
                for published in "012":
                    pub = await run(
                        "mosquitto_pub", node, "-t", "a/b", "-m", f"m{published}", "-q", published
                    )
                    assert await asyncio.wait_for(pub.wait(), DEADLINE_S) == 0
                    assert await line(lines) == f"a/b m{published}"


@pytest.mark.slow
async def test_mosquitto_clients_with_retained_message_will_and_persistent_session() -> None:
    async with running() as node:
        pub = await run("mosquitto_pub", node, "-t", "r", "-m", "kept", "-r", "-q", "1")
        assert await pub.wait() == 0
        will = ["--will-topic", "will", "--will-payload", "gone", "-t", "none"]
        async with subscriber(node, "-t", "#", "-F", "%t %p %r") as lines:
            assert await line(lines) == "r kept 1"
            async with subscriber(node, *will):
                pass
            assert await line(lines) == "will gone 0"
        arguments = ["-t", "p", "-q", "1", "-i", "stays", "-c"]
        async with subscriber(node, *arguments):
            pass
        await node.until(lambda: node.broker.statistics().connections == 0)
        pub = await run("mosquitto_pub", node, "-t", "p", "-m", "meanwhile", "-q", "1")
        assert await pub.wait() == 0
        again = await run("mosquitto_sub", node, *arguments, "-C", "1", "-F", "%p %r")
        assert await line(again.stdout) == "meanwhile 0"
        assert await again.wait() == 0


@pytest.mark.slow
async def test_many_messages_of_a_mosquitto_client_arrive_in_order() -> None:
    async with running() as node, subscriber(node, "-t", "n", "-q", "2") as lines:
        pub = await asyncio.create_subprocess_exec(
            program("mosquitto_pub"),
            "-p",
            str(node.broker.port),
            "-t",
            "n",
            "-q",
            "2",
            "-l",
            stdin=PIPE,
        )
        await pub.communicate("".join(f"{number}\n" for number in range(500)).encode())
        for number in range(500):
            assert await line(lines) == f"n {number}"


async def test_aiomqtt_at_every_qos() -> None:
    async with running() as node:
        options = {"hostname": "127.0.0.1", "port": node.broker.port, "timeout": DEADLINE_S}
        async with aiomqtt.Client(**options) as sub, aiomqtt.Client(**options) as pub:
            for qos in (0, 1, 2):
                await sub.subscribe(f"q{qos}/#", qos=qos)
                await pub.publish(f"q{qos}/x", b"payload", qos=qos)
                message = await asyncio.wait_for(anext(sub.messages), DEADLINE_S)
                assert (str(message.topic), message.payload, message.qos, message.retain) == (
                    f"q{qos}/x",
                    b"payload",
                    qos,
                    False,
                )


async def test_paho_with_its_own_thread() -> None:
    loop = asyncio.get_running_loop()
    received: asyncio.Queue[bytes] = asyncio.Queue()
    subscribed = asyncio.Event()
    async with running() as node:
        one = paho.Client(paho.CallbackAPIVersion.VERSION2, client_id="paho", clean_session=False)
        one.on_subscribe = lambda *_: loop.call_soon_threadsafe(subscribed.set)
        one.on_message = lambda _client, _data, message: loop.call_soon_threadsafe(
            received.put_nowait, message.payload
        )
        one.connect_async("127.0.0.1", node.broker.port)
        one.on_connect = lambda *_: one.subscribe("t", 2)
        one.loop_start()
        try:
            await asyncio.wait_for(subscribed.wait(), DEADLINE_S)
            for number in range(200):
                one.publish("t", b"%d" % number, qos=number % 3)
            seen = [await asyncio.wait_for(received.get(), DEADLINE_S) for _ in range(200)]
            for qos in (0, 1, 2):  # in order per topic and QoS (4.6)
                same = [int(payload) for payload in seen if int(payload) % 3 == qos]
                assert same == list(range(qos, 200, 3))
        finally:
            one.disconnect()
            await loop.run_in_executor(None, one.loop_stop)


async def test_client_with_nagle_does_not_wait_for_delayed_acknowledgements() -> None:
    loop = asyncio.get_running_loop()
    async with running() as node, socket_to(node) as raw:
        raw.writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 0)
        raw.send(connect_packet("nagle"))
        await raw.expect(packets.CONNACK)
        took_s = []
        for number in range(1, 101):
            started_s = loop.time()
            # header and payload as two writes, the way some clients do
            packet = packets.encode_publish("t", bytes(50), 1, packet_id=number)
            raw.send(packet[:2])
            await asyncio.sleep(0)
            raw.send(packet[2:])
            await raw.expect(packets.PUBACK)
            took_s.append(loop.time() - started_s)
        # Without TCP_QUICKACK most take 40 ms; on a busy machine only some do.
        assert median(took_s) < 0.02


async def test_quickack_is_set_once_after_each_write(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    asked = []
    monkeypatch.setattr(wire, "acknowledge_now", asked.append)
    async with running() as node, client(node) as raw:
        for _ in range(2):
            raw.send(packets.PINGREQ_PACKET)
            await raw.expect(packets.PINGRESP)
            asked.clear()  # of packets that were answered
            for number in range(5):
                raw.send(packets.encode_publish(f"t/{number}", b"x"))
                await node.until(lambda number=number: len(node.published) > number)
            assert len(asked) == 1
            node.published.clear()


async def test_publish_whose_puback_waits_for_the_disk_is_acknowledged_by_tcp(monkeypatch) -> None:
    """A client with Nagle's algorithm sends its next message only then."""
    asked = []
    monkeypatch.setattr(wire, "acknowledge_now", asked.append)
    async with running() as node, client(node) as raw:
        node.flush = lambda: node.broker.flush(TurnResult(turn=1, durable=0))
        for number in range(1, 4):
            raw.send(packets.encode_publish("t", b"x", 1, packet_id=number))
            await node.until(lambda number=number: len(node.published) == number)
        await node.until(lambda: asked)
        node._scheduled = False
        node.broker.flush(TurnResult(turn=1, durable=1))
        assert [(await raw.packet())[0] for _ in range(3)] == [packets.PUBACK] * 3


async def test_messages_pass_between_websocket_and_tcp_clients() -> None:
    async with running(websocket=True) as node, client(node) as tcp, browser(node) as websocket:
        one = Browser(websocket)
        packet = connect_packet("browser") + packets.encode_subscribe(1, [("t", 1)])
        await websocket.send(packet[:5])  # packets and messages need not agree
        await websocket.send(packet[5:])
        assert (await one.packet())[0] == packets.CONNACK
        assert (await one.packet())[0] == packets.SUBACK
        big = bytes(256 * 1024)
        tcp.send(packets.encode_publish("t", big))
        _, flags, body = await one.packet()
        assert packets.parse_publish(flags, body)[1] == big
        await tcp.subscribe("back", 1)
        await websocket.send(packets.encode_publish("back", b"hi", 1, packet_id=2))
        assert (await tcp.publish())[2] == b"hi"
        assert (await one.packet())[0] == packets.PUBACK
        await websocket.send(packets.DISCONNECT_PACKET)
        with contextlib.suppress(websockets.ConnectionClosedOK):
            await asyncio.wait_for(websocket.recv(), DEADLINE_S)
        assert websocket.close_code == 1000


async def test_broken_websocket_publishes_the_will_and_text_is_refused() -> None:
    async with running(websocket=True) as node:
        async with browser(node) as websocket:
            await websocket.send(connect_packet("browser", will=("gone", b"w", 0, False)))
            assert (await Browser(websocket).packet())[0] == packets.CONNACK
            websocket.transport.abort()
        await node.until(lambda: node.published)
        async with browser(node) as websocket:
            await websocket.send("text")
            with contextlib.suppress(websockets.ConnectionClosed):
                await asyncio.wait_for(websocket.recv(), DEADLINE_S)
            assert websocket.close_code is not None


async def test_browser_that_does_not_read_loses_qos0_messages_and_then_continues() -> None:
    limits = Limits(qos0_queue_bytes_max=20_000, unsent_bytes_high=20_000, unsent_bytes_low=1)
    async with (
        running(limits=limits, websocket=True) as node,
        client(node) as pub,
        browser(node) as websocket,
    ):
        one = Browser(websocket)
        await websocket.send(connect_packet("slow") + packets.encode_subscribe(1, [("t", 0)]))
        await one.packet()
        await one.packet()
        websocket.transport.pause_reading()
        sent = 0
        while not node.broker.statistics().counters.shed:
            for _ in range(50):
                pub.send(packets.encode_publish("t", sent.to_bytes(4, "big") + bytes(1000)))
                sent += 1
            await pub.quiet()
        websocket.transport.resume_reading()
        number = -1
        while number != sent - 1:
            _, flags, body = await one.packet()
            previous, number = (
                number,
                int.from_bytes(packets.parse_publish(flags, body)[1][:4], "big"),
            )
            assert number > previous


async def test_clients_that_throw_each_other_out_are_named(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with running() as node, contextlib.AsyncExitStack() as stack:
        for times in range(6):
            assert node.broker.statistics().counters.shared_ids == 0, times
            await stack.enter_async_context(client(node, "ESP8266Client"))
        counters = node.broker.statistics().counters
        assert (counters.shared_ids, counters.last_shared_id) == (1, "ESP8266Client")
        assert "several clients have the id 'ESP8266Client'" in caplog.text
