"""The topics on `$SYS`, as monitoring tools read them."""

import asyncio

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.server.clients.routing import sys_topics as monitor
from tests.broker.server.clients.harness import client, running
from tests.broker.server.clients.restarts import restart
from tests.support.waiting import DEADLINE_S

publish = packets.encode_publish


async def test_subscriber_gets_mosquittos_topics_at_once() -> None:
    async with running() as node, client(node, "tool") as tool, client(node, "one") as one:
        one.send(publish("t", b"x", 1, packet_id=1, retained=True))
        await one.expect(packets.PUBACK)
        await tool.subscribe("$SYS/#", 1)
        reported = {}
        for flags, topic, payload in await tool.messages():
            assert flags == packets.FLAG_RETAIN
            reported[topic.removeprefix("$SYS/broker/")] = payload.decode()
        assert reported["version"].startswith("flockmq version ")
        assert reported["uptime"].endswith(" seconds")
        expected = {
            "retained messages/count": "1",
            "clients/connected": "2",
            "clients/maximum": "2",
            "clients/disconnected": "0",
            "publish/messages/received": "1",
            "load/publish/received/15min": "1.00",
        }
        assert {name: reported[name] for name in expected} == expected
        assert int(reported["bytes/received"]) > 20
        await tool.subscribe("$SYS/broker/clients/+", 1)
        assert len(await tool.messages()) == 4
        assert not any(topic.startswith("$") for topic, *_ in node.published)


async def test_changes_are_published_only_while_there_is_a_subscriber(monkeypatch) -> None:
    monkeypatch.setattr(monitor, "INTERVAL_S", 0.02)
    async with running() as node, client(node) as tool:
        observed = node.broker._router.sys_topics
        await tool.subscribe("$SYS/broker/subscriptions/count")
        assert (await tool.publish())[:3] == (1, "$SYS/broker/subscriptions/count", b"1")
        await tool.subscribe("t")
        assert (await tool.publish())[:3] == (0, "$SYS/broker/subscriptions/count", b"2")
        assert observed._timer
        tool.send(packets.DISCONNECT_PACKET)
        await tool.closed()
        async with asyncio.timeout(DEADLINE_S):
            while observed._timer:
                await asyncio.sleep(0.01)


async def test_session_from_before_a_restart_gets_changes(monkeypatch) -> None:
    monkeypatch.setattr(monitor, "INTERVAL_S", 0.02)
    async with running() as node, client(node, "tool", clean=False) as tool:
        await tool.subscribe("$SYS/broker/bytes/received")
        async with restart(node) as again, client(again, "tool", clean=False) as back:
            back.send(
                publish("t", b"x")
            )  # its CONNECT may have been counted before it was admitted
            assert (await back.publish())[1] == "$SYS/broker/bytes/received"


@pytest.mark.parametrize("topic_filter", ["#", "+/broker/uptime"])
async def test_leading_wildcards_do_not_match_sys_topics(topic_filter: str) -> None:
    async with running() as node, client(node) as raw:
        await raw.subscribe(topic_filter)
        assert await raw.messages() == []
        assert node.broker._router.sys_topics._timer is None
