"""The map of a large hall: which objects it has, and that it does not hold up its device."""

import asyncio
import itertools
import random

import pytest

from flockmq.features.http.page import floor_records, map_objects, steps
from tests.features.http.page.pages import (
    finished,
    frame_with,
    landmark,
    scan,
    served,
    track,
)


async def remember_pallets(here, count):
    for number in range(count):
        here.node.publish_nowait(*landmark(f"1-q{number}", "pallet", number, 9))
    await here.node.committed()


async def test_people_displace_pallets_from_a_full_map(tmp_path, monkeypatch):
    monkeypatch.setattr(floor_records, "OBJECTS_MAX", 2)
    async with served(tmp_path) as here:
        await remember_pallets(here, 2)
        async with here.open() as feed:
            shown = (await feed.receive_json())["fleet"]["objects"]
            kinds = enumerate(["cart", "cart", "person"])
            here.node.publish_nowait(
                *scan("b", *(track(f"2-a{x}", kind, x, 0) for x, kind in kinds))
            )
            frame = await frame_with(feed, "objects")
    shown |= frame["fleet"]["objects"]
    assert sorted(each["kind"] for each in shown.values() if each) == ["cart", "person"]
    assert frame["more"]["objects"] == 3


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
async def test_map_has_the_objects_of_the_floor_after_every_change(tmp_path, seed):
    chance, objects = random.Random(seed), map_objects.MapObjects("hall")
    async with served(tmp_path) as here:
        for _ in range(120):
            place = chance.uniform(-0.6, 0.6), chance.uniform(-0.6, 0.6)
            thing = f"{chance.randint(1, 14)}-a", chance.choice(["pallet", "box"]), *place
            topic, payload = landmark(*thing)
            if chance.random() < 0.3:
                here.world.floor_state.set_dismissal(thing[0], chance.choice([payload, b"", b""]))
            changes = (
                (topic, payload),
                (topic, payload),
                (topic, b""),
                scan(chance.choice("bc"), track(*thing)),
            )
            await here.node.publish(*chance.choice(changes), retained=True)
            floor = here.world.floor("hall")
            seen, remembered = finished(objects.update(floor))
            assert {each.id: each for each in (seen | remembered).values()} == floor.objects
            assert objects.dismissed == set(filter(floor.is_dismissed, floor.landmarks))


async def test_device_runs_on_while_a_page_opens(tmp_path, monkeypatch):
    """Each record costs a tenth of a slice here, and the loop must turn between the slices."""
    work, describe = [], floor_records.object_record

    def costly(*arguments):
        work.append("record")
        asyncio.get_running_loop().call_soon(work.append, "turn")
        return describe(*arguments)

    monkeypatch.setattr(floor_records, "object_record", costly)
    monkeypatch.setattr("time.thread_time", lambda: work.count("record") * steps.SLICE_S / 10)
    async with served(tmp_path) as here:
        await remember_pallets(here, 100)
        async with here.open() as feed:
            assert len((await feed.receive_json())["fleet"]["objects"]) == 100
    assert max(len(list(run)) for _, run in itertools.groupby(work)) <= 11
