"""The topic of a command has one owner, on every device."""

import asyncio
import json
from itertools import groupby

import pytest

from flockmq.testing import LocalFleet, until
from flockmq_broker.base.errors import PublishForbidden
from flockmq_broker.mesh.wire.expiry import Lease, with_expiry, with_lease
from flockmq_broker.mqtt.client_packets import Will
from flockmq_broker.mqtt.packets import (
    PUBACK,
)
from flockmq_broker.mqtt.reason_codes import NOT_AUTHORIZED
from flockmq_broker.node.ownership import NAMED_MAX, NAMED_MS, Ownership
from tests.broker.node.command_topics import (
    TOPIC,
    first,
    heard,
    listening,
    payloads,
    publish_unchecked,
)
from tests.broker.server.clients.client5 import client5, publish5
from tests.broker.server.clients.harness import client

RESERVATION = "flock/v1/home/commands/r1"
FORGED = with_lease(Lease(100, 0, b"8"))
on_virtual_time = pytest.mark.virtual_time
of_both_kinds = pytest.mark.parametrize("is_exclusive", [True, False])


def reservation(node):
    node._node.leased_topics.own(TOPIC, is_exclusive=True)
    node._node.leased_topics.publish(TOPIC, b"stop", 600_000, b"stop")


async def command(fleet, name, value=b"go", *, is_exclusive=True, left_ms=500):
    """Let a node publish as a command does, also after its restarts."""

    async def run(member):
        node, will = member._node, b"stop" if is_exclusive else b"crawl"
        node.leased_topics.own(TOPIC, is_exclusive=is_exclusive)
        node.leased_topics.publish(TOPIC, will, 500, will)
        node.clients.wills.client_returned("@command", same_session=False)
        node.clients.wills.register(
            "@command", name, Will(TOPIC, will, 0, retained=False, properties=with_expiry(1)), 1
        )
        while True:
            await asyncio.sleep(0.25)
            node.leased_topics.publish(TOPIC, value, left_ms, b"crawl")

    fleet.run(name, run)
    await asyncio.sleep(1)


def changes(got):
    return [payload for payload, _ in groupby(payloads(got))]


def last_refusal(node):
    return node._node.clients.counters.last_forbidden


@pytest.mark.slow_cases
@on_virtual_time
@pytest.mark.parametrize(
    ("options", "writer"),
    [
        ({}, "a client of"),
        ({"qos": 1, "retained": True}, "a client of"),
        ({"via": 5}, "a bridge of"),
        ({"will": 77}, "a last will at"),
        ({"properties": FORGED, "via": 5}, "a bridge of"),
    ],
)
async def test_nobody_else_writes_an_exclusive_topic(options, writer):
    async with LocalFleet("r1", "b", "old") as fleet:
        await command(fleet, "r1")
        got = [heard(fleet["r1"]), heard(fleet["b"])]
        for name in ("r1", "b"):
            with pytest.raises(PublishForbidden, match="belongs to a command of r1"):
                fleet[name]._node.publish_nowait(TOPIC, b"9", **options)
            assert f"by {writer} {name}" in last_refusal(fleet[name])
        publish_unchecked(fleet["old"], b"9", **options)
        await asyncio.sleep(1)
        assert list(map(changes, got)) == [[b"go"], [b"go"]]
        assert fleet["r1"]._node.leased_topics.other_writers(TOPIC) == [
            f"{writer} old",
            f"{writer} r1",
        ]
        assert not fleet["b"].retained_value(TOPIC)


@pytest.mark.slow
@on_virtual_time
async def test_refused_rule_is_reported_and_does_the_rest_of_its_work():
    publish = [{"topic": topic, "on": "9"} for topic in (TOPIC, "lamp")]
    rule = {"name": "gas", "when": "sensor/+/+/ppm", "above": 1, "publish": publish}
    async with LocalFleet("r1") as fleet:
        desk = await fleet.add_device({"device": "desk", "rule": [rule]})
        reservation(fleet["r1"])
        lamp = heard(fleet["r1"], "lamp")
        await asyncio.sleep(12)
        await desk.publish("flock/v1/home/sensor/desk/cellar", {"ppm": 2})
        await until(
            lambda: "by the rule gas of desk" in str(desk.report()["problems"]), "the problem"
        )
        await asyncio.sleep(5)
        assert payloads(lamp) == [b"9"]


