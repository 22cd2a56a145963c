"""The walls and solids of the floor plan fill a model's rows."""

import asyncio
import math
import time

import pytest

from flockmq_agent.engine.results import InputMissing
from flockmq_agent.inference.local.field_inputs import make
from flockmq_agent.world.floor.hall import Hall, Shelf
from flockmq_agent.world.floor.plan_points import PLAN_KINDS, plan_points
from tests.agent.operations.swarm import swarm
from tests.agent.world.search.searchers import rectangle
from tests.features.floor_tracker.team import ROBOT, rows, stand

YARD = ROBOT | {"walls": rectangle(0, 0, 10, 8), "solid": [rectangle(4, 3, 5, 4)]}
NORTHWARDS = {"x_m": 2, "y_m": 1, "heading_rad": math.pi / 2}


@pytest.mark.virtual_time
async def test_rows_have_the_nearest_points_in_order_among_the_objects():
    async with swarm("a", floor=YARD) as fleet:
        await fleet.device("a").report_obstacle("r", "rock", 2, 3.5)
        await stand(fleet, 0.3, a=NORTHWARDS)
        assert list(rows(fleet, "a", ["wall", "solid", "rock"], "x", "y").items()) == [
            ("wall-1", [-1, 0]), ("wall-4", [0, 2]), ("r", [2.5, 0]),
            ("solid-1", [2, -2]), ("wall-3", [7, 0]), ("wall-2", [0, -8]),
        ]  # fmt: skip
        assert list(rows(fleet, "a", ["wall", "solid"], "x", view_deg=120, range_m=5)) == [
            "solid-1"
        ]
        assert list(rows(fleet, "a", [], "x")) == ["r"]


@pytest.mark.virtual_time
async def test_walls_need_a_current_pose_but_no_scan_and_vouch_for_no_other_input():
    async with swarm("a", floor=YARD) as fleet:

        def read(*kinds):
            inputs = {kind: {"nearest": 1, "kinds": [kind], "of": ["distance"]} for kind in kinds}
            fields = make("a", {"inputs": inputs})
            fields.look(fleet.device("a").world, time.monotonic_ns())
            return fields.inputs()

        await stand(fleet, 0.3, a=NORTHWARDS)
        assert read("wall")["wall"].tolist() == [1]
        with pytest.raises(InputMissing, match="no observer"):
            read("wall", "person")
        await asyncio.sleep(3)
        with pytest.raises(InputMissing, match="no current pose"):
            read("wall")


def test_round_wall_and_a_corner_that_juts_out_are_one_row_each():
    circle = [(math.cos(n / 10) * 10, math.sin(n / 10) * 10) for n in range(62)]
    assert len(list(plan_points(Hall(circle), PLAN_KINDS, (7, 1), 5))) == 1
    corner = [(0, 0), (20, 0), (20, 10), (10, 10), (10, 20), (0, 20)]
    assert [each.point for each in plan_points(Hall(corner), PLAN_KINDS, (9, 9), 5)] == [(10, 10)]


def test_many_solids_come_nearest_first_from_any_distance():
    corners = [(3 * x, 5 * y) for x in range(10) for y in range(10)]
    hall = Hall(None, [Shelf(rectangle(x, y, x + 1, y + 1)) for x, y in corners])
    found = [each.distance_m for each in plan_points(hall, PLAN_KINDS, (-40, -3), math.inf)]
    assert found == pytest.approx(sorted(math.hypot(x + 40, y + 3) for x, y in corners))
