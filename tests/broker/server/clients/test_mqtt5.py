"""MQTT 5 clients at one broker, beside clients of MQTT 3.1.1."""

import asyncio

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt import properties as p
from flockmq_broker.mqtt.limits import MESSAGE_BYTES_MAX
from flockmq_broker.mqtt.reason_codes import (
    BAD_AUTHENTICATION_METHOD,
    MALFORMED_PACKET,
    NOT_AUTHORIZED,
    PROTOCOL_ERROR,
    QUOTA_EXCEEDED,
    RECEIVE_MAXIMUM_EXCEEDED,
    SESSION_TAKEN_OVER,
    TOPIC_ALIAS_INVALID,
    TOPIC_NAME_INVALID,
)
from flockmq_broker.mqtt.topic_aliases import IncomingAliases
from flockmq_broker.server.clients.queues import queued_message
from flockmq_broker.server.clients.sessions import session_expiry
from flockmq_broker.server.limits import Limits
from tests.broker.server.clients.client5 import Client5, ack, client5, connect5, publish5
from tests.broker.server.clients.harness import client, running, socket_to

ALL = [
    (p.PAYLOAD_FORMAT, 1),
    (p.CONTENT_TYPE, "text/plain"),
    (p.RESPONSE_TOPIC, "answers"),
    (p.CORRELATION_DATA, b"\0\xff"),
]
USER = b"\x26\0\1k\0\1v"
NEVER = 0xFFFFFFFF
TOO_LONG = bytes(MESSAGE_BYTES_MAX + 1)


async def test_subscribers_of_both_versions_get_a_message_in_their_own():
    async with running() as node, client5(node, "five") as five, client(node, "old") as old:
        await five.subscribe(("t", 1))
        await old.subscribe("t", 1)
        five.send(publish5("t", b"new", 1, packet_id=9, values=ALL))
        old.send(packets.encode_publish("t", b"old", 1, packet_id=9))
        got = await five.messages()
        assert [(payload, values) for _, _, payload, _, values in got] == [
            (b"new", ALL),
            (b"old", []),
        ]
        assert sorted(payload for _, _, payload in await old.messages()) == [b"new", b"old"]


async def test_connack_names_the_limits_and_an_assigned_client_id():
    limits = Limits(incoming_qos2_max=7, topic_aliases_max=3, keep_alive_s_max=60)
    async with running(limits=limits) as node, client5(node, "", keep_alive_s=100) as five:
        present, _, values = five.connack
        assigned = values.pop(p.ASSIGNED_CLIENT_ID)
        assert not present
        assert values == {
            p.RECEIVE_MAXIMUM: 7,
            p.TOPIC_ALIAS_MAXIMUM: 3,
            p.SERVER_KEEP_ALIVE: 60,
        }
        async with client5(node, assigned):
            assert await five.disconnected() == SESSION_TAKEN_OVER


async def test_response_information_is_a_topic_of_the_clients_own():
    wants = [(p.REQUEST_RESPONSE_INFORMATION, 1)]
    async with (
        running() as node,
        client5(node, "a", values=wants) as a,
        client5(node, "b", values=wants) as b,
    ):
        topic = a.connack[2][p.RESPONSE_INFORMATION]
        assert topic != b.connack[2][p.RESPONSE_INFORMATION]
        await a.subscribe((topic, 0))
        b.send(publish5(topic, b"answer"))
        assert (await a.publish())[2] == b"answer"


@pytest.mark.parametrize(
    ("packet", "code"),
    [
        (connect5(values=[(p.AUTHENTICATION_METHOD, "SCRAM")]), BAD_AUTHENTICATION_METHOD),
        (connect5("x" * 300), 0x85),
    ],
)
async def test_refused_client_learns_the_reason(packet, code):
    async with running() as node, socket_to(node) as raw:
        raw.send(packet)
        assert (await raw.expect(packets.CONNACK))[:2] == bytes((0, code))
        assert await raw.closed() == []


