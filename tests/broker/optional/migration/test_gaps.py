"""What the mesh cannot repair comes from another session or a replica.

A mesh log of ten bundles stands for a long outage.
"""

import asyncio
import random
import time

import pytest

from flockmq_broker.mesh.events import Gap
from flockmq_broker.mesh.wire.frame import decode_bundle
from flockmq_broker.optional.migration.host import MigrationError
from flockmq_broker.optional.migration.transfer.arrivals import Arrivals
from flockmq_broker.optional.migration.transfer.fetch import SessionFetch
from tests.broker.optional.migration.site import numbers
from tests.broker.optional.migration.stories import second_session
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time


@pytest.mark.slow
async def test_gap_does_not_copy_every_backlog_twice(site, monkeypatch):
    await site.boot("ab")
    for number in range(20):
        await (await site.subscribed("a", name=f"c{number}")).leave()
    await site.publish("a", numbers(0, 200))
    await asyncio.sleep(3)
    run, copied = SessionFetch.run, []

    async def counted(self, *arguments):
        fetched = await run(self, *arguments)
        copied.append(fetched.cursor.waiting)
        return fetched

    monkeypatch.setattr(SessionFetch, "run", counted)
    site["a"].migration.on_gap(Gap("gone", 1, (1, 1), (1, 2)))  # no replica has anything of it
    await asyncio.sleep(10)
    assert sum(copied) == 0


@pytest.mark.slow
async def test_migration_whose_announcement_is_late_loses_nothing(site, monkeypatch):
    monkeypatch.setattr("flockmq_broker.mesh.tables.log.LOG_BUNDLES_MAX", 10)
    await site.boot("ab")
    client = await site.subscribed("a", topic_filter="#")
    await client.leave()
    install = Arrivals._install

    async def install_apart(self, *arguments):
        site.cut("a")
        await asyncio.sleep(0.5)
        await install(self, *arguments)

    monkeypatch.setattr(Arrivals, "_install", install_apart)
    assert await client.connect("b")
    await asyncio.sleep(3)
    assert site.holders() == ["a", "b"]
    await site.publish("a", numbers(0, 40), each_s=0.01)
    await site.heal(40)
    assert sorted(client.got) == sorted(numbers(0, 40))


@pytest.mark.slow
async def test_absorbed_session_keeps_what_it_collects_in_a_later_split(site, monkeypatch):
    """An abandoned connection keeps the absorbed session, which is the only one to get these messages."""
    monkeypatch.setattr("flockmq_broker.mesh.tables.log.LOG_BUNDLES_MAX", 10)
    await site.boot("ab")
    client = await site.subscribed("a")
    old = client._wire
    client.vanish()
    assert await client.connect("b")
    await asyncio.sleep(3)
    site.cut("a")
    await asyncio.sleep(3)
    await site.publish("a", numbers(0, 40), each_s=0.01)
    old.abort()
    await asyncio.sleep(1)
    await site.heal(40)
    assert sorted(client.got) == sorted(numbers(0, 40))


