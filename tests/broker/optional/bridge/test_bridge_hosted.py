"""Tests bridges against the limits of hosted brokers, with prefixes, and in split meshes. All run on virtual time."""

import asyncio
from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from flockmq_broker.mqtt import reason_codes as codes
from flockmq_broker.optional.bridge.filters import Filter
from flockmq_broker.optional.bridge.outbound.pace import RateLimits
from flockmq_broker.optional.bridge.prefixes import TopicPrefixes
from flockmq_broker.optional.bridge.retained import sync
from flockmq_broker.topics.clients_topic import CLIENTS_TOPIC
from tests.broker.node.fleet import Listener
from tests.broker.optional.bridge.brokers import (
    AWS,
    DISCARD,
    EMQX,
    HANG_UP,
    RABBITMQ,
    Disconnect,
    Habits,
)
from tests.broker.optional.bridge.hosted_site import (
    add_standby,
    bridged,
    drained,
    last_copies,
    losses,
    numbers,
    publish,
    status,
    values,
)
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

HOSTED = pytest.mark.parametrize("habits", [AWS, EMQX, RABBITMQ], ids=["aws", "emqx", "rabbitmq"])
REFUSALS = {
    "puback": Habits(),
    "unexplained-puback": Habits(over_rate=codes.IMPLEMENTATION_ERROR),
    "disconnect": Habits(over_rate=Disconnect(codes.MESSAGE_RATE_TOO_HIGH)),
    "silence": Habits(over_rate=DISCARD),
    "hang-up": Habits(mqtt5=False, over_rate=HANG_UP),
}


@pytest.mark.slow
@pytest.mark.parametrize("habits", REFUSALS.values(), ids=REFUSALS)
async def test_backlog_slows_down_to_the_brokers_rate_and_loses_nothing(tmp_path, habits):
    async with bridged(tmp_path, replace(habits, messages_s=100)) as (broker, _, node):
        await publish(node, "out/air", numbers(400))
        await until(lambda: "slowed down by the broker" in status(node).last_failure, "the note")
        await drained(node, within_s=20)
        assert broker.payloads("out/air") == numbers(400)
        assert broker.refusals <= 60
        assert not losses(node)
        assert "out_refused" not in status(node).counters


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
async def test_newest_message_of_each_topic_comes_last_after_random_refusals(tmp_path, seed):
    chance = Random(seed)
    answers = [codes.QUOTA_EXCEEDED, codes.UNSPECIFIED_ERROR, DISCARD, Disconnect(0x97), HANG_UP]
    async with bridged(tmp_path, Habits()) as (broker, _, node):
        broker.answer = lambda *_: chance.choice(answers) if chance.random() < 0.1 else None
        for payload in numbers(20):
            await publish(node, "out/a", [payload])
            await publish(node, "out/b", [payload])
            await publish(node, "both/value", [payload], retained=True)
        await drained(node, within_s=300)
        for topic in ("out/a", "out/b", "both/value"):
            assert last_copies(broker.payloads(topic)) == numbers(20)
        assert broker.retained == values(node) == {"both/value": b"19"}
        assert not losses(node)


@pytest.mark.slow
@pytest.mark.parametrize("limits", [RateLimits(bytes_s=50_000), RateLimits(messages_s=50)])
async def test_configured_rate_holds_and_qos_0_leaves_half_of_it_to_the_backlog(tmp_path, limits):
    async with bridged(tmp_path, Habits(), limits=limits) as (broker, _, node):
        await publish(node, "out/old", [bytes(985)] * 300)
        for _ in range(50):
            for _ in range(10):
                node.publish_nowait("out/new", bytes(987))
            await asyncio.sleep(0.1)
        sent = Counter(topic for topic, _, _ in broker.accepted)
        assert 240 <= sent.total() <= 305, "5 s at 50 a second, and a burst of a second"
        assert min(sent.values()) >= 100
        assert status(node).counters["out_fresh_dropped"] == 500 - sent["out/new"]


