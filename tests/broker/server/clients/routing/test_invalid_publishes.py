"""Publishes that cannot be passed on: they are acknowledged, dropped, logged and counted."""

import logging
from random import Random

import pytest

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.limits import CONNECT_BYTES_MAX, MESSAGE_BYTES_MAX, PACKET_BYTES_MAX
from flockmq_broker.server.clients.broker import EmbeddedBroker
from flockmq_broker.storage.store.session_journal import StoredMessage, StoredSession
from tests.broker.server.clients.client5 import client5, publish5
from tests.broker.server.clients.harness import FakeNode, client, running

publish = packets.encode_publish
LARGE = bytes(MESSAGE_BYTES_MAX + 2000)


@pytest.mark.parametrize("qos", [0, 1, 2])
@pytest.mark.parametrize(
    ("topic", "payload", "reason"),
    [
        ("t", LARGE, "message over 1048576 bytes on 't'"),
        ("t", bytes(MESSAGE_BYTES_MAX + 1), "message of 1048577 bytes"),
        ("x" * 1025, b"", "topic of 1025 bytes"),
        ("/" * 64, LARGE, "more than 64 levels"),
        ("a\tb", b"x", r"U+0009: 'a\tb'"),
    ],
)
async def test_unfit_publish_is_dropped_and_the_next_one_is_delivered(
    topic: str, payload: bytes, reason: str, qos: int, caplog: pytest.LogCaptureFixture
) -> None:
    async with running() as node, client(node, "camera") as raw:
        raw.send(
            publish(topic, payload, qos, packet_id=7), publish("after", b"x", qos, packet_id=8)
        )
        if qos:
            answer = packets.PUBACK if qos == 1 else packets.PUBREC
            assert [await raw.expect(answer) for _ in range(2)] == [b"\0\7", b"\0\x08"]
        await raw.quiet()
        assert [entry[0] for entry in node.published] == ["after"]
        counters = node.broker.statistics().counters
        assert (counters.unfit, counters.malformed) == (1, 0)
        assert counters.last_unfit.endswith("by camera")
        for reported in (counters.last_unfit, caplog.text):
            assert reason in reported


@pytest.mark.parametrize("mqtt5", [False, True])
@pytest.mark.parametrize("payload", [LARGE, LARGE[: MESSAGE_BYTES_MAX + 1]], ids=["head", "whole"])
@pytest.mark.parametrize("qos", [0, 1, 2])
async def test_value_that_an_unfit_one_was_to_replace_is_deleted(qos, payload, mqtt5) -> None:
    async with running() as node, client(node) as watcher:
        await watcher.subscribe("t", 1)
        async with (client5 if mqtt5 else client)(node, "bridge") as raw:
            encode = publish5 if mqtt5 else publish
            raw.send(encode("t", b"old", qos, packet_id=1, retained=True))
            await node.until(lambda: node.retained)
            node.refuse = 2
            raw.send(encode("t", payload, qos, packet_id=2, retained=True))
            raw.send(encode("u", payload, qos, packet_id=3, retained=True))
            raw.send(encode("end", b"x", qos, packet_id=4))
            await node.until(lambda: node.published[-1][0] == "end")
        assert not node.retained
        deletion = ("t", b"", min(qos, 1), True)
        assert node.published == [("t", b"old", qos, True), deletion, ("end", b"x", qos, False)]
        assert node.broker.statistics().counters.unfit == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    "size", [*(pytest.param(n, marks=pytest.mark.long) for n in (1, 2)), 7, 1000, 65_536, 10**7]
)
def test_oversized_publish_is_skipped_in_any_division_into_reads(size) -> None:
    head = b"\0\1t\0\7"
    stream = publish("t", LARGE, 1, packet_id=7) + publish("t", b"x") + publish("t", LARGE)
    expected = [
        (packets.OVERSIZED, 2, head),
        (3, 0, b"\0\1tx"),
        (packets.OVERSIZED, 0, b"\0\1t\0\0"),
    ]
    random = Random(1)
    parser, found, at = packets.PacketParser(CONNECT_BYTES_MAX), [], 0
    parser.allow(PACKET_BYTES_MAX)
    while at < len(stream):
        step = random.randint(1, size) if at > 20 else 1
        parser.feed(stream[at : at + step])
        at += step
        found += parser.packets()
        assert parser.buffered_bytes < 65_536 + 10
    assert found == expected


def test_oversized_publish_before_connect_is_malformed() -> None:
    parser = packets.PacketParser(CONNECT_BYTES_MAX)
    parser.feed(publish("t", LARGE)[:10])
    with pytest.raises(MalformedPacket):
        list(parser.packets())


async def test_unfit_topic_accepted_by_an_older_device_reaches_no_client_and_can_be_deleted() -> (
    None
):
    async with running() as node, client(node) as raw:
        node.retained.update({"a\tb": (b"old", 1), "t": (b"kept", 1)})
        await raw.subscribe("#", 1)
        assert await raw.messages() == [(3, "t", b"kept")]
        for topic in ("a\tb", "u"):
            node.broker.route(topic, b"live", 1)
        node.request_flush()
        assert [topic for _, topic, _ in await raw.messages()] == ["u"]
        for topic in ("a\tb", "never\tthere"):
            raw.send(publish(topic, b"", 1, packet_id=1, retained=True))
            await raw.expect(packets.PUBACK)
        assert [entry[0] for entry in node.published] == ["a\tb"]
        assert list(node.retained) == ["t"]


@pytest.mark.parametrize("unfit", ["\tab", "a\tb"])
async def test_unfit_topic_stored_by_an_older_release_is_not_delivered(unfit: str) -> None:
    stored = [
        StoredMessage(number, number if number < 3 else 0, 2, packets.string_field(topic), b"x")
        for number, topic in enumerate((unfit, "fine", "c\n", "good"), 1)
    ]
    node = FakeNode()
    session = StoredSession("s", replaying=False, filters={}, messages=stored, incoming=set())
    node.broker = EmbeddedBroker(node, node, "self", port=0, sessions=[session])
    changes = node.broker.take_changes().changes
    assert changes == [("done", ("s", 1)), ("done", ("s", 3))]
    await node.broker.start()
    try:
        async with client(node, "s", clean=False) as raw:
            assert [topic for _, topic, _ in await raw.messages()] == ["fine", "good"]
    finally:
        await node.broker.shutdown()


async def test_unfit_publish_of_a_plugin_is_dropped(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING)
    async with running() as node:
        node.broker.publish_for_plugin("a\nb", b"x", 0, False)
        assert node.published == []
        assert "by a plugin" in caplog.text
