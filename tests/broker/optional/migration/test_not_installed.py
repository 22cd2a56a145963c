"""A device from which session migration has been deleted keeps its own sessions, among devices that have it."""

import asyncio

import pytest

from tests.broker.optional.migration.site import numbers

pytestmark = [pytest.mark.slow, pytest.mark.virtual_time]


@pytest.mark.parametrize("deleted_at", ["a", "b"])
async def test_stored_session_gets_all_its_messages(site, monkeypatch, deleted_at):
    await site.boot("ab")
    client = await site.subscribed("a")
    await client.leave()
    await site.publish("b", numbers(0, 5))
    await asyncio.sleep(2)
    assert site.replicas() == {"b": [5]}

    await site.stop(deleted_at)
    monkeypatch.setattr("flockmq_broker.node.node._HAS_MIGRATION", False)
    await site.boot(deleted_at, wait_s=10)
    assert site[deleted_at].migration is None
    await site.publish("b", numbers(5, 10))
    assert await client.connect("a")
    await asyncio.sleep(1)
    assert client.got == numbers(0, 10)
    await site.stop(deleted_at)


@pytest.mark.parametrize("waiting", [0, 5])
async def test_replica_that_missed_messages_is_not_resumed(site, monkeypatch, caplog, waiting):
    await site.boot("ab")
    client = await site.subscribed("a")
    await client.leave()
    await site.publish("a", numbers(0, waiting))
    await asyncio.sleep(2)

    await site.stop("b")
    with monkeypatch.context() as deleted:
        deleted.setattr("flockmq_broker.node.node._HAS_MIGRATION", False)
        await site.boot("b", wait_s=2)
    await site.publish("a", numbers(waiting, 10))
    await site.stop("b")

    await site.boot("b", wait_s=30)
    await site.kill("a")
    assert await client.connect("b")
    await asyncio.sleep(1)
    assert client.got == numbers(0, 10)
    assert "dropping the copy of c at a, since session migration is not installed" in caplog.text
