"""The last value that a client with a backlog gets on a retained topic is the newest."""

import pytest

from flockmq_broker.server.clients.routing import subscriptions
from flockmq_broker.server.limits import Limits
from tests.broker.server.clients.harness import client, running
from tests.broker.server.clients.restarts import restart
from tests.support.waiting import until

READINGS = [b"%d" % number for number in range(50)]


def publish(node, topic, payload, qos, *, retained=True):
    node.client_publish(topic, payload, qos, retained=retained)
    node.request_flush()


def fill_backlog(node):
    for payload in READINGS:
        publish(node, "home/meter", payload, 1, retained=False)


async def leave(node):
    async with client(node, "dashboard", clean=False) as dashboard:
        await dashboard.subscribe("home/#", 1)
    await until(lambda: not node.broker.router.connected, "the end of the connection")


@pytest.mark.parametrize("limits", [Limits(), Limits(copies_max=0)], ids=["queue", "log"])
async def test_value_at_qos_0_follows_the_older_one_in_the_backlog(limits):
    async with running(limits=limits) as node:
        await leave(node)
        fill_backlog(node)
        publish(node, "home/plug", b"offline", 1)
        publish(node, "home/plug", b"online", 0)
        async with client(node, "dashboard", clean=False) as dashboard:
            assert await dashboard.take(52) == [*READINGS, b"offline", b"online"]
            assert await dashboard.messages() == []


async def test_value_follows_the_backlog_after_a_restart_and_a_new_subscription():
    async with running() as node:
        await leave(node)
        fill_backlog(node)
        publish(node, "home/plug", b"offline", 1)
        async with restart(node) as again, client(again, "dashboard", clean=False) as dashboard:
            again.retained["home/plug"] = (b"online", 0)
            subscriptions.subscribe(
                again.broker.router, again.broker.sessions["dashboard"], "home/#", 1
            )
            again.request_flush()
            values = [each for each in await dashboard.take(53) if each not in READINGS]
            assert values == [b"online", b"offline", b"online"]


async def test_live_value_that_overtakes_a_backlog_comes_again():
    async with running() as node, client(node) as dashboard:
        await dashboard.subscribe("home/#", 1)
        fill_backlog(node)
        publish(node, "home/plug", b"offline", 1)
        publish(node, "home/plug", b"online", 0)
        assert (await dashboard.take(53))[-2:] == [b"offline", b"online"]


async def test_no_value_is_added_where_the_backlog_ends_with_the_newest_message():
    async with running() as node:
        publish(node, "home/command", b"old", 0)
        await leave(node)
        publish(node, "home/command", b"not retained", 1, retained=False)
        publish(node, "home/plug", b"offline", 0)
        publish(node, "home/plug", b"online", 1)
        async with client(node, "dashboard", clean=False) as dashboard:
            assert await dashboard.take(2) == [b"not retained", b"online"]
            assert await dashboard.messages() == []


async def test_no_value_overtakes_the_messages_that_are_sent_again():
    async with running(limits=Limits(inflight_messages_min=100)) as node:
        async with client(node, "dashboard", clean=False) as dashboard:
            await dashboard.subscribe("home/#", 1)
            fill_backlog(node)
            publish(node, "home/plug", b"offline", 1)
            assert len(await dashboard.messages()) == 51
        async with restart(node) as again, client(again, "dashboard", clean=False) as dashboard:
            publish(again, "home/plug", b"online", 0)
            assert await dashboard.take(52) == [*READINGS, b"offline", b"online"]