@pytest.mark.parametrize(
    ("packet", "code"),
    [
        (publish5("t", values=[(p.TOPIC_ALIAS, 65)]), TOPIC_ALIAS_INVALID),
        (publish5("", values=[(p.TOPIC_ALIAS, 1)]), TOPIC_ALIAS_INVALID),
        (publish5("t", block=b"\3\x23\0\0"), TOPIC_ALIAS_INVALID),
        (publish5(""), PROTOCOL_ERROR),
        (publish5("t", values=[(p.SUBSCRIPTION_ID, 1)]), PROTOCOL_ERROR),
        (publish5("t", values=[(p.CONTENT_TYPE, "a"), (p.CONTENT_TYPE, "b")]), PROTOCOL_ERROR),
        (publish5("t", block=b"\2\1\2"), PROTOCOL_ERROR),
        (publish5("t", values=[(p.RESPONSE_TOPIC, "a/#")]), PROTOCOL_ERROR),
        (publish5("t", block=b"\2\x7f\0"), MALFORMED_PACKET),
        (publish5("t", block=b"\4\3\0\1\xff"), MALFORMED_PACKET),
        (publish5("t", block=b"\7\x26\0\1k\0\2v", payload=b""), MALFORMED_PACKET),
        (publish5("t", block=b"\x7f\1\1", payload=b""), MALFORMED_PACKET),
        (b"\xf0\0", PROTOCOL_ERROR),
    ],
)
async def test_invalid_packet_ends_only_its_own_client_with_a_reason_code(packet, code):
    async with running() as node, client5(node, "good") as good, client5(node, "bad") as bad:
        bad.send(packet)
        assert await bad.disconnected() == code
        await good.quiet()
        assert node.broker.statistics().counters.malformed == 1
        assert node.published == []


async def test_message_that_cannot_be_passed_on_is_answered_with_the_reason():
    long = b"".join([USER] * 3000)
    async with running() as node, client5(node) as five:
        for packet, code in [
            (publish5("$SYS/x", qos=1, packet_id=1), NOT_AUTHORIZED),
            (publish5("a\x01", qos=2, packet_id=2), TOPIC_NAME_INVALID),
            (publish5("t", TOO_LONG, 1, packet_id=3), QUOTA_EXCEEDED),
            (publish5("t", qos=2, packet_id=4, block=p.with_length(long)), QUOTA_EXCEEDED),
        ]:
            five.send(packet)
            _, _, body = await five.packet()
            assert body[2:] == bytes((code,))
        five.send(publish5("t", qos=2, packet_id=2))  # the packet id is free again
        assert await five.expect(packets.PUBREC) == b"\0\2"
        assert [topic for topic, *_ in node.published] == ["t"]


async def test_pubrel_fails_only_after_a_rejection():
    release = packets.encode_ack(packets.PUBREL, 2)
    async with running() as node, client5(node) as five:
        for topic, pubcomp in ("$SYS/x", b"\0\2\x92"), ("t", b"\0\2"):
            five.send(publish5(topic, qos=2, packet_id=2))
            await five.expect(packets.PUBREC)
            for _ in range(2):  # a client repeats it if it has missed the answer
                five.send(release)
                await five.expect(packets.PUBCOMP, pubcomp)


async def test_message_that_is_too_long_still_sets_its_topic_alias():
    alias, set_alias = [(p.TOPIC_ALIAS, 1)], b"\x23\0\1"
    first, last = (
        p.with_length(each) for each in (set_alias + USER * 3000, USER * 3000 + set_alias)
    )
    async with running() as node, client5(node) as five:
        five.send(publish5("first", values=alias))
        five.send(publish5("second", TOO_LONG, 1, packet_id=1, values=alias))
        assert await five.expect(packets.PUBACK) == bytes((0, 1, QUOTA_EXCEEDED))
        five.send(publish5("", qos=1, packet_id=2, values=alias))
        await five.expect(packets.PUBACK, b"\0\2")
        assert [topic for topic, *_ in node.published] == ["first", "second"]
        five.send(publish5("third", block=first), publish5("", qos=1, packet_id=3, values=alias))
        await five.expect(packets.PUBACK, b"\0\3")
        assert node.published[-1][0] == "third"
        # An alias behind so many properties is not read, and any may have changed.
        five.send(publish5("fourth", block=last), publish5("", values=alias))
        assert await five.disconnected() == TOPIC_ALIAS_INVALID


async def test_topic_aliases_keep_no_topic_that_is_too_long():
    alias, aliases = [(p.TOPIC_ALIAS, 1)], IncomingAliases(1)
    aliases.resolve(bytes(65_535), 1)
    assert len(aliases.resolve(b"", 1)) < 2000
    async with running() as node, client5(node) as five:
        for number, topic in enumerate(["t" * 2000, ""], 1):
            five.send(publish5(topic, qos=1, packet_id=number, values=alias))
            assert await five.expect(packets.PUBACK) == bytes((0, number, QUOTA_EXCEEDED))


async def test_packet_id_of_a_repeated_message_is_not_rejected_while_it_is_in_use():
    """The message was accepted from a client of MQTT 3.1.1, where it counts as received."""
    async with running() as node:
        async with client(node, "c", clean=False) as old:
            old.send(packets.encode_publish("t", TOO_LONG, 2, packet_id=1))
            await old.expect(packets.PUBREC)
        async with client5(node, clean=False, values=[(p.SESSION_EXPIRY, NEVER)]) as five:
            five.send(publish5("t", TOO_LONG, 2, packet_id=1))
            await five.expect(packets.PUBREC, b"\0\1")