async def test_client_is_told_of_the_refusal():
    async with LocalFleet("r1") as fleet, client5(listening(fleet["r1"])) as raw:
        reservation(fleet["r1"])
        await raw.subscribe((TOPIC, 1))
        await raw.messages()
        raw.send(publish5(TOPIC, b"9"), publish5(TOPIC, b"9", 1, packet_id=1))
        assert (await raw.expect(PUBACK))[2] == NOT_AUTHORIZED
        assert await raw.messages() == []
        assert fleet["r1"]._node.clients.counters.forbidden == 2


@pytest.mark.slow
@pytest.mark.parametrize("at", ["r1", "b"])
@pytest.mark.parametrize("prefix", ["", "$share/drives/"])
async def test_session_gets_nothing_that_has_waited_since_before_the_reservation(at, prefix):
    async with LocalFleet("r1", "b") as fleet:
        device, node = listening(fleet[at]), fleet[at]._node
        async with client(device, "drive", clean=False) as away:
            await away.subscribe(f"{prefix}robot/#", 1)
            await node.publish(TOPIC, b"in flight", qos=1)
            await away.publish()
        await until(lambda: not node.clients.router.connected, "that it has left")
        for _ in range(1 if prefix else 40):  # more than its queue holds
            await node.publish(TOPIC, bytes(250_000), qos=1)
        await node.publish("robot/name", b"last", qos=1)
        reservation(fleet["r1"])
        await until(lambda: node.retained_value(RESERVATION), "the claim")
        async with client(device, "drive", clean=False) as back:
            while (got := await back.take(1)) != [b"last"]:
                assert got == [b"stop"]


@pytest.mark.slow
@on_virtual_time
@pytest.mark.parametrize("left_ms", [500, 60_000])
async def test_topic_of_a_dead_owner_stays_safe_on_devices_that_restart_or_join(left_ms):
    async with LocalFleet("r1", "b", "old") as fleet:
        await fleet["b"].publish(TOPIC, "7", retain=True)
        await command(fleet, "r1", left_ms=left_ms)
        got = heard(fleet["b"])
        await asyncio.sleep(0.5)
        await fleet.kill("r1")
        await asyncio.sleep(3.1)
        expected = [b"go", b"crawl", b"stop"] if left_ms == 500 else [b"go", b"stop"]
        assert changes(got) == expected
        publish_unchecked(fleet["old"], b"9", properties=FORGED)
        publish_unchecked(fleet["old"], b"9", properties=with_expiry(1), will=77)
        publish_unchecked(fleet["old"], b"7", qos=1, retained=True)
        await asyncio.sleep(10)
        assert changes(got) == expected
        await fleet.restart("b")
        await fleet.add("new")
        for name in ("b", "new"):
            assert await first(fleet[name]) == b"stop"
            with pytest.raises(PublishForbidden):
                await fleet[name].publish(TOPIC, "9")


@on_virtual_time
async def test_stop_button_on_a_shared_topic_is_delivered_and_named():
    async with LocalFleet("r1", "b") as fleet:
        await command(fleet, "r1", is_exclusive=False)
        got = heard(fleet["r1"])
        fleet["b"]._node.publish_nowait(TOPIC, b"crawl", properties=with_expiry(1))
        fleet["b"]._node.publish_nowait(TOPIC, b"button lost", will=77, qos=1)
        with pytest.raises(PublishForbidden):
            fleet["b"]._node.publish_nowait(TOPIC, b"9", properties=FORGED)
        await asyncio.sleep(1)
        assert set(payloads(got)) == {b"go", b"crawl", b"button lost"}
        assert fleet["r1"]._node.leased_topics.other_writers(TOPIC) == [
            "a client of b",
            "a last will at b",
        ]


@on_virtual_time
async def test_lease_forged_by_a_program_causes_no_fallback():
    async with LocalFleet("a", "b") as fleet:
        got = heard(fleet["b"])
        fleet["a"]._node.publish_nowait(TOPIC, b"9", properties=FORGED + FORGED[5:])
        await asyncio.sleep(2)
        assert payloads(got) == [b"9"]


