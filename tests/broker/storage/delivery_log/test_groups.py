"""Messages for bridges are logged in groups, and checkpoints skip whole batches; neither changes what is read."""

from random import Random

import pytest

from flockmq_broker.mesh.events import Gap
from flockmq_broker.storage.delivery_log.continuity import RunTracker
from flockmq_broker.storage.delivery_log.segment import BLOCK_BYTES
from tests.broker.storage.delivery_log.logs import Stored, drain


def bridge(stored, name="bridge"):
    cursor = stored.cursor(name)
    cursor.allows_batching = True
    return cursor


async def test_group_is_stored_with_its_turn(tmp_path):
    with Stored(tmp_path) as stored:
        cursor = bridge(stored)
        stored.commit()
        stored.add(range(10), cursor)
        assert not cursor.waiting and stored.log.entries.is_changed
        stored.commit()
    with Stored(tmp_path) as stored:
        assert await drain(bridge(stored)) == list(range(10))


async def test_other_cursors_wait_for_no_group_and_overtake_none(tmp_path):
    with Stored(tmp_path) as stored:
        cursor, session = bridge(stored), stored.cursor("session")
        stored.add(range(3), cursor)
        stored.add([3], cursor, session)
        assert (cursor.waiting, session.waiting) == (4, 1)
        assert await drain(cursor) == list(range(4))


async def test_group_ends_before_a_gap(tmp_path):
    """Or a gateway would report what it has missed as sent."""
    with Stored(tmp_path) as stored:
        cursor, stored.log.runs = bridge(stored), RunTracker("a", lambda: 1)
        stored.add(range(2), cursor)
        stored.log.on_event(Gap("a", 5, (1, 1), (1, 2)))
        stored.add(range(2, 4), cursor)
        stored.commit()
        assert [each.run for each in (await cursor.read(0)).entries] == [1, 1, 2, 2]


async def test_group_is_no_larger_than_a_block(tmp_path):
    with Stored(tmp_path) as stored:
        stored.add(range(100), bridge(stored), size=BLOCK_BYTES // 10)
        assert max(map(len, stored.log.take().batches)) < 2 * BLOCK_BYTES


@pytest.mark.parametrize("seed", range(5))
async def test_cursors_at_any_pace_get_the_rest_after_a_checkpoint_and_a_kill(tmp_path, seed):
    chance, names = Random(seed), ("a", "b", "c")
    waiting, number = {name: [] for name in names}, 0
    for _ in range(6):
        with Stored(tmp_path) as stored:
            cursors = {name: bridge(stored, name) for name in names}
            assert {name: each.waiting for name, each in cursors.items()} == {
                name: len(numbers) for name, numbers in waiting.items()
            }
            active = chance.sample(names, chance.randint(1, 3))
            for _ in range(20):
                some = chance.sample(active, chance.randint(1, len(active)))
                new = range(number, number := number + chance.randint(1, 3))
                stored.add(new, *(cursors[name] for name in some))
                stored.commit()
                for name in some:
                    waiting[name] += new
                name = chance.choice(active)
                read = (await cursors[name].read(0, chance.randint(1, 20))).entries
                cursors[name].advance(read)
                assert [each.clock for each in read] == waiting[name][: len(read)]
                del waiting[name][: len(read)]
            stored.checkpoint()
            assert stored.log.losses == []
