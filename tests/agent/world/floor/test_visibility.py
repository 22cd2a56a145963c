"""The visibility polygon, compared with lines of sight that are traced one by one."""

import math
import random

import pytest

from flockmq_agent.contract.payloads.floor import POLYGON_POINTS_MAX
from flockmq_agent.world.floor.geometry import contains, cross_product, from_pose, sides_of
from flockmq_agent.world.floor.hall import Hall, Shelf
from flockmq_agent.world.floor.visibility import Occluders
from tests.features.floor_tracker.simulation import box

L_SHAPED_HALL = (-9, -9), (9, -9), (9, 3), (3, 3), (3, 9), (-9, 9)


def among(walls, solids):
    return Occluders(Hall(walls, map(Shelf, solids)))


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


@pytest.mark.slow_cases
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("view_deg", [10, 180, 270, 360])
def test_outline_holds_exactly_the_points_in_sight(view_deg, seed):
    chance = random.Random(seed)
    for _ in range(10):
        solids = [shelf(chance) for _ in range(10)]
        pose = 0, 0, chance.choice((0, math.pi, chance.uniform(-3, 3)))
        outline = among(L_SHAPED_HALL, solids).visible(pose, 10, view_deg)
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
    occluders = among(None, bays)
    for x in (10, 11.9, 50, 80.5):
        outline = occluders.visible((x, 0, 0), 10, 360)
        assert len(outline) < 12
        for ahead in range(-9, 10):
            assert contains(outline, x + ahead, 0.99)
            assert not contains(outline, x + ahead, 1.01)


def test_view_among_too_many_pillars_gets_shorter():
    pillars = [box(x, y, x + 0.1, y + 0.1) for x in range(-21, 22, 2) for y in range(-21, 22, 2)]
    outline = among(None, pillars).visible((0.2, 0.1, 0), 50, 360)
    assert len(outline) <= POLYGON_POINTS_MAX
    assert contains(outline, 4, 0)
    assert not any(contains(outline, x + 0.05, y + 0.05) for (x, y), *_ in pillars)


def test_view_ends_before_a_solid_that_it_does_not_consider():
    behind = [box(-3, -1, -2, 1)] * 300
    outline = among(None, [*behind, box(5, -1, 6, 1)]).visible((0, 0, 0), 10, 90)
    assert (contains(outline, 1, 0), contains(outline, 7, 0)) == (True, False)


@pytest.mark.parametrize("x", [0, -0.1])
@pytest.mark.parametrize("plan", [(box(0, -9, 9, 9), []), (None, [box(-1, -9, 0, 9)])])
def test_sensor_on_a_wall_or_a_shelf_sees_only_its_own_side(plan, x):
    outline = among(*plan).visible((x, 0, 0), 5, 360)
    assert (contains(outline, 0.01, 4), contains(outline, -2, 0)) == (True, False)


@pytest.mark.parametrize("plan", [(box(1, -9, 9, 9), []), (None, [box(-1, -1, 1, 1)])])
def test_sensor_outside_of_the_walls_or_in_a_solid_sees_nothing(plan):
    assert among(*plan).visible((0, 0, 0), 5, 360) is None


def is_claimed(outline, shadows, point):
    return contains(outline, *point) and not any(contains(each, *point) for each in shadows)


def is_in_sight(height_m, point, walls, shelves):
    """Trace the line from a sensor above the origin down to a point. A shelf meets only its last part."""
    for outline, top_m in shelves:
        share = max(1 - top_m / height_m, 0)
        if is_hidden((point[0] * share, point[1] * share), point, [outline]):
            return False
    return not is_hidden((0, 0), point, [walls])


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize(
    "outline",
    [box(-12, -12, 12, 12), ((2, -1), (11, -8), (6, 0), (11, 8), (2, 1)), box(-9, -2, -1, 7)],
)
def test_stated_outline_keeps_exactly_the_ground_in_sight(outline, seed):
    chance = random.Random(seed)
    for _ in range(6):
        shelves = [Shelf(shelf(chance), chance.choice((0.8, 2.5, 4, math.inf))) for _ in range(8)]
        shelves += [Shelf(box(-0.5, -0.5, 1, 0.5), 1)]  # below the sensor
        shelves += [Shelf(((1, 2), (4, 2), (4, 5), (3.5, 5), (3.5, 2.5), (1, 2.5)), 1.5)]
        occluders = Occluders(Hall(L_SHAPED_HALL, shelves), 4)
        shadows = occluders.shadows((0, 0, chance.uniform(-3, 3)), outline, 32, 512)
        assert all(3 <= len(each) <= POLYGON_POINTS_MAX for each in shadows)
        for _ in range(150):
            point = chance.uniform(-12, 12), chance.uniform(-12, 12)
            if contains(outline, *point) and not any(contains(each, *point) for each, _ in shelves):
                is_seen = is_in_sight(4, point, L_SHAPED_HALL, shelves)
                assert is_claimed(outline, shadows, point) == is_seen


def test_outline_that_ends_at_the_shelves_needs_no_blind_spots():
    occluders = among(box(-9, -9, 9, 9), [box(-9, 1, 9, 2), box(-9, -2, 9, -1)])
    assert occluders.shadows((0, 0, 0), box(-5, -1, 5, 1), 32, 512) == ()


@pytest.mark.parametrize("height_m", [1, math.inf])
def test_more_shadows_than_a_report_holds_hide_more_and_never_less(height_m):
    places = [(x, y) for x in range(-15, 16, 2) for y in range(-9, 10, 2)]
    shelves = [Shelf(box(x, y, x + 0.3, y + 0.3), height_m) for x, y in places]
    outline, walls, chance = box(-15, -9, 15, 9), box(-20, -20, 20, 20), random.Random(1)
    shadows = Occluders(Hall(walls, shelves), 4).shadows((0, 0, 0), outline, 8, 150)
    assert len(shadows) <= 8
    assert sum(map(len, shadows)) <= 150
    assert is_claimed(outline, shadows, (4, 0))
    for point in ((chance.uniform(-15, 15), chance.uniform(-9, 9)) for _ in range(150)):
        if is_claimed(outline, shadows, point) and not any(contains(s, *point) for s, _ in shelves):
            assert is_in_sight(4, point, walls, shelves)


def test_camera_that_its_calibration_puts_into_the_wall_keeps_its_view():
    hall = Hall(box(0, -9, 9, 9))
    assert Occluders(hall, 3).shadows((-0.6, 0, 0), box(2, -2, 8, 2), 32, 512) == ()
    assert Occluders(hall, 3).shadows((-2, 0, 0), box(2, -2, 8, 2), 32, 512) is None


def test_view_ends_at_the_nearer_of_two_long_shelves_that_cross_behind_the_sensor():
    solids = [((-3, -0.3), (3, 2.1), (-3, 4)), ((-3, -0.1), (3, 1.1), (-3, 4))]
    for each in solids, solids[::-1]:
        outline = among(None, each).visible((0, 0, 0), 10, 360)
        for point in (0, 0.4), (0, 0.7), (-1, 0.2), (-1, 0.4), (-2.3, 0.01):
            assert contains(outline, *point) != is_hidden((0, 0), point, solids)
