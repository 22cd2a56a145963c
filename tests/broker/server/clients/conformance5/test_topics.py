"""Sections 3.3.2.3.4 and 4.7: topics, filters and topic aliases."""

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt import properties as p
from flockmq_broker.mqtt.reason_codes import PROTOCOL_ERROR, TOPIC_ALIAS_INVALID
from tests.broker.server.clients.client5 import client5, publish5, subscribe5
from tests.broker.server.clients.conformance.broker import serving


def alias(number: int) -> dict[str, list[tuple[int, int]]]:
    return {"values": [(p.TOPIC_ALIAS, number)]}


async def test_every_alias_up_to_the_brokers_maximum_is_accepted() -> None:
    async with serving() as node, client5(node, "sub") as sub, client5(node) as pub:
        await sub.subscribe(("#", 0))
        most = pub.connack[2].get(p.TOPIC_ALIAS_MAXIMUM, 0)
        assert most
        for number in range(1, most + 1):
            pub.send(publish5(f"topic/{number}", **alias(number)))
        for number in range(1, most + 1):
            pub.send(publish5("", **alias(number)))
        await pub.rest()
        got = [topic for _, topic, _, _, _ in await sub.messages()]
        assert got == [f"topic/{number}" for number in range(1, most + 1)] * 2


async def test_alias_can_change_its_topic() -> None:
    async with serving() as node, client5(node) as raw:
        await raw.subscribe(("#", 0))
        for topic in ("one", "", "two", ""):
            raw.send(publish5(topic, **alias(1)))
        assert [topic for _, topic, *_ in await raw.messages()] == ["one", "one", "two", "two"]


async def test_aliases_end_with_their_connection() -> None:
    stays = [(p.SESSION_EXPIRY, 1000), (p.TOPIC_ALIAS_MAXIMUM, 5)]
    async with serving() as node:
        for clean in (True, False):
            async with client5(node, clean=clean, values=stays) as raw:
                await raw.subscribe(("some/topic", 0))
                raw.send(publish5("some/topic", **alias(1)))
                assert (await raw.publish())[1] == "some/topic"  # not by an alias of before
        async with client5(node, clean=False) as raw:
            raw.send(publish5("", **alias(1)))
            assert await raw.disconnected() in {TOPIC_ALIAS_INVALID, PROTOCOL_ERROR}


@pytest.mark.parametrize("most", [0, 1, 3])
async def test_client_gets_no_more_aliases_than_it_accepts(most: int) -> None:
    values = [(p.TOPIC_ALIAS_MAXIMUM, most)] if most else []
    async with serving() as node, client5(node, "pub") as pub, client5(node, values=values) as sub:
        await sub.subscribe(("#", 0))
        topics = [f"topic/{number}" for number in range(5)] * 2
        for topic in topics:
            pub.send(publish5(topic))
        await pub.rest()
        known, got = {}, []
        for _, topic, _, _, found in await sub.messages():
            number = dict(found).get(p.TOPIC_ALIAS)
            assert number is None or 1 <= number <= most
            if topic and number:
                known[number] = topic
            got.append(topic or known[number])
        assert got == topics


@pytest.mark.parametrize("topic_filter", ["", "a#", "#/a", "a/#/b", "+a", "a+/b"])
async def test_invalid_filter_closes(topic_filter: str) -> None:
    async with serving() as node, client5(node) as raw:
        raw.send(subscribe5((topic_filter, 0)))
        assert await raw.disconnected() >= 0x80


@pytest.mark.parametrize("topic", ["a/#", "+", ""])
async def test_invalid_topic_closes(topic: str) -> None:
    async with serving() as node, client5(node) as raw:
        raw.send(publish5(topic))
        assert await raw.disconnected() >= 0x80


async def test_leading_wildcards_do_not_match_dollar_topics() -> None:
    async with serving() as node, client5(node) as raw:
        await raw.subscribe(("#", 0), ("+/broker/version", 0))
        assert await raw.messages() == []
        raw.send(subscribe5(("$SYS/broker/version", 0)))
        kinds = [kind for kind, _, _ in await raw.rest()]
        assert sorted(kinds) == [packets.PUBLISH, packets.SUBACK]