@pytest.mark.slow
async def test_repair_is_made_when_the_replica_holder_is_linked_again(site, monkeypatch):
    """The owner has a gap, and its first attempt to read the replica fails."""
    monkeypatch.setattr("flockmq_broker.mesh.tables.log.LOG_BUNDLES_MAX", 10)
    await site.boot("ab")
    client = await site.subscribed("a")
    await client.leave()
    await site.kill("a")
    await site.publish("b", numbers(0, 40), each_s=0.01)
    run, failed = SessionFetch.run, []

    async def fails_once(self, *arguments):
        if self._request.merge is not None and not failed:
            failed.append(self)
            raise MigrationError("b does not answer")
        return await run(self, *arguments)

    monkeypatch.setattr(SessionFetch, "run", fails_once)
    await site.boot("a", 30)
    assert failed
    assert await client.connect("a")
    await asyncio.sleep(90)
    assert (sorted(client.got), site.lost("a")) == (sorted(numbers(0, 40)), [])


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    "meanwhile", ["nothing", "subscribes", "comes and goes", "holder is cut off"]
)
async def test_replica_is_not_overwritten_before_it_has_filled_the_owners_gap(
    site, monkeypatch, meanwhile
):
    monkeypatch.setattr("flockmq_broker.mesh.tables.log.LOG_BUNDLES_MAX", 10)
    await site.boot("abc")
    client, holder = await site.subscribed("a"), site.keeper_of("a")
    await client.leave()
    await site.kill("a")
    await site.publish(site.other_than("a", holder), numbers(0, 40), each_s=0.01)
    if meanwhile == "holder is cut off":
        site.cut(holder)
        await site.boot("a", 8)
        await site.heal()
    elif meanwhile == "nothing":
        await site.boot("a")
    else:
        await site.boot("a", 0.1)
        assert await client.connect("a")
        if meanwhile == "subscribes":
            await client.subscribe("u", 1)
        await client.leave()
    await asyncio.sleep(40)
    assert await client.connect("a")
    await asyncio.sleep(2)
    assert (site.lost("a"), len(set(client.got))) == ([], 40)


@pytest.mark.slow
async def test_hole_that_is_given_up_is_reported_and_stays_a_gap_of_the_session(site, monkeypatch):
    """A later merge may still bring these messages, so the history must not count them as collected."""
    monkeypatch.setattr("flockmq_broker.mesh.tables.log.LOG_BUNDLES_MAX", 10)
    monkeypatch.setattr("flockmq_broker.mesh.tables.holes.HOLE_MS", 10_000)
    await site.boot("ab")
    client = await site.subscribed("a")
    await client.leave()
    await site.boot("c")
    await site.publish("c", [b"first"])
    site.cut("c")
    await asyncio.sleep(3)
    await site.publish("c", numbers(0, 40), each_s=0.01)
    await site.heal(0)
    await until(lambda: site["a"].statistics().lost.messages, "the loss")
    assert " messages of c on lane " in site["a"].statistics().last_gap
    await asyncio.sleep(5)
    assert await client.connect("b")
    history = site["b"].clients.sessions["c"].tracker.history
    assert [stream[0] for span in history.collected for stream, *_ in span.gaps] == ["c"]


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(("sequence", "comes_late"), [(4, True), (2, False)])
async def test_large_message_with_a_missed_piece_outlasts_a_merge(
    site, monkeypatch, sequence, comes_late
):
    """A piece that comes late gives the message another global id. Bundle 2 is the first piece."""
    await site.boot("abcd")
    client = await site.subscribed("a")
    await client.leave()
    for name in "abcd":
        await site.publish(name, [b"begins the stream"], "u")
    device = await second_session(site, client)
    await client.leave()
    origin = site.other_than("a", site.keeper_of("a"), device)
    await site.publish(origin, [payload := random.Random(1).randbytes(400_000)])
    await asyncio.sleep(2)
    intake, missed = site[device]._mesh._intake, []
    receive = type(intake).receive_bundle

    def misses_a_piece(self, peer, data, *times, **flags):
        header = decode_bundle(data)[0]
        if self is intake and (header.origin, header.sequence) == (origin, sequence):
            missed.append(header)
        else:
            receive(self, peer, data, *times, **flags)

    with monkeypatch.context() as patch:
        patch.setattr(type(intake), "receive_bundle", misses_a_piece)
        site.cut(origin)
        await asyncio.sleep(4)
        intake.skip_gap(missed[0].stream, missed[0].position, time.monotonic_ns())
        await asyncio.sleep(1)
        if comes_late:
            patch.undo()
        await asyncio.sleep(70)
        assert site[device].clients.sessions["c"].waiting == comes_late
        await site.heal(15)
    assert await client.connect(device)
    await asyncio.sleep(3)
    assert [each == payload for each in client.got] == [True]
