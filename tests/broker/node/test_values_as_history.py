"""A new device learns retained values from the history that it fetches. Who listens there already must get them."""

import asyncio

import pytest

from flockmq.testing import LocalFleet
from flockmq_broker.mqtt import packets
from tests.broker.node.clients import session


async def add_new_device_out_of_reach(fleet):
    """Return a device that has never had a link. The fleet has a history of retained values and other messages."""
    await asyncio.sleep(5)
    for speed in range(3):
        await fleet["a"].publish("config/speed", speed, qos=1, retain=True)
    await fleet["a"].publish("config/once", "gone", qos=1)
    fleet.cut("a", "b")
    return await fleet.add("new")


async def received(client):
    await asyncio.sleep(20)
    found = [body for kind, _, body in await client.rest() if kind == packets.PUBLISH]
    return [(body[2 : 2 + body[1]].decode(), body[-1:]) for body in found]


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("topic_filter", "expected"),
    [("config/#", [("config/speed", b"2")]), ("$share/workers/config/#", [])],
)
@pytest.mark.virtual_time
async def test_client_gets_the_present_value_once_and_a_work_queue_no_old_job(
    topic_filter, expected
):
    async with LocalFleet("a", "b") as fleet:
        new = await add_new_device_out_of_reach(fleet)
        async with session(new, present=False) as client:
            client.send(packets.encode_subscribe(1, [(topic_filter, 1)]))
            await client.expect(packets.SUBACK)
            await fleet.heal()
            assert await received(client) == expected


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_persistent_session_gets_no_value_again_after_a_restart():
    async with LocalFleet("a", "b") as fleet:
        async with session(fleet["b"], present=False) as client:
            client.send(packets.encode_subscribe(1, [("config/#", 0)]))
            await client.expect(packets.SUBACK)
            for name in "ab":
                await fleet[name].publish(f"config/{name}", 1, qos=1, retain=True)
            assert len(await received(client)) == 2
        fleet.cut("b")
        await fleet.restart("b")
        async with session(fleet["b"], present=True) as client:
            await fleet.heal()
            assert await received(client) == []


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_stream_learns_of_a_deletion_only_if_it_has_had_the_value():
    async with LocalFleet("a", "b") as fleet:
        new = await add_new_device_out_of_reach(fleet)
        await new.publish("lamp/hall", "on", qos=1, retain=True)
        stream = new.messages("lamp/#")
        await asyncio.sleep(1)
        for topic in ("lamp/hall", "lamp/cellar"):
            await fleet["a"].publish(topic, "off", qos=1, retain=True)
            await fleet["a"].publish(topic, b"", qos=1, retain=True)
        await asyncio.sleep(1)
        await fleet.heal()
        asyncio.get_running_loop().call_later(5, stream.close)
        assert [(each.topic, each.payload) async for each in stream] == [
            ("lamp/hall", b"on"),
            ("lamp/hall", b""),
        ]
