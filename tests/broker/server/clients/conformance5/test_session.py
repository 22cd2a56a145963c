"""Sections 3.1.2.4, 3.1.2.11.2, 3.14, 4.1 and 4.4: sessions, how long they last, and what is sent again."""

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt import properties as p
from flockmq_broker.mqtt.reason_codes import PROTOCOL_ERROR
from tests.broker.server.clients.client5 import ANY, ack, client5, publish5
from tests.broker.server.clients.conformance.broker import serving
from tests.broker.server.clients.conformance5.frames import SESSION_STAYS, disconnect5, released5


async def test_session_with_an_expiry_interval_is_kept_and_resumed() -> None:
    async with serving() as node, client5(node, "pub") as pub:
        async with client5(node, "s", clean=False, values=SESSION_STAYS) as sub:
            assert not sub.connack[0]
            await sub.subscribe(("t", 1))
            sub.send(packets.DISCONNECT_PACKET)
            assert await sub.closed() == []
        pub.send(publish5("t", b"1", 1, packet_id=1), released5("t", b"2", packet_id=2))
        await pub.rest()
        async with client5(node, "s", clean=False, values=SESSION_STAYS) as sub:
            assert sub.connack[0]
            got = await sub.messages()
            assert [(flags, payload) for flags, _, payload, _, _ in got] == [(2, b"1"), (2, b"2")]


async def test_clean_start_discards_the_old_session() -> None:
    async with serving() as node, client5(node, "pub") as pub:
        for _ in range(2):
            async with client5(node, "s", clean=True, values=SESSION_STAYS) as sub:
                assert not sub.connack[0]
                pub.send(publish5("t", b"x", 1, packet_id=1))
                await pub.expect(packets.PUBACK)
                assert await sub.messages() == []
                await sub.subscribe(("t", 1))


@pytest.mark.slow_cases
async def test_session_without_an_expiry_interval_ends_with_its_connection() -> None:
    async with serving() as node, client5(node, "pub") as pub:
        async with client5(node, "s", clean=False) as sub:
            await sub.subscribe(("t", 1))
            for number in range(1, 101):  # until then it stays
                pub.send(publish5("t", b"%d" % number, 1, packet_id=number))
                _, _, payload, packet_id, _ = await sub.publish()
                assert payload == b"%d" % number
                sub.send(ack(packets.PUBACK, packet_id))
            sub.send(packets.DISCONNECT_PACKET)
            assert await sub.closed() == []
        async with client5(node, "s", clean=False) as sub:
            assert not sub.connack[0]


async def test_session_is_discarded_once_its_expiry_interval_has_passed() -> None:
    will = {"will": ("ended", b"", 0, False), "will_values": [(p.WILL_DELAY, 1000)]}
    async with serving() as node, client5(node, "watcher") as watcher:
        await watcher.subscribe(("ended", 0))
        async with client5(node, "s", values=[(p.SESSION_EXPIRY, 1)], **will):
            pass
        await watcher.publish()  # the will, which is published when the session ends
        async with client5(node, "s", clean=False) as sub:
            assert not sub.connack[0]


async def test_disconnect_can_change_the_expiry_interval() -> None:
    async with serving() as node:
        for sent, expected in ((1000, True), (0, False)):
            async with client5(node, "s", values=SESSION_STAYS) as sub:
                sub.send(disconnect5(0, [(p.SESSION_EXPIRY, sent)]))
                assert await sub.closed() == []
            async with client5(node, "s", clean=False) as sub:
                assert sub.connack[0] == expected
        async with client5(node, "s") as sub:
            sub.send(disconnect5(0, [(p.SESSION_EXPIRY, 1)]))
            assert await sub.disconnected() == PROTOCOL_ERROR


async def test_unacknowledged_packets_are_sent_again_only_after_a_reconnect() -> None:
    async with serving() as node, client5(node, "pub") as pub:
        async with client5(node, "s", values=SESSION_STAYS) as sub:
            await sub.subscribe(("t", 2))
            for number in range(1, 7):
                pub.send(released5("t", b"%d" % number, 1 + number % 2, packet_id=number))
            await pub.rest()
            first = await sub.messages()
            sub.send(ack(packets.PUBREC, first[0][3]), ack(packets.PUBACK, first[1][3]))
            await sub.expect(packets.PUBREL)
            assert await sub.rest() == []
        async with client5(node, "s", clean=False, values=SESSION_STAYS) as sub:
            found = await sub.rest()
            again = [
                sub.parse(flags, body) for kind, flags, body in found if kind == packets.PUBLISH
            ]
            assert again == [(flags | 8, *rest) for flags, *rest in first[2:]]
            released = [body[:2] for kind, _, body in found if kind == packets.PUBREL]
            assert released == [first[0][3].to_bytes(2, "big")]


@pytest.mark.parametrize(("qos", "packet_type"), [(1, packets.PUBACK), (2, packets.PUBREC)])
async def test_message_that_the_client_rejects_is_not_sent_again(qos, packet_type) -> None:
    async with serving() as node, client5(node, "pub") as pub:
        async with client5(node, "s", values=SESSION_STAYS) as sub:
            await sub.subscribe(("t", 2))
            pub.send(released5("t", b"x", qos))
            _, _, _, packet_id, _ = await sub.publish()
            sub.send(ack(packet_type, packet_id, 0x80))
            assert await sub.rest() == []
        async with client5(node, "s", clean=False) as sub:
            assert await sub.rest() == []


@pytest.mark.slow_cases
async def test_disconnect_from_the_broker_has_no_expiry_interval() -> None:
    async with serving() as node, client5(node, "s", values=SESSION_STAYS) as old:
        async with client5(node, "s", clean=False):
            *_, (kind, _, body) = await old.closed()
        assert kind == packets.DISCONNECT
        found = p.parse_properties(p.take_block(body, 1)[0], ANY)
        assert p.SESSION_EXPIRY not in found


async def test_nothing_follows_a_disconnect() -> None:
    async with serving() as node, client5(node, "watcher") as watcher:
        await watcher.subscribe(("#", 0))
        async with client5(node) as raw:
            raw.send(packets.DISCONNECT_PACKET, publish5("late"))
            assert await raw.closed() == []
        assert await watcher.messages() == []
