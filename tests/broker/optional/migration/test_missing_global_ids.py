"""A merge loses no message whose global id is missing, as after a power cut, and repeats as few as it can."""

import asyncio

import pytest

from flockmq_broker.base.errors import StoreFailed
from flockmq_broker.mqtt import packets
from flockmq_broker.storage.delivery_log.cursor import LogCursor
from tests.broker.optional.migration.site import numbers
from tests.broker.optional.migration.stories import second_session

pytestmark = pytest.mark.virtual_time

RETAIN_AS_PUBLISHED = 8


def lose_global_ids(node):
    node.migration.owner.sessions["c"].tracker.global_ids.by_serial.clear()


@pytest.mark.slow_cases
@pytest.mark.parametrize("is_connected", [True, False])
@pytest.mark.parametrize("payload", [b"missed", b"4"])
async def test_message_without_a_global_id_does_not_hide_what_was_acknowledged(
    site, is_connected, payload
):
    """An acknowledged message with an equal payload cannot be told from the waiting one, so it is repeated."""
    await site.boot("ab")
    client = await site.subscribed("a")
    site.cut("a")
    await asyncio.sleep(3)
    await site.publish("a", numbers(0, 5), each_s=0.1)
    client.ignores = {packets.PUBLISH}
    await site.publish("a", [payload])
    await client.leave()
    lose_global_ids(site["a"])
    client.ignores, client.got = set(), []
    assert await client.connect("b")
    await client.leave()
    # The merge begins only after repair has brought the messages to b.
    async with site["b"].migration.owner.sessions["c"].merge_lock:
        await site.heal(0.8)
        if is_connected:
            assert await client.connect("b")
    await asyncio.sleep(4)
    assert await client.connect("b")
    await asyncio.sleep(0.1)
    assert (client.got, site.holders()) == ([payload] * (1 + (payload == b"4")), ["b"])


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("restarts", [False, True])
async def test_merge_that_is_repeated_takes_messages_without_a_global_id_once(
    site, monkeypatch, restarts
):
    await site.boot("abc")
    client = await site.subscribed("a")
    await client.leave()
    client.ignores = {packets.PUBLISH}
    await client.connect("a")
    await site.publish("a", [b"0"])
    await client.leave()
    lose_global_ids(site["a"])
    client.ignores, client.got = set(), []
    device = await second_session(site, client)

    async def full_disk():
        raise StoreFailed("the disk is full")

    with monkeypatch.context() as patch:
        patch.setattr(site[device].migration._host, "saved", full_disk)
        await site.kill(site.keeper_of("a"))
        await site.heal(10)
        if restarts:
            await site.stop(device)
            await site.boot(device)
            assert await client.connect(device)
    await asyncio.sleep(20)
    assert (client.got, site.holders()) == ([b"0"], [device])


async def leave_with_two_retained_messages(site, client):
    client.ignores = {packets.PUBLISH}
    await site.publish("a", [b"old", b"new"], each_s=0.1, retained=True)
    await client.leave()
    lose_global_ids(site["a"])
    client.ignores, client.got = set(), []


@pytest.mark.slow
async def test_own_copy_of_a_superseded_retained_message_is_not_dropped(site):
    await site.boot("ab")
    client = await site.subscribed("a", 1 | RETAIN_AS_PUBLISHED, expiry_s=1000)
    site.cut("a")
    await asyncio.sleep(3)
    await leave_with_two_retained_messages(site, client)
    assert await client.connect("b")
    await client.leave()
    async with site["b"].migration.owner.sessions["c"].merge_lock:
        await site.heal(2)
    await asyncio.sleep(4)
    assert await client.connect("b")
    await asyncio.sleep(1)
    assert (client.got[0], client.got[-1]) == (b"old", b"new")


@pytest.mark.slow
async def test_current_value_without_a_global_id_does_not_hide_what_was_acknowledged(site):
    await site.boot("ab")
    client = await site.subscribed("a", 1 | RETAIN_AS_PUBLISHED, expiry_s=1000)
    await client.subscribe("u", 1)
    await asyncio.sleep(1)
    site.cut("a")
    await asyncio.sleep(3)
    await site.publish("a", [b"value"], retained=True)
    await site.publish("a", numbers(0, 3), "u", each_s=0.1)
    client.ignores = {packets.PUBLISH}
    await client.subscribe(
        "t", 1 | RETAIN_AS_PUBLISHED
    )  # brings the value again, without a global id
    await client.leave()
    await site.publish("a", [b"missed"], "u")
    client.ignores, client.got = set(), []
    assert await client.connect("b")
    await client.leave()
    async with site["b"].migration.owner.sessions["c"].merge_lock:
        await site.heal(2)
    await asyncio.sleep(4)
    assert await client.connect("b")
    await asyncio.sleep(1)
    assert set(client.got) == {b"value", b"missed"}


@pytest.mark.slow
async def test_superseded_retained_message_is_taken_if_the_session_began_later(site):
    await site.boot("abc")
    client = await site.subscribed("a", 1 | RETAIN_AS_PUBLISHED, expiry_s=1000)
    await leave_with_two_retained_messages(site, client)
    await site.kill(site.keeper_of("a"))
    await second_session(site, client, 1 | RETAIN_AS_PUBLISHED)
    await site.heal(10)
    assert client.got == [b"new", b"old", b"new"]


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("read_s", [0.3, 1.0])
async def test_kill_just_after_the_backlog_was_rewritten_loses_nothing(site, monkeypatch, read_s):
    await site.boot("abc")
    client = await site.subscribed("a")
    second = site.keeper_of("a")
    third = site.other_than("a", second)
    site.cut("a")
    await asyncio.sleep(3)
    client.ignores = {packets.PUBLISH}
    await site.publish("a", [b"unstamped"])
    await client.subscribe("u", 1)
    await client.leave()
    lose_global_ids(site["a"])
    await site.publish("a", [b"taken"], "u")
    client.ignores, client.got = set(), []
    assert await client.connect(second)
    await client.leave()
    await asyncio.sleep(15)
    assert site.keeper_of(second) == third
    await site.publish(second, numbers(0, 5), each_s=0.3)
    held, read = site[second].migration.owner.sessions["c"], LogCursor.read

    async def slow_read(self, *arguments):  # a slow disk, or a long backlog
        if self is held.session.cursor:
            await asyncio.sleep(read_s)
        return await read(self, *arguments)

    with monkeypatch.context() as patch:
        patch.setattr(LogCursor, "read", slow_read)
        async with held.merge_lock:
            await site.heal(2)
        before = held.session.cursor
        while held.session.cursor is before:
            await asyncio.sleep(0.005)
        await asyncio.sleep(read_s - 0.02)
        await site.kill(second)
    await asyncio.sleep(3)
    assert await client.connect(third)
    await asyncio.sleep(5)
    await site.boot(second, 20)
    assert set(client.got) == {b"unstamped", b"taken", *numbers(0, 5)}
