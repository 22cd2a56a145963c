"""Sections 3.3 to 3.7 and 4.3: PUBLISH, and the packets that acknowledge it."""

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt import properties as p
from tests.broker.server.clients.client5 import ack, client5, publish5
from tests.broker.server.clients.conformance.broker import serving
from tests.broker.server.clients.conformance5.frames import field, released5


@pytest.mark.parametrize("qos", [0, 1, 2])
@pytest.mark.parametrize("granted", [0, 1, 2])
async def test_message_arrives_at_the_lower_qos(qos: int, granted: int) -> None:
    async with serving() as node, client5(node, "pub") as pub, client5(node, "sub") as sub:
        assert await sub.subscribe(("t", granted)) == [granted]
        pub.send(released5("t", b"payload", qos, packet_id=7))
        flags, topic, payload, packet_id, values = await sub.publish()
        assert (flags, topic, payload, values) == (min(qos, granted) << 1, "t", b"payload", [])
        assert bool(packet_id) == bool(min(qos, granted))


@pytest.mark.parametrize(("qos", "answer"), [(0, None), (1, packets.PUBACK), (2, packets.PUBREC)])
async def test_publish_is_acknowledged_by_its_qos(qos: int, answer: int | None) -> None:
    async with serving() as node, client5(node, "other") as other, client5(node) as pub:
        await other.subscribe(("t", 0))
        pub.send(publish5("t", b"", qos, packet_id=300))
        got = [(kind, body[:2]) for kind, _, body in await pub.rest()]
        assert got == ([] if answer is None else [(answer, b"\1\x2c")])


async def test_packet_id_can_be_reused_once_it_is_acknowledged() -> None:
    async with serving() as node, client5(node, "pub") as pub, client5(node, "sub") as sub:
        await sub.subscribe(("t", 0))
        for payload in (b"1", b"2"):
            pub.send(publish5("t", payload, 1, packet_id=5))
            await pub.expect(packets.PUBACK)
        for payload in (b"3", b"4"):
            for duplicate in (0, 8):  # until PUBREL a repetition is acknowledged and not delivered
                data = publish5("t", payload, 2, packet_id=5)
                pub.send(bytes((data[0] | duplicate,)) + data[1:])
                assert (await pub.expect(packets.PUBREC))[:2] == b"\0\5"
            pub.send(ack(packets.PUBREL, 5))
            assert (await pub.expect(packets.PUBCOMP))[:2] == b"\0\5"
        got = [payload for _, _, payload, _, _ in await sub.messages()]
        assert got == [b"1", b"2", b"3", b"4"]


async def test_qos2_delivery_uses_its_four_packets() -> None:
    async with serving() as node, client5(node) as raw:
        await raw.subscribe(("t", 2))
        raw.send(publish5("t", qos=2, packet_id=1), ack(packets.PUBREL, 1))
        kinds = {kind: (flags, body) for kind, flags, body in await raw.rest()}
        flags, _, _, packet_id, _ = raw.parse(*kinds[packets.PUBLISH])
        assert flags == 4
        raw.send(ack(packets.PUBREC, packet_id))
        flags, body = (await raw.packet())[1:]
        assert (flags, body[:2]) == (2, packet_id.to_bytes(2, "big"))
        raw.send(ack(packets.PUBCOMP, packet_id))
        assert await raw.rest() == []


async def test_retained_message_is_replaced_and_removed() -> None:
    async with serving() as node, client5(node) as raw:
        for payload, retained, expected in (
            (b"1", True, [b"1"]),
            (b"2", True, [b"2"]),
            (b"", False, [b"2"]),
            (b"3", False, [b"2"]),
            (b"", True, []),
        ):
            raw.send(publish5("t", payload, 1, packet_id=1, retained=retained))
            await raw.expect(packets.PUBACK)
            async with client5(node, "late") as late:
                await late.subscribe(("t", 1))
                got = [(flags, payload) for flags, _, payload, _, _ in await late.messages()]
                assert got == [(3, each) for each in expected]


PASSED_ON = {
    "payload format": b"\1\1",
    "content type": b"\3" + field("\ufefftext/ä".encode()),
    "response topic": b"\x08" + field("antwort/ä".encode()),
    "correlation data": b"\x09" + field(b"\0\xff"),
    "user properties": b"".join(b"\x26" + field(b"k") + field(v) for v in (b"2", b"1", b"", b"2")),
}


@pytest.mark.parametrize("name", PASSED_ON)
@pytest.mark.parametrize("retained", [False, True])
async def test_properties_are_passed_on_unaltered(name: str, retained) -> None:
    block = p.with_length(PASSED_ON[name])
    async with serving() as node, client5(node, "pub") as pub, client5(node, "sub") as sub:
        if retained:
            pub.send(publish5("t", block=block, retained=True))
            await pub.quiet()
        await sub.subscribe(("t", 0))
        if not retained:
            pub.send(publish5("t", block=block))
        assert await sub.packet() == (packets.PUBLISH, int(retained), field(b"t") + block + b"x")


async def test_message_expires_or_has_less_time_left() -> None:
    stays = [(p.SESSION_EXPIRY, 1000)]
    async with serving() as node, client5(node, "pub") as pub:
        async with client5(node, "s", values=stays) as sub:
            await sub.subscribe(("t", 1), ("r", 0))
        for seconds in (1, 100):
            values = [(p.MESSAGE_EXPIRY, seconds)]
            pub.send(publish5("t", b"%d" % seconds, 1, packet_id=seconds, values=values))
            pub.send(publish5(f"r/{seconds}", b"%d" % seconds, retained=True, values=values))
        await pub.rest()
        async with client5(node, "silent", keep_alive_s=1) as silent:
            await silent.closed()  # so that 1.5 s have passed
        async with client5(node, "s", clean=False, values=stays) as sub:
            got = await sub.messages()
            await sub.subscribe(("r/+", 0))
            got += await sub.messages()
        assert [payload for _, _, payload, _, _ in got] == [b"100", b"100"]
        for *_, values in got:
            assert 80 < dict(values)[p.MESSAGE_EXPIRY] < 100


async def test_message_in_flight_does_not_expire() -> None:
    stays = [(p.SESSION_EXPIRY, 1000)]
    async with serving() as node, client5(node, "pub") as pub:
        async with client5(node, "s", values=stays) as sub:
            await sub.subscribe(("t", 2))
            while not await sub.messages():  # on a busy machine one may expire before it is sent
                pub.send(released5("t", values=[(p.MESSAGE_EXPIRY, 1)]))
                await pub.rest()
            async with client5(node, "silent", keep_alive_s=1) as silent:
                await silent.closed()  # so that 1.5 s have passed
        async with client5(node, "s", clean=False) as sub:
            flags, _, payload, _, _ = await sub.publish()
            assert (flags, payload) == (4 | 8, b"x")


async def test_expired_message_is_still_acknowledged() -> None:
    async with serving() as node, client5(node) as pub:
        pub.send(publish5("t", qos=2, packet_id=1, values=[(p.MESSAGE_EXPIRY, 1)]))
        assert (await pub.expect(packets.PUBREC))[:2] == b"\0\1"
        async with client5(node, "silent", keep_alive_s=1) as silent:
            await silent.closed()  # so that 1.5 s have passed
        pub.send(ack(packets.PUBREL, 1))
        assert (await pub.expect(packets.PUBCOMP))[:2] == b"\0\1"
