"""Sections 3.1.2.11.3, 3.1.2.11.4 and 4.9: receive maximum and maximum packet size."""

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt import properties as p
from flockmq_broker.mqtt.properties import encode_variable
from flockmq_broker.mqtt.reason_codes import PACKET_TOO_LARGE
from tests.broker.server.clients.client5 import ack, client5, publish5, subscribe5
from tests.broker.server.clients.conformance.broker import serving
from tests.broker.server.clients.conformance5.frames import SESSION_STAYS, released5, unsubscribe5


def payloads(messages) -> list[bytes]:
    return [payload for _, _, payload, _, _ in messages]


async def test_client_gets_no_more_than_its_receive_maximum() -> None:
    values = [(p.RECEIVE_MAXIMUM, 2)]
    async with serving() as node, client5(node, "pub") as pub, client5(node, values=values) as sub:
        await sub.subscribe(("t", 2))
        pub.send(*(released5("t", b"%d" % n, 1 + n % 2, packet_id=n) for n in range(1, 7)))
        await pub.rest()
        got = await sub.messages()
        assert payloads(got) == [b"1", b"2"]
        pub.send(publish5("t", b"qos 0"))  # is not counted
        assert payloads([await sub.publish()]) == [b"qos 0"]
        sub.send(ack(packets.PUBREC, got[0][3]))  # its packet id is in use until PUBCOMP
        await sub.expect(packets.PUBREL)
        assert await sub.messages() == []
        sub.send(ack(packets.PUBCOMP, got[0][3]))
        third = await sub.publish()
        sub.send(ack(packets.PUBACK, got[1][3]))
        fourth = await sub.publish()
        sub.send(ack(packets.PUBREC, third[3], 0x80))  # a failure is the last packet
        assert payloads([third, fourth, await sub.publish()]) == [b"3", b"4", b"5"]
        assert await sub.messages() == []


async def test_other_packets_are_answered_while_the_quota_is_used_up() -> None:
    async with serving() as node, client5(node, values=[(p.RECEIVE_MAXIMUM, 1)]) as raw:
        await raw.subscribe(("t", 1))
        raw.send(publish5("t", qos=1, packet_id=1), publish5("t", qos=1, packet_id=2))
        await raw.rest()
        raw.send(publish5("u", qos=1, packet_id=3), subscribe5(("u", 0)), unsubscribe5(2, "u"))
        kinds = sorted(kind for kind, _, _ in await raw.rest())
        assert kinds == [packets.PUBACK, packets.SUBACK, packets.UNSUBACK]


@pytest.mark.slow
async def test_client_may_use_the_brokers_receive_maximum() -> None:
    async with serving() as node, client5(node) as raw:
        most = raw.connack[2].get(p.RECEIVE_MAXIMUM, 65_535)
        raw.send(*(publish5("t", qos=2, packet_id=n) for n in range(1, most + 1)))
        for number in range(1, most + 1):
            assert (await raw.expect(packets.PUBREC))[:2] == number.to_bytes(2, "big")
        await raw.quiet()


async def test_receive_maximum_also_limits_messages_that_are_sent_again() -> None:
    async with serving() as node, client5(node, "pub") as pub:
        async with client5(node, "s", values=SESSION_STAYS) as sub:
            await sub.subscribe(("t", 1))
            pub.send(*(publish5("t", b"%d" % n, 1, packet_id=n) for n in range(1, 5)))
            await pub.rest()
            assert len(await sub.messages()) == 4
        values = [*SESSION_STAYS, (p.RECEIVE_MAXIMUM, 2)]
        async with client5(node, "s", clean=False, values=values) as sub:
            first, second = await sub.messages()
            sub.send(ack(packets.PUBACK, first[3]))
            third = await sub.publish()
            assert payloads([first, second, third]) == [b"1", b"2", b"3"]
            assert await sub.messages() == []