async def test_too_many_unreleased_qos_2_messages_end_the_connection():
    async with running(limits=Limits(incoming_qos2_max=2)) as node, client5(node) as five:
        five.send(*(publish5("t", qos=2, packet_id=number) for number in (1, 2, 3)))
        assert await five.disconnected() == RECEIVE_MAXIMUM_EXCEEDED


async def test_message_over_the_clients_maximum_packet_size_is_dropped_for_it_alone():
    small = [(p.MAXIMUM_PACKET_SIZE, 60)]
    async with running() as node, client5(node, values=small) as five, client(node, "old") as old:
        await five.subscribe(("t", 1))
        await old.subscribe("t", 1)
        for payload in (b"a", bytes(100), b"b"):
            node.broker.route("t", payload, 1)
        node.request_flush()
        assert [payload for _, _, payload, _, _ in await five.messages()] == [b"a", b"b"]
        assert len(await old.messages()) == 3
        assert node.broker.statistics().counters.too_long_for_client == 1


async def test_message_that_waited_has_less_time_left_or_is_gone(monkeypatch):
    clock = [1_000_000]
    monkeypatch.setattr(queued_message, "now_ms", lambda: clock[0])
    stays = [(p.SESSION_EXPIRY, NEVER)]
    async with running() as node:
        async with client5(node, values=stays) as five:
            await five.subscribe(("t", 1))
        async with client(node, "c2", clean=False) as old:
            await old.subscribe("t", 1)
        await node.until(lambda: node.broker.statistics().connections == 0)
        for seconds in (10, 3, 60):
            values = [(p.MESSAGE_EXPIRY, seconds), (p.CONTENT_TYPE, "x")]
            block = p.encode_properties(values)[1:]
            node.broker.route("t", b"%d" % seconds, 1, properties=block)
        clock[0] += 4_000
        async with client5(node, clean=False, values=stays) as five:
            assert five.connack[0]
            got = [(payload, values[0][1]) for _, _, payload, _, values in await five.messages()]
            assert got == [(b"10", 6), (b"60", 56)]
        async with client(node, "c2", clean=False) as old:
            assert [payload for _, _, payload in await old.messages()] == [b"10", b"60"]


async def test_session_continues_in_the_other_version():
    stays = [(p.SESSION_EXPIRY, NEVER)]
    async with running() as node:
        async with client5(node, values=stays) as five:
            await five.subscribe(("t", 1))
            five.send(publish5("t", b"1", 1, packet_id=1, values=ALL))
            five.send(publish5("t", b"2", 1, packet_id=2))
            assert len(await five.messages()) == 2
        async with client(node, "c", clean=False) as old:
            assert old.present
            got = await old.messages()
            assert [(flags & 8, payload) for flags, _, payload in got] == [(8, b"1"), (8, b"2")]
        async with client5(node, clean=False, values=stays) as five:
            got = await five.messages()
            assert [(payload, values) for _, _, payload, _, values in got] == [
                (b"1", []),
                (b"2", []),
            ]


async def test_session_ends_when_its_expiry_interval_has_passed(monkeypatch):
    monkeypatch.setattr(session_expiry, "SECOND_S", 0.01)
    async with running() as node:
        for expiry_s in (0, 1):
            async with client5(node, values=[(p.SESSION_EXPIRY, expiry_s)]):
                pass
            await node.until(lambda: node.broker.statistics().sessions == 0)
        async with client5(node, values=[(p.SESSION_EXPIRY, 1)]) as five:
            five.send(b"\xe0\x07\0\5\x11" + (3000).to_bytes(4, "big"))  # DISCONNECT with another
            assert await five.closed() == []
        await asyncio.sleep(0.05)
        assert node.broker.statistics().sessions == 1
        async with client5(node) as five:
            five.send(b"\xe0\x07\0\5\x11\0\0\0\1")
            assert await five.disconnected() == PROTOCOL_ERROR


async def test_will_with_too_many_properties_is_dropped():
    """Other devices would reject the message."""
    values = [(p.CORRELATION_DATA, bytes(20_000))]
    async with running() as node:
        async with client5(node, will=("w", b"lost", 0, False), will_values=values) as five:
            await five.quiet()
        await node.until(lambda: node.broker.statistics().connections == 0)
        assert node.published == []
        reason = "a will on 'w' with properties of 20003 bytes, over the limit, by c"
        assert node.broker.statistics().counters.last_unfit == reason


