"""Sections 3.8 to 3.11: SUBSCRIBE, UNSUBSCRIBE and their replies."""

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt import properties as p
from flockmq_broker.mqtt.client_packets import NO_LOCAL, RETAIN_AS_PUBLISHED, RETAIN_HANDLING_SHIFT
from flockmq_broker.mqtt.reason_codes import (
    MALFORMED_PACKET,
    NO_SUBSCRIPTION_EXISTED,
    PROTOCOL_ERROR,
)
from tests.broker.server.clients.client5 import ack, client5, publish5, subscribe5
from tests.broker.server.clients.conformance.broker import serving
from tests.broker.server.clients.conformance5.frames import SESSION_STAYS, released5, unsubscribe5

INVALID_OPTIONS = {
    0x40: MALFORMED_PACKET,
    0x80: MALFORMED_PACKET,
    0x03: PROTOCOL_ERROR,
    0x30: PROTOCOL_ERROR,
}


@pytest.mark.parametrize("options", INVALID_OPTIONS)
async def test_invalid_subscription_options_close(options: int) -> None:
    async with serving() as node, client5(node) as raw:
        raw.send(subscribe5(("t", options)))
        assert await raw.disconnected() == INVALID_OPTIONS[options]


@pytest.mark.parametrize("packet_id", [1, 256, 65_535])
async def test_suback_has_the_packet_id_and_a_code_for_each_filter_in_order(packet_id: int) -> None:
    async with serving() as node, client5(node) as raw:
        asked = [("a", 2), ("b", 0), ("c/#", 1), ("a", 1), ("+/d", 2)]
        raw.send(subscribe5(*asked, packet_id=packet_id))
        answer = packet_id.to_bytes(2, "big") + b"\0"
        await raw.expect(packets.SUBACK, answer + b"\2\0\1\1\2")


async def test_unsuback_has_the_packet_id_and_a_code_for_each_filter_in_order() -> None:
    async with serving() as node, client5(node) as raw:
        await raw.subscribe(("a", 1), ("b", 1))
        raw.send(unsubscribe5(0x1234, "none", "a", "b", "a"))
        codes = bytes((NO_SUBSCRIPTION_EXISTED, 0, 0, NO_SUBSCRIPTION_EXISTED))
        await raw.expect(packets.UNSUBACK, b"\x12\x34\0" + codes)
        raw.send(publish5("a"), publish5("b"))
        assert await raw.messages() == []


async def test_unsubscribe_stops_new_messages_and_completes_those_in_flight() -> None:
    async with serving() as node, client5(node) as raw:
        await raw.subscribe(("t", 2))
        raw.send(released5("t", b"1"))
        _, _, _, packet_id, _ = (await raw.messages())[0]
        raw.send(unsubscribe5(1, "t"), released5("t", b"2", packet_id=2))
        assert await raw.messages() == []
        raw.send(ack(packets.PUBREC, packet_id))
        await raw.expect(packets.PUBREL)
        raw.send(ack(packets.PUBCOMP, packet_id))
        assert await raw.rest() == []


async def test_no_local_keeps_a_clients_own_messages_from_it() -> None:
    async with serving() as node, client5(node, "a") as a, client5(node, "b") as b:
        await a.subscribe(("t", NO_LOCAL))
        await b.subscribe(("t", 0))
        a.send(publish5("t", b"a"))
        assert (await b.publish())[2] == b"a"
        b.send(publish5("t", b"b"))
        assert [payload for _, _, payload, _, _ in await a.messages()] == [b"b"]


@pytest.mark.parametrize(("handling", "counts"), [(0, [1, 1]), (1, [1, 0]), (2, [0, 0])])
async def test_retain_handling_decides_when_retained_messages_are_sent(handling, counts) -> None:
    async with serving() as node, client5(node) as raw:
        raw.send(publish5("t", b"kept", 1, packet_id=1, retained=True))
        await raw.expect(packets.PUBACK)
        for count in counts:
            raw.send(subscribe5(("t", handling << RETAIN_HANDLING_SHIFT | 1)))
            got = [(flags, payload) for flags, _, payload, _, _ in await raw.messages()]
            assert got == [(3, b"kept")] * count