@pytest.mark.slow
@on_virtual_time
@of_both_kinds
async def test_each_device_follows_one_of_two_commands(is_exclusive):
    async with LocalFleet("r1", "r2", "b") as fleet:
        await command(fleet, "r1", is_exclusive=is_exclusive)
        got = [heard(fleet["r1"]), heard(fleet["b"])]
        await command(fleet, "r2", b"fast", is_exclusive=is_exclusive)
        got.append(heard(fleet["r2"]))
        await asyncio.sleep(5)
        assert list(map(changes, got)) == [[b"go"], [b"go"], [b"fast"]]
        assert fleet["r1"]._node.leased_topics.other_writers(TOPIC) == ["the command of r2"]
        assert fleet["r2"]._node.leased_topics.other_writers(TOPIC) == ["the command of r1"]
        await fleet.kill("r2")
        await asyncio.sleep(12)
        assert list(map(changes, got[:2])) == [[b"go"], [b"go"]]


@pytest.mark.slow
@on_virtual_time
async def test_reservation_takes_no_topic_from_a_live_command():
    async with LocalFleet("r1", "r2", "b") as fleet:
        await command(fleet, "r1", is_exclusive=False)
        got = heard(fleet["b"])
        await command(fleet, "r2", b"fast")
        await asyncio.sleep(5)
        await fleet.kill("r2")
        await asyncio.sleep(12)
        assert changes(got) == [b"go"]
        with pytest.raises(PublishForbidden, match="belongs to a command of r2"):
            await fleet["b"].publish(TOPIC, "0")


@pytest.mark.slow
@on_virtual_time
@of_both_kinds
async def test_live_owner_keeps_its_topic_when_its_reservation_is_deleted(is_exclusive):
    async with LocalFleet("r1", "r2", "b") as fleet:
        await command(fleet, "r1")
        got = heard(fleet["b"])
        await command(fleet, "r2", b"fast", is_exclusive=is_exclusive)
        await fleet["b"].publish(RESERVATION, b"")
        await asyncio.sleep(5)
        assert changes(got) == [b"go"]
        await fleet.kill("r1")
        await asyncio.sleep(10)
        assert changes(got) == [b"go", b"crawl", b"stop"]


@on_virtual_time
async def test_reservation_that_is_deleted_just_after_its_owner_died_frees_the_topic():
    async with LocalFleet("r1", "b") as fleet:
        await command(fleet, "r1")
        await fleet.kill("r1")
        await fleet["b"].publish(RESERVATION, b"")
        await asyncio.sleep(3.1)
        assert not fleet["b"]._node.ingress.retained_matching(TOPIC)


@pytest.mark.slow
@on_virtual_time
@of_both_kinds
async def test_replacement_takes_over(is_exclusive):
    async with LocalFleet("r1", "r2", "b") as fleet:
        await command(fleet, "r1", is_exclusive=is_exclusive)
        await fleet.kill("r1")
        await command(fleet, "r2", b"new", is_exclusive=is_exclusive)
        await asyncio.sleep(2.5)
        got = heard(fleet["b"])
        await asyncio.sleep(10)
        assert changes(got) == [b"new"]
        assert not fleet["r2"]._node.leased_topics.other_writers(TOPIC)


@pytest.mark.slow
@on_virtual_time
@pytest.mark.parametrize(
    ("is_exclusive", "remedy"), [(True, "restart"), (True, "remove"), (False, "remove")]
)
async def test_second_robot_does_not_inherit_an_exclusive_topic_by_itself(is_exclusive, remedy):
    async with LocalFleet("r1", "r2", "b") as fleet:
        await command(fleet, "r1")
        got = heard(fleet["b"])
        await command(fleet, "r2", b"fast", is_exclusive=is_exclusive)
        await fleet.kill("r1")
        await asyncio.sleep(10)
        assert changes(got) == [b"go", b"crawl", b"stop"]
        assert "flockmq fleet remove r1" in last_refusal(fleet["b"])
        if remedy == "restart":
            await fleet.restart("r2")
        else:
            device = await fleet.add_device({"device": "desk"})
            await device.publish("local/flockmq/remove", "r1")
        await until(lambda: payloads(got)[-1] == b"fast", "the second robot's command")


@on_virtual_time
async def test_reservation_is_repaired_while_its_command_exists_and_withdrawn_afterwards():
    async with LocalFleet("r1", "b") as fleet:
        reservation(fleet["r1"])
        await asyncio.sleep(1)
        await fleet["b"].publish(RESERVATION, b"")
        await asyncio.sleep(1)
        assert json.loads(fleet["b"].retained_value(RESERVATION)) == {"exclusive": {TOPIC: "stop"}}
        await fleet.restart("r1")
        await asyncio.sleep(1)
        await fleet["b"].publish(TOPIC, "free", retain=True)
        assert await first(fleet["b"]) == b"free"


