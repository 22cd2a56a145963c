"""What the map gets of a robot's search."""

import pytest

from flockmq.features.http.page.floor_records import FloorSources, place_record
from tests.agent.world.search.searchers import Searcher, search, search_fleet, watch
from tests.features.http.page.pages import finished

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]


async def test_map_has_the_claimed_place_and_ground_that_is_searched_and_then_grows_old():
    async with search_fleet() as fleet:
        robot = await Searcher.added(fleet, "a", 1, 1, size_m=5, unsearched_s=100)
        sources = FloorSources()

        def shown(section):
            return finished(sources.update(robot.device.world.snapshot()))[section]

        await watch(1, robot)
        robot.drive(0)
        await watch(0.4, robot)
        ahead_m, left_m, *_ = robot.rows()[robot.claim]
        _, place = place_record(*shown("places").popitem())
        west, south, east, north = place["searches"]
        assert west < 1 + ahead_m < east
        assert south < 1 + left_m < north

        await search(robot, at_most_s=60)
        await watch(15, robot)
        assert shown("searched")["map", "searched"]["percent"] == 0
        await watch(110, robot)
        assert 60 < shown("searched")["map", "searched"]["percent"] <= 100