async def test_delayed_will_is_published_when_the_session_is_removed():
    never = [(p.WILL_DELAY, NEVER)]
    async with running(limits=Limits(sessions_max=1)) as node:
        for name in ("a", "b"):  # there is no room for the first session then
            will = (f"w/{name}", b"lost", 0, False)
            async with client5(
                node, name, values=[(p.SESSION_EXPIRY, NEVER)], will=will, will_values=never
            ):
                pass
            await node.until(lambda: node.broker.statistics().connections == 0)
        await node.until(lambda: node.published)
        assert [topic for topic, *_ in node.published] == ["w/a"]


async def test_client_that_should_connect_again_gets_no_disconnect():
    """Mosquitto's clients of Debian 12 would end."""
    async with running(limits=Limits(keep_alive_factor=0.01)) as node:
        async with client5(node, keep_alive_s=1) as silent:
            assert await silent.closed() == []
        async with client5(node) as last:
            closing = asyncio.ensure_future(node.broker.shutdown())
            assert await last.closed() == []
            await closing


async def test_client_that_does_not_read_is_dropped_at_once():
    limits = Limits(unsent_bytes_max=100_000, inflight_bytes_max=1 << 30, inflight_messages_min=200)
    async with running(limits=limits) as node, client5(node) as five:
        await five.subscribe(("t", 1))
        for _ in range(200):
            node.broker.route("t", bytes(100_000), 1)
        node.request_flush()
        await node.until(lambda: node.broker.statistics().connections == 0)


async def test_will_of_a_slow_client_follows_the_message_that_was_too_much():
    limits = Limits(queued_bytes_max=100)
    async with (
        running(limits=limits) as node,
        client5(node, "slow", will=("w", b"will", 0, False)) as slow,
        client5(node, "watcher") as watcher,
    ):
        await slow.subscribe(("t", 1))
        await watcher.subscribe(("t", 0), ("w", 0))
        sent = [b"1", b"2", bytes(100)]
        for payload in sent:
            node.broker.route("t", payload, 1)
        node.request_flush()
        assert await slow.disconnected() == QUOTA_EXCEEDED
        got = [(await watcher.publish())[2] for _ in range(4)]
        assert got == [*sent, b"will"]


async def test_qos_0_message_expires_while_the_client_does_not_read(monkeypatch):
    clock = [1_000_000]
    monkeypatch.setattr(queued_message, "now_ms", lambda: clock[0])
    async with running() as node, client5(node) as five, client(node, "old") as old:
        await five.subscribe(("t", 0))
        await old.subscribe("t")
        sessions = node.broker._router.sessions.values()
        for session in sessions:
            session.set_congested(congested=True)
        for seconds in (10, 3, 60):
            block = p.encode_properties([(p.MESSAGE_EXPIRY, seconds)])[1:]
            node.broker.route("t", b"%d" % seconds, 0, properties=block)
        clock[0] += 4_000
        for session in sessions:
            session.set_congested(congested=False)
        got = [(payload, values[0][1]) for _, _, payload, _, values in await five.messages()]
        assert got == [(b"10", 6), (b"60", 56)]
        assert [payload for _, _, payload in await old.messages()] == [b"10", b"60"]


async def test_shared_message_that_waited_has_less_time_left(monkeypatch):
    clock = [1_000_000]
    monkeypatch.setattr(queued_message, "now_ms", lambda: clock[0])
    async with running() as node, client5(node, values=[(p.RECEIVE_MAXIMUM, 1)]) as five:
        await five.subscribe(("$share/g/t", 1))
        block = p.encode_properties([(p.MESSAGE_EXPIRY, 10)])[1:]
        for number in (1, 2):
            source = ("other", number, False)
            node.broker.route("t", b"%d" % number, 1, properties=block, source=source)
        node.request_flush()
        first = await five.publish()
        clock[0] += 4_000
        five.send(ack(packets.PUBACK, first[3]))
        assert (await five.publish())[4] == [(p.MESSAGE_EXPIRY, 6)]


async def test_properties_of_every_length_take_the_same_way():
    async with running() as node, client5(node) as five:
        await five.subscribe(("t", 0))
        for size in (1, 120, 200, 16_000):
            values = [(p.CORRELATION_DATA, bytes(size))]
            five.send(publish5("t", values=values))
            assert (await five.publish())[4] == values


def test_connack_parses_as_the_standard_says():
    packet = packets.encode_connack(0, [(p.RECEIVE_MAXIMUM, 5)], session_present=True)
    assert packet == b"\x20\x06\1\0\3\x21\0\5"
    assert Client5.connack == (False, 0, {})