@on_virtual_time
@pytest.mark.parametrize(
    ("by", "payload"),
    [
        ("old", {"exclusive": {TOPIC: "8"}}),
        ("r1", {"exclusive": {"local/speed": "8", "robot/#": "8", "flock/v1/clients": "8"}}),
        ("r1", {"exclusive": [TOPIC]}),
    ],
)
async def test_invalid_reservation_reserves_nothing(by, payload):
    async with LocalFleet(by, "b") as fleet:
        await fleet[by].publish(RESERVATION, payload)
        await until(lambda: fleet["b"].retained_value(RESERVATION), "the claim")
        assert not fleet["b"]._node._publisher.leases.exclusive


@on_virtual_time
@of_both_kinds
async def test_will_does_not_override_a_live_command(is_exclusive):
    async with LocalFleet("r1", "b", "old") as fleet:
        await command(fleet, "r1", is_exclusive=is_exclusive)
        got = [heard(fleet["r1"]), heard(fleet["b"])]
        will = b"stop" if is_exclusive else b"crawl"
        publish_unchecked(fleet["old"], will, properties=with_expiry(1), will=77)
        await asyncio.sleep(1)
        assert list(map(changes, got)) == [[b"go"], [b"go"]]
        assert not fleet["r1"]._node.leased_topics.other_writers(TOPIC)


@on_virtual_time
async def test_early_will_of_a_dead_owner_still_ends_a_long_lease():
    async with LocalFleet("r1", "b", "old") as fleet:
        got = heard(fleet["b"])
        fleet["r1"]._node.leased_topics.publish(TOPIC, b"go", 600_000, b"crawl")
        await asyncio.sleep(2)
        publish_unchecked(fleet["old"], b"crawl", properties=with_expiry(1), will=77)
        await asyncio.sleep(1.1)
        assert payloads(got) == [b"go", b"crawl"]


@on_virtual_time
async def test_will_that_is_not_due_here_still_reaches_a_device_without_the_lease():
    async with LocalFleet("a", "b") as fleet:
        fleet["a"]._node.leased_topics.own(TOPIC, is_exclusive=False)
        got = [heard(fleet["a"]), heard(fleet["b"])]
        fleet["a"]._node.publish_nowait(TOPIC, b"crawl", properties=with_expiry(1), will=77)
        await asyncio.sleep(1)
        assert list(map(payloads, got)) == [[], [b"crawl"]]


@on_virtual_time
async def test_late_message_does_not_change_the_fallback():
    async with LocalFleet("r1", "b") as fleet:
        fleet["r1"]._node.leased_topics.publish(TOPIC, b"go", 500, b"stop")
        await asyncio.sleep(1)
        publish_unchecked(fleet["r1"], b"go", properties=with_lease(Lease(0, 0, b"crawl")))
        await asyncio.sleep(1)
        assert await first(fleet["b"]) == b"stop"


def test_only_the_recent_writers_are_named():
    ownership = Ownership()
    for at_ms in range(10):
        ownership.on_other_writer(str(at_ms), at_ms)
    assert len(ownership.other_writers(10)) == NAMED_MAX
    assert ownership.other_writers(NAMED_MS + 8) == ["9"]


@on_virtual_time
async def test_early_will_does_not_prolong_a_short_lease():
    async with LocalFleet("r1", "b", "old") as fleet:
        got = heard(fleet["b"])
        fleet["r1"]._node.leased_topics.publish(TOPIC, b"go", 500, b"crawl")
        await asyncio.sleep(0.2)
        publish_unchecked(fleet["old"], b"crawl", properties=with_expiry(1), will=77)
        await asyncio.sleep(0.4)
        assert payloads(got) == [b"go", b"crawl"]


@on_virtual_time
@of_both_kinds
async def test_command_hides_no_pending_message_from_a_session_that_is_about_to_move(is_exclusive):
    async with LocalFleet("r1") as fleet:
        node, got = fleet["r1"]._node, heard(fleet["r1"], "order")
        node.publish_nowait("order", b"1", qos=1)
        node.leased_topics.own(TOPIC, is_exclusive=is_exclusive)
        node.leased_topics.publish(TOPIC, b"stop", 500, b"stop")
        assert node._turn.settle()
        assert payloads(got) == [b"1"]