@pytest.mark.slow
async def test_many_filters_are_subscribed_in_small_packets(tmp_path):
    inward = tuple(Filter(f"{n}/{rest}", 1) for n in range(20) for rest in ("#", "covered"))
    async with bridged(tmp_path, replace(AWS, keeps_sessions=True), inward) as (broker, site, _):
        await site.stop("a")
        node = await site.start("a")
        received = Listener(node)
        await until(lambda: status(node).state == "active", "the bridge")
        broker.publish("19/x", b"1")
        await until(lambda: received.payloads("19/x"), "a message of the last filter")
        assert len(broker.sessions["flockmq-a-cloud"]) == 20


@pytest.mark.slow
@HOSTED
async def test_values_that_changed_at_the_broker_win_after_a_restart(tmp_path, habits):
    """There are more topics than AWS IoT Core allows subscriptions."""
    async with bridged(tmp_path, habits) as (broker, site, node):
        broker.publish("in/x", b"old", retained=True)
        for number in range(60):
            await publish(node, f"both/{number}", [b"old"], retained=True)
        await until(lambda: len(broker.retained) == len(values(node)) == 61, "the old values")
        await drained(node)
        await site.stop("a")
        broker.retained = dict.fromkeys(broker.retained, b"new")
        wanted, sent = dict(broker.retained), len(broker.accepted)
        again = await site.start("a")
        await until(lambda: values(again) == wanted, "the new values")
        assert len(broker.accepted) == sent


@pytest.mark.slow
async def test_newer_value_survives_while_the_broker_is_too_busy_for_a_query(tmp_path):
    async with bridged(tmp_path, AWS) as (broker, site, node):
        await publish(node, "both/x", [b"old"], retained=True)
        await drained(node)
        await site.stop("a")
        broker.retained["both/x"], broker.busy_for = b"new", {"flockmq-a-cloud-ask"}
        again = await site.start("a")
        await asyncio.sleep(20)
        broker.busy_for.clear()
        await until(lambda: values(again) == broker.retained == {"both/x": b"new"}, "the value")


@pytest.mark.slow
async def test_gateways_with_different_prefixes_say_so(tmp_path):
    async with bridged(tmp_path, EMQX) as (_, site, node):
        site.at = site.at._replace(prefixes=TopicPrefixes(remote="north/"))
        standby = await add_standby(site)
        assert "b has other prefixes" in status(node).last_failure
        assert "a has other prefixes" in status(standby).last_failure


@pytest.mark.slow
async def test_broker_that_keeps_the_session_but_goes_back_in_time_gets_the_values(tmp_path):
    """So does a Mosquitto that is killed, and loads its last autosave."""
    async with bridged(tmp_path, EMQX) as (broker, _, node):
        for topic in ("out/x", "both/x"):
            await publish(node, topic, [b"new"], retained=True)
        await drained(node)
        broker.retained = {"out/x": b"old"}
        broker.cut()
        await until(lambda: broker.retained == values(node), "equal values")
        assert values(node) == {"out/x": b"new", "both/x": b"new"}


@pytest.mark.slow
@pytest.mark.long_cases
@HOSTED
@pytest.mark.parametrize(
    ("local", "remote"), [("", "shops/1/"), ("far/", ""), ("far/", "shops/1/")]
)
async def test_prefixes_apply_in_both_directions(tmp_path, habits, local, remote):
    prefixes = TopicPrefixes(local, remote)
    async with bridged(tmp_path, habits, prefixes=prefixes) as (broker, site, node):
        received = Listener(node)
        await publish(node, f"{local}both/event", [b"mesh"])
        await publish(node, f"{local}both/value", [b"mesh"], retained=True)
        await publish(node, "other/both/event", [b"stays"])
        await drained(node)
        broker.publish(f"{remote}both/event", b"broker")
        await until(lambda: b"broker" in received.payloads(f"{local}both/event"), "the message")
        assert received.payloads(f"{local}both/event") == [b"mesh", b"broker"], "no echo"
        assert [topic for topic, _, _ in broker.accepted] == [
            f"{remote}both/event",
            f"{remote}both/value",
        ]
        await site.stop("a")
        broker.retained[f"{remote}both/value"] = b"broker"
        again = await site.start("a")
        await until(lambda: values(again) == {f"{local}both/value": b"broker"}, "the value")


