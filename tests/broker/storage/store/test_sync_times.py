"""A sync covers all turns that are committed until it begins."""

import asyncio
from pathlib import Path

import pytest

from flockmq_broker.base.errors import StoreFailed
from flockmq_broker.mesh.events import MeshChanges, OwnBundle
from flockmq_broker.storage.store.commits import STREAM_SYNCS, Commits, Durability
from flockmq_broker.storage.store.session_journal import SessionChanges
from flockmq_broker.storage.store.state_store import JOURNAL_BYTES_MIN, Store
from tests.support.waiting import DEADLINE_S, until


def own(number):
    return MeshChanges(own=[OwnBundle(3, (1, number), b"h", b"b")])


async def test_sync_covers_the_turn_that_is_due(tmp_path):
    store = Store(tmp_path)
    store.boot()
    commits = Commits(
        store, Durability.POWER, lambda: None, lambda _: None, is_turn_due=lambda: True
    )
    for number in (1, 3):
        commits.commit(own(number))
        await asyncio.sleep(0)
        commits.commit(own(number + 1))
        await until(lambda number=number: commits.durable == number + 1, "the sync")
    assert commits.syncs == 2
    await commits.close()


async def test_sync_during_a_stream_covers_turns_that_end_while_it_waits(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_broker.storage.store.commits.SYNC_INTERVAL_S", 3600.0)
    store = Store(tmp_path)
    store.boot()
    commits = Commits(store, Durability.POWER, lambda: None, lambda _: None)
    # Each sync ends when another turn needs one, until the next one waits.
    commits.on_synced = lambda _: commits.syncs <= STREAM_SYNCS and commits.commit(own(1))
    commits.commit(own(1))
    await until(lambda: commits.syncs == STREAM_SYNCS, "a stream")
    for _ in range(5):
        commits.commit(own(1))
        await asyncio.sleep(0)
    assert commits.syncs == STREAM_SYNCS
    commits._scheduled.cancel()
    commits._begin_sync()  # as if the interval was over
    await until(lambda: commits.durable == commits.turn, "the sync")
    assert commits.syncs == STREAM_SYNCS + 1
    await commits.close()


async def test_messages_before_a_failed_commit_are_synced_before_they_are_acknowledged(
    tmp_path, monkeypatch
):
    def fail(*_, **__):
        raise StoreFailed("the disk is full")

    store = Store(tmp_path)
    store.boot()
    commits = Commits(store, Durability.POWER, lambda: None, lambda _: None)
    assert commits.commit(own(1))
    with monkeypatch.context() as patch:
        patch.setattr(store, "commit", fail)
        sessions = SessionChanges(whole=False, binding=True, changes=[])
        assert not commits.commit(None, sessions)
    assert not commits.is_stored
    assert commits.commit(None)
    assert commits.is_stored
    assert commits.durable < commits.turn
    await until(lambda: commits.durable == commits.turn, "the sync")
    assert commits.syncs
    await commits.close()


def test_closed_store_leaves_no_descriptor_open(tmp_path):
    def descriptors():
        return len(list(Path("/proc/self/fd").iterdir()))

    async def scenario():
        store = Store(tmp_path)
        store.boot()
        commits = Commits(store, Durability.POWER, lambda: None, lambda _: None)
        commits.commit(own(1))
        await until(lambda: commits.durable == 1, "the sync")
        await commits.close()
        return descriptors()

    assert asyncio.run(scenario()) == asyncio.run(scenario())


@pytest.mark.slow_cases
@pytest.mark.parametrize("steps", range(4))
async def test_node_can_stop_just_when_a_checkpoint_is_due(tmp_path, steps):
    store = Store(tmp_path)
    store.boot()
    commits = Commits(store, Durability.PROCESS, lambda: None, lambda _: None)
    keeping = asyncio.create_task(commits.keep(float))
    await asyncio.sleep(0)
    large = OwnBundle(3, (1, 1), b"h", bytes(JOURNAL_BYTES_MIN))
    assert commits.commit(MeshChanges(own=[large])) and store.crowded
    for _ in range(steps):
        await asyncio.sleep(0)
    keeping.cancel()
    await asyncio.wait([keeping], timeout=DEADLINE_S)
    assert keeping.cancelled()
    await commits.close()
