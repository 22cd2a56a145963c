"""The MQTT client of commands that ask a device."""

import asyncio

import pytest

from flockmq.cli.connection import connect as client
from flockmq.cli.connection import device_client
from flockmq.cli.connection.connect import Target, connect, first_payload
from flockmq_agent.contract.errors import NoDevice
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.limits import MESSAGE_BYTES_MAX
from tests.support.program import DEADLINE_S


async def ask(answer, question):
    """Return the result of `question`, which gets the address of a broker that answers SUBSCRIBE with `answer`."""

    async def serve(reader, writer):
        parser = packets.PacketParser()
        while data := await reader.read(65_536):
            parser.feed(data)
            for kind, _, body in parser.packets():
                if kind == packets.CONNECT:
                    writer.write(packets.encode_connack(0, ()))
                elif kind == packets.SUBSCRIBE:
                    codes = bytes(2)
                    packet_id = int.from_bytes(body[:2], "big")
                    writer.write(packets.encode_suback(packet_id, codes, mqtt5=True) + answer)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        return await question(Target("127.0.0.1", server.sockets[0].getsockname()[1]))


def published(payload):
    return packets.publish_frame(0, packets.string_field("a"), payload, block=b"\0")


async def test_answer_may_be_longer_than_messages_of_clients():
    payload = bytes(2 * MESSAGE_BYTES_MAX)
    found = await ask(published(payload), lambda target: first_payload(target, ["a"], DEADLINE_S))
    assert found == payload


async def test_broker_that_does_not_say_what_it_is_has_little_time(monkeypatch):
    """Such as nats-server. A device has its report at once, or says that it is flockmq's."""
    monkeypatch.setattr(client, "UNIDENTIFIED_WAIT_S", 0.01)
    with pytest.raises(NoDevice, match="sends no device report"):
        await ask(b"", lambda target: first_payload(target, ["a"], DEADLINE_S))


async def test_messages_that_nobody_takes_use_limited_memory(monkeypatch):
    monkeypatch.setattr(device_client, "MESSAGES_MAX", 3)

    async def question(target):
        async with connect(target) as asked:
            await asked.subscribe("a")
            await asked.subscribe("a")  # what follows the first answer has arrived by then
            return [(await anext(asked.messages)).payload for _ in range(3)], len(asked._messages)

    assert await ask(b"".join(published(b"%d" % n) for n in range(9)), question) == (
        [b"0", b"1", b"2"],
        0,
    )


async def test_broker_that_sends_something_else_is_reported():
    async def question(target):
        async with connect(target) as asked:
            await asked.subscribe("a")
            await anext(asked.messages)

    with pytest.raises(NoDevice, match="closed the connection"):
        await ask(b"\0\0", question)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_sending_and_closing_wait_while_the_broker_does_not_read():
    reads, ended = asyncio.Event(), asyncio.Event()
    payload, count = bytes(200_000), 50

    async def serve(reader, writer):
        await reader.read(1024)
        writer.write(packets.encode_connack(0, ()))
        await reads.wait()
        while await reader.read(1 << 20):
            pass
        writer.close()
        ended.set()

    async def send_all(connected):
        for _ in range(count):
            await connected.send("a", payload, 0, retained=False)

    async with (
        await asyncio.start_server(serve, "127.0.0.1", 0) as server,
        connect(Target("127.0.0.1", server.sockets[0].getsockname()[1])) as connected,
    ):
        sending = asyncio.create_task(send_all(connected))
        await asyncio.sleep(1)
        assert not sending.done()
        assert connected.unsent_bytes < 2 * len(payload)
        reads.set()
        await sending
        connected.write(
            packets.publish_frame(0, packets.string_field("a"), payload * 50, block=b"\0")
        )
        assert connected.unsent_bytes, "the command ends before the broker has read everything"
    await ended.wait()
