"""A subscription that was acknowledged outlasts a kill and a split."""

import asyncio
import time
from dataclasses import replace

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.optional.migration.limits import SUBACK_S, TICK_S
from flockmq_broker.storage.delivery_log.losses import LossCause


async def acknowledged(client, topic_filter):
    """Subscribe, and return how long the SUBACK took."""
    began_s, client.answers = time.monotonic(), []
    client.send(packets.encode_subscribe(1, [(topic_filter, 1)]))
    while packets.SUBACK not in client.answers:
        await asyncio.sleep(0.0005)
    return time.monotonic() - began_s


def unsubscribe(client, topic_filter):
    field = packets.string_field(topic_filter)
    client.send(bytes((0xA2, 2 + len(field), 0, 2)) + field)


@pytest.mark.slow_cases
@pytest.mark.parametrize("name", ["c", "new"])
@pytest.mark.virtual_time
async def test_kill_right_after_the_suback_loses_nothing(site, name):
    await site.boot("ab")
    await (await site.subscribed("a")).leave()
    client = site.client(name)
    await client.connect("a")
    assert await acknowledged(client, "u") < TICK_S / 2
    await site.kill("a", is_silent=True)
    await site.publish("b", [b"0"], "u")
    assert await client.connect("b")
    await asyncio.sleep(0.1)
    assert (client.got, site.lost("b")) == ([b"0"], [])


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_suback_waits_only_so_long_for_a_silent_keeper_and_not_for_a_lost_one(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    assert await acknowledged(client, "t") < 0.01
    await site.kill("b", is_silent=True)
    assert await acknowledged(client, "u") < SUBACK_S + 0.01
    await asyncio.sleep(6)
    assert await acknowledged(client, "v") < 0.01


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_filters_one_by_one_wait_only_once_for_a_keeper_that_is_behind(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    end_delay = site.delay("a", "b")
    await site.publish("a", [b"0"])
    waits_s = [await acknowledged(client, name) for name in "uvw"]
    assert sum(waits_s) < SUBACK_S + 0.1
    end_delay()
    await asyncio.sleep(2)
    await acknowledged(client, "x")
    assert site["a"].statistics().broker.log.movable.copied == 1


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("gives_way", ["holder", "keeper"])
@pytest.mark.virtual_time
async def test_device_that_restarts_during_a_split_still_offers_its_filters(site, gives_way):
    await site.boot("abcd")
    client, keeper = await site.subscribed("a"), site.keeper_of("a")
    first, last = ("a", keeper) if gives_way == "holder" else (keeper, "a")
    await client.leave()
    site.cut(["a", site.other_than("a", keeper)])

    async def restart():
        await site.kill(first)
        await site.boot(first, 12)  # it has a keeper on its own side by then

    await restart()
    assert await client.connect(first)
    await acknowledged(client, "u")
    await client.leave()
    await restart()
    assert await client.connect(last)
    await site.heal()
    await site.publish(last, [b"0"], "u")
    assert (client.got, site.holders()) == ([b"0"], [last])


@pytest.mark.slow
@pytest.mark.parametrize("order", ["ab", "ba"])
@pytest.mark.virtual_time
async def test_subscriptions_of_both_sides_of_a_split_go_on(site, order):
    await site.boot("abcd")
    client, keeper = await site.subscribed("a"), site.keeper_of("a")
    first, last = ("a" if each == "a" else keeper for each in order)
    site.cut(["a", site.other_than("a", keeper)])
    await asyncio.sleep(5)
    for device in (first, last):
        await client.leave()
        assert await client.connect(device)
        await acknowledged(client, device)
        await asyncio.sleep(12 * (device == first))  # each side has a keeper of its own by then
    unsubscribe(client, "t")
    await site.heal()
    for topic in ("t", first, last):
        await site.publish(last, [topic.encode()], topic)
    assert (client.got, site.holders()) == ([first.encode(), last.encode()], [last])
    assert site.lost(first) == site.lost(last) == []


@pytest.mark.slow
@pytest.mark.parametrize("is_taken", [True, False])
@pytest.mark.virtual_time
async def test_device_that_returns_hands_in_a_subscription_or_names_the_loss(site, is_taken):
    await site.boot("ab")
    client = await site.subscribed("a")
    site.cut("a")
    await acknowledged(client, "u")
    await site.kill("a")
    assert await client.connect("b")
    if not is_taken:
        await acknowledged(client, "v")
        router = site["b"].clients.router
        router.limits = replace(router.limits, subscriptions_per_session_max=2)
    await site.heal(0)
    await site.boot("a", 2)
    await site.publish("a", [b"0"], "u")
    assert client.got == [b"0"] * is_taken
    assert site.lost("b") == [(0, LossCause.SUBSCRIPTIONS_LEFT)] * (not is_taken)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_device_that_returns_brings_back_no_subscription_that_has_ended(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    await site.kill("a")
    assert await client.connect("b")
    unsubscribe(client, "t")
    await asyncio.sleep(0.1)
    await site.stop("b")
    await site.boot("ab", 2)
    assert (site["b"].clients.sessions["c"].subscriptions, site.holders()) == ({}, ["b"])
    assert site.lost("a") == site.lost("b") == []