async def test_retain_as_published_keeps_the_flag_of_live_messages() -> None:
    async with serving() as node, client5(node, "a") as a, client5(node, "b") as b:
        await a.subscribe(("t", RETAIN_AS_PUBLISHED))
        await b.subscribe(("t", 0))
        a.send(publish5("t", b"1", retained=True), publish5("t", b"2"))
        assert [flags for flags, *_ in await a.messages()] == [1, 0]
        assert [flags for flags, *_ in await b.messages()] == [0, 0]


async def test_subscribing_again_replaces_options_and_identifier() -> None:
    async with serving() as node, client5(node) as raw:
        await raw.subscribe(("t", 1 | NO_LOCAL), values=[(p.SUBSCRIPTION_ID, 7)])
        await raw.subscribe(("t", 2), values=[(p.SUBSCRIPTION_ID, 8)])
        raw.send(released5("t"))
        got = [(flags, values) for flags, _, _, _, values in await raw.messages()]
        assert got == [(4, [(p.SUBSCRIPTION_ID, 8)])]
        await raw.subscribe(("t", 0))
        raw.send(publish5("t"))
        assert [values for *_, values in await raw.messages()] == [[]]


async def test_subscribing_again_does_not_lose_messages() -> None:
    async with serving() as node, client5(node, "pub") as pub, client5(node, "sub") as sub:
        await sub.subscribe(("t", 1))
        for number in range(100):
            pub.send(publish5("t", b"%d" % number, 1, packet_id=number + 1))
            if number % 10 == 0:
                sub.send(subscribe5(("t", 1)))
        seen = []
        while len(seen) < 100:
            kind, flags, body = await sub.packet()
            if kind == packets.PUBLISH:
                _, _, payload, packet_id, _ = sub.parse(flags, body)
                seen.append(int(payload))
                sub.send(ack(packets.PUBACK, packet_id))
        assert seen == list(range(100))


@pytest.mark.parametrize("identifiers", [(1, 268_435_455), (5, 5)])
async def test_overlapping_subscriptions_deliver_with_all_their_identifiers(identifiers) -> None:
    async with serving() as node, client5(node) as raw:
        await raw.subscribe(("a/+", 0), values=[(p.SUBSCRIPTION_ID, identifiers[0])])
        await raw.subscribe(("a/#", 2), values=[(p.SUBSCRIPTION_ID, identifiers[1])])
        await raw.subscribe(("a/b", 1))
        raw.send(released5("a/b"))
        got = await raw.messages()
        # One copy here; the standard also allows one for each subscription.
        assert max(flags >> 1 & 3 for flags, *_ in got) == 2
        found = sorted(value for *_, values in got for _, value in values)
        assert found == sorted(identifiers)


async def test_identifiers_stay_with_a_session_and_its_retained_messages() -> None:
    async with serving() as node, client5(node, "pub") as pub:
        pub.send(publish5("t", b"kept", 1, packet_id=1, retained=True))
        await pub.expect(packets.PUBACK)
        async with client5(node, "s", values=SESSION_STAYS) as sub:
            await sub.subscribe(("t", 1), values=[(p.SUBSCRIPTION_ID, 9)])
            _, _, payload, packet_id, values = await sub.publish()
            assert (payload, values) == (b"kept", [(p.SUBSCRIPTION_ID, 9)])
            sub.send(ack(packets.PUBACK, packet_id))
            await sub.quiet()
        pub.send(publish5("t", b"later", 1, packet_id=2))
        await pub.expect(packets.PUBACK)
        async with client5(node, "s", clean=False) as sub:
            _, _, payload, _, values = await sub.publish()
            assert (payload, values) == (b"later", [(p.SUBSCRIPTION_ID, 9)])


@pytest.mark.parametrize("value", [(p.REQUEST_PROBLEM_INFORMATION, 0), (p.MAXIMUM_PACKET_SIZE, 40)])
async def test_reason_string_of_a_suback_is_left_out_if_unwanted_or_too_long(value) -> None:
    async with serving() as node, client5(node, values=[value]) as raw:
        assert await raw.subscribe(("$past/60/t", 0)) == [packets.SUBACK_REFUSED]