@pytest.mark.parametrize("qos", [0, 1])
@pytest.mark.parametrize("size_bytes", [60, 129, 130, 131, 132, 300])
@pytest.mark.parametrize("aliases_max", [0, 5])
async def test_message_is_sent_if_it_is_no_longer_than_the_client_accepts(
    qos: int, size_bytes: int, aliases_max: int
) -> None:
    topic = "some/topic"
    values = [(p.MAXIMUM_PACKET_SIZE, size_bytes), (p.TOPIC_ALIAS_MAXIMUM, aliases_max)]
    async with serving() as node, client5(node, "pub") as pub, client5(node, values=values) as sub:
        await sub.subscribe((topic, qos))
        fits = next(
            size
            for size in range(size_bytes, 0, -1)
            if len(publish5(topic, bytes(size), qos, packet_id=1)) <= size_bytes
        )
        for size in (1, fits + 1, fits, fits - 1):
            pub.send(publish5(topic, bytes(size), qos, packet_id=1))
            await pub.rest()
        got = [packet for packet in await sub.rest() if packet[0] == packets.PUBLISH]
        lengths = [1 + len(encode_variable(len(body))) + len(body) for _, _, body in got]
        assert max(lengths) <= size_bytes
        sizes = [len(sub.parse(flags, body)[2]) for _, flags, body in got]
        assert sizes == [1, fits, fits - 1]


async def test_first_message_of_a_topic_has_no_alias_if_it_would_be_too_long() -> None:
    topic, values = "some/topic", [(p.MAXIMUM_PACKET_SIZE, 300), (p.TOPIC_ALIAS_MAXIMUM, 5)]
    async with serving() as node, client5(node, "pub") as pub, client5(node, values=values) as sub:
        await sub.subscribe((topic, 0))
        pub.send(publish5(topic, bytes(300 - len(publish5(topic, b"")) - 1)), publish5(topic))
        for _ in range(2):
            kind, flags, body = await sub.packet()
            assert kind == packets.PUBLISH
            assert len(body) + 3 <= 300
            assert sub.parse(flags, body)[1] == topic


async def test_message_in_flight_is_not_sent_again_to_a_client_that_accepts_less() -> None:
    async with serving() as node, client5(node, "pub") as pub:
        async with client5(node, "s", values=SESSION_STAYS) as sub:
            await sub.subscribe(("t", 1))
            pub.send(publish5("t", bytes(200), 1, packet_id=1), publish5("t", b"x", 1, packet_id=2))
            await pub.rest()
            assert len(await sub.messages()) == 2
        values = [*SESSION_STAYS, (p.MAXIMUM_PACKET_SIZE, 100)]
        async with client5(node, "s", clean=False, values=values) as sub:
            assert payloads(await sub.messages()) == [b"x"]


async def test_answer_that_is_longer_than_the_client_accepts_is_not_sent() -> None:
    async with serving() as node, client5(node, values=[(p.MAXIMUM_PACKET_SIZE, 60)]) as raw:
        raw.send(subscribe5(*((str(number), 0) for number in range(100))))
        assert await raw.disconnected() == PACKET_TOO_LARGE


async def test_disconnect_is_no_longer_than_the_client_accepts() -> None:
    async with serving() as node, client5(node, values=[(p.MAXIMUM_PACKET_SIZE, 20)]) as raw:
        raw.send(b"\xf0\0")
        for _, _, body in await raw.closed():
            assert 2 + len(body) <= 20


async def test_request_that_is_too_long_closes() -> None:
    async with serving() as node, client5(node) as raw:
        raw.send(b"\x82" + encode_variable(268_435_455))
        assert await raw.disconnected() == PACKET_TOO_LARGE


async def test_message_that_is_too_long_is_acknowledged_with_an_error() -> None:
    """It would have to close the connection if CONNACK named a maximum packet size."""
    async with serving() as node, client5(node) as raw:
        assert p.MAXIMUM_PACKET_SIZE not in raw.connack[2]
        raw.send(publish5("t", bytes(2 << 20), 1, packet_id=1))
        await raw.expect(packets.PUBACK, b"\0\1\x97")
        await raw.quiet()