async def test_notices_about_clients_stay_in_the_mesh(tmp_path):
    async with bridged(tmp_path, Habits(), (), (Filter("#", 1),)) as (broker, _, node):
        for qos in (0, 1):
            node.clients._router.ingress.client_publish(CLIENTS_TOPIC, b"{}", qos, retained=False)
        await publish(node, "out/x", [b"1"])
        await drained(node)
        assert [topic for topic, _, _ in broker.accepted] == ["out/x"]


@pytest.mark.slow
async def test_two_way_message_that_only_the_standby_has_is_sent_and_does_not_return(tmp_path):
    async with bridged(tmp_path, EMQX) as (broker, site, node):
        standby = await add_standby(site)
        received = Listener(node)
        node._bridges[0]._backlogs[0].cursor.wants = lambda *_: False  # as if it had missed it
        await publish(standby, "both/event", [b"1"])
        await until(lambda: broker.payloads("both/event") == [b"1"], "the message")
        await until(lambda: status(node).counters.get("echoes") == 1, "its echo")
        assert received.payloads("both/event") == [b"1"]
        assert not losses(standby)


@pytest.mark.slow
@pytest.mark.parametrize("fate", ["stays", "restarts", "never returns"])
async def test_old_value_from_the_other_part_of_a_split_mesh_is_replaced(
    tmp_path, monkeypatch, fate
):
    if fate == "never returns":
        monkeypatch.setattr(sync, "AUDIT_S", 30.0)
    async with bridged(tmp_path, EMQX) as (broker, site, node):
        await publish(node, "out/lamp", [b"old"], retained=True)
        await add_standby(site)
        site.split()
        await publish(node, "out/lamp", [b"new"], retained=True)
        await until(lambda: broker.payloads("out/lamp") == [b"old", b"new", b"old"], "the damage")
        if fate != "stays":
            await site.stop("b")
        if fate == "restarts":
            await site.start("b")
        if fate != "never returns":
            await site.heal()
        await until(lambda: broker.retained == {"out/lamp": b"new"}, "the new value")


@pytest.mark.slow
@pytest.mark.long_cases
@HOSTED
@pytest.mark.parametrize("seed", [1, 0, *range(2, 8)])
async def test_values_end_equal_and_messages_arrive_after_overlapping_faults(
    tmp_path, habits, seed
):
    chance, events = Random(seed), []
    async with bridged(tmp_path, habits) as (broker, site, _):
        await add_standby(site)
        for payload in numbers(30):
            name, fault = chance.choice("ab"), chance.randrange(8)
            if fault == 0:
                site.split()
            elif fault == 1:
                await site.heal()
            elif fault == 2:
                await site.stop(name)
                await site.start(name)
            elif fault == 3:
                broker.cut()
            topic = f"{chance.choice(['out', 'both'])}/{chance.randrange(3)}"
            value = b"" if chance.random() < 0.2 else payload
            await publish(site.nodes[name], topic, [value], retained=True)
            await publish(site.nodes[name], "out/event", [payload])
            events.append(payload)
            await asyncio.sleep(chance.choice([0, 0.1, 1, 5]))
        await site.heal()
        await asyncio.sleep(sync.LATE_S + 2 * sync.TOPICS_S)
        assert values(site.nodes["a"]) == values(site.nodes["b"]) == broker.retained
        assert set(broker.payloads("out/event")) == set(events)
