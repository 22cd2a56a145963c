"""The visibility polygon, compared with lines of sight that are traced one by one."""

import math
import random

import pytest

from flockmq_agent.contract.payloads.floor import POLYGON_POINTS_MAX
from flockmq_agent.world.floor.geometry import contains, cross_product, from_pose, sides_of
from flockmq_agent.world.floor.visibility import Occluders
from tests.agent.sensors.floor.simulation import box

L_SHAPED_HALL = (-9, -9), (9, -9), (9, 3), (3, 3), (3, 9), (-9, 9)


def is_hidden(eye, point, polygons):
    return any(
        cross_product(eye, point, a) * cross_product(eye, point, b) < 0
        and cross_product(a, b, eye) * cross_product(a, b, point) < 0
        for polygon in polygons
        for a, b in sides_of(polygon)
    )


def shelf(chance):
    """Return a shelf that keeps clear of the origin, with its points either way round."""
    while True:
        place = (
            chance.uniform(-8, 8),
            chance.uniform(-8, 8),
            chance.choice((0, chance.uniform(0, 3))),
        )
        corners = tuple(from_pose(place, *each) for each in box(0, 0, chance.uniform(0.1, 6), 1))
        if not any(contains(corners, *each) for each in box(-0.02, -0.02, 0.02, 0.02)):
            return corners[:: chance.choice((1, -1))]


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("view_deg", [10, 180, 270, 360])
def test_outline_holds_exactly_the_points_in_sight(view_deg, seed):
    chance = random.Random(seed)
    for _ in range(10):
        solids = [shelf(chance) for _ in range(10)]
        pose = 0, 0, chance.choice((0, math.pi, chance.uniform(-3, 3)))
        outline = Occluders(L_SHAPED_HALL, solids).visible(pose, 10, view_deg)
        for _ in range(150):
            bearing, far_m = (
                chance.uniform(-180, 180),
                chance.choice((chance.uniform(0.1, 9.9), 10.01)),
            )
            point = from_pose((0, 0, pose[2] + math.radians(bearing)), far_m, 0)
            is_in_sector = abs(bearing) < view_deg / 2 and far_m < 10
            is_seen = is_in_sector and not is_hidden((0, 0), point, [L_SHAPED_HALL, *solids])
            assert contains(outline, *point) == is_seen


def test_aisle_of_many_bays_is_seen_up_to_their_faces_wherever_the_sensor_goes():
    bays = [box(x, y, x + 1, y + 1) for x in range(100) for y in (-2, 1)]
    occluders = Occluders(None, bays)
    for x in (10, 11.9, 50, 80.5):
        outline = occluders.visible((x, 0, 0), 10, 360)
        assert len(outline) < 12
        for ahead in range(-9, 10):
            assert contains(outline, x + ahead, 0.99)
            assert not contains(outline, x + ahead, 1.01)


def test_view_among_too_many_pillars_gets_shorter():
    pillars = [box(x, y, x + 0.1, y + 0.1) for x in range(-21, 22, 2) for y in range(-21, 22, 2)]
    outline = Occluders(None, pillars).visible((0.2, 0.1, 0), 50, 360)
    assert len(outline) <= POLYGON_POINTS_MAX
    assert contains(outline, 4, 0)
    assert not any(contains(outline, x + 0.05, y + 0.05) for (x, y), *_ in pillars)


def test_view_ends_before_a_solid_that_it_does_not_consider():
    behind = [box(-3, -1, -2, 1)] * 300
    outline = Occluders(None, [*behind, box(5, -1, 6, 1)]).visible((0, 0, 0), 10, 90)
    assert (contains(outline, 1, 0), contains(outline, 7, 0)) == (True, False)


@pytest.mark.parametrize("x", [0, -0.1])
@pytest.mark.parametrize("plan", [(box(0, -9, 9, 9), []), (None, [box(-1, -9, 0, 9)])])
def test_sensor_on_a_wall_or_a_shelf_sees_only_its_own_side(plan, x):
    outline = Occluders(*plan).visible((x, 0, 0), 5, 360)
    assert (contains(outline, 0.01, 4), contains(outline, -2, 0)) == (True, False)


@pytest.mark.parametrize("plan", [(box(1, -9, 9, 9), []), (None, [box(-1, -1, 1, 1)])])
def test_sensor_outside_of_the_walls_or_in_a_solid_sees_nothing(plan):
    assert Occluders(*plan).visible((0, 0, 0), 5, 360) is None
