"""Streams of changes: the present state first, and then only what differs."""

import asyncio
import time

import pytest
from msgspec.structs import replace

from flockmq_agent.world.changes import EXPIRY_S, Change, WorldChanges
from flockmq_agent.world.reducer import World
from tests.agent.world.floor_messages import layout, scan, thing
from tests.agent.world.world_inputs import SITE, count, deletion, measurement, obstacle

pytestmark = pytest.mark.virtual_time


class Watched:
    """A world, and a program that reads a stream of its changes within `async with`."""

    def __init__(self, *kinds):
        self.world, self._subscribers, self._found = World(SITE, "j-1"), [], []
        self.changes = WorldChanges(self.world, self._subscribers.append)
        self.stream = self.changes.stream(kinds)

    async def __aenter__(self):
        async def read():
            async for change in self.stream:
                self._found.append(change)

        self._reading = asyncio.create_task(read())
        return self

    async def __aexit__(self, *_):
        self.changes.close()
        await asyncio.wait_for(self._reading, 0.01)

    def deliver(self, *messages):
        self.world.apply_batch(
            [replace(each, published_ns=0) for each in messages], time.monotonic_ns()
        )
        for notify in self._subscribers:
            notify(messages)

    async def after(self, *messages, wait_s=0.01):
        """Return the changes that the program reads after some messages."""
        if messages:
            self.deliver(*messages)
        await asyncio.sleep(wait_s)
        found, self._found = self._found, []
        return found


async def test_stream_begins_with_the_present_and_then_has_only_the_newest_differences():
    watched, counted = Watched(), count("j-2", {"1": (7, 0)})
    watched.deliver(measurement(x=1), measurement(name="other", x=1), counted)
    async with watched:
        assert [each.kind for each in await watched.after()] == ["reading", "reading", "count"]
        (change,) = await watched.after(measurement(at=1, x=2), measurement(at=2, x=3), scan())
        assert (change, type(change.value)) == (Change("reading", ("j-2", "pose"), {"x": 3}), dict)
        assert await watched.after(deletion(counted, at=1)) == [Change("count", "passed", None)]


async def test_obstacle_expires_without_a_message():
    async with Watched("obstacle") as watched:
        (change,) = await watched.after(obstacle(ttl_ms=500), measurement(x=1), scan(ttl_ms=9_000))
        assert (change.key, change.value.kind) == (("j-1", "o-1"), "stopped")
        assert await watched.after(wait_s=EXPIRY_S) == [Change("obstacle", change.key, None)]


async def test_object_changes_when_it_comes_moves_or_expires_but_not_with_each_scan():
    watched = Watched("object")
    watched.deliver(scan(thing(1, 2, 2)))
    async with watched:
        (came,) = await watched.after()
        assert await watched.after(scan(thing(1, 2.003, 2.003))) == []
        for x, y in ((2.1, 2), (2.1, 2.1)):
            (moved,) = await watched.after(scan(thing(1, x, y), ttl_ms=300))
            assert (moved.key, moved.value.x_m, moved.value.y_m) == pytest.approx((came.key, x, y))
        assert await watched.after(wait_s=0.3) == [Change("object", came.key, None)]


async def test_zone_changes_with_its_objects_but_not_with_their_places():
    async with Watched("object", "zone") as watched:
        (zone,) = await watched.after(layout(), scan())
        assert (zone.key, len(zone.value.objects)) == (("hall", "press"), 0)
        _, zone = await watched.after(scan(thing(1, 4, 2)))
        assert len(zone.value.objects) == 1
        assert [each.kind for each in await watched.after(scan(thing(1, 4.1, 2)))] == ["object"]


async def test_stream_ends_with_its_block_and_with_the_device():
    watched = Watched()
    watched.deliver(measurement(x=1))
    async with watched.stream:
        pass
    assert await anext(watched.stream, None) is None
    watched.changes.close()
    assert await anext(watched.changes.stream(()), None) is None


async def test_unknown_kind_is_refused():
    with pytest.raises(ValueError, match="'readings' is not a kind of change"):
        Watched("count", "readings")
