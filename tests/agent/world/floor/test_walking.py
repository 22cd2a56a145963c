"""Ways on foot, against those that Pythagoras gives."""

import math
import random

import pytest

from flockmq_agent.world.floor.geometry import from_pose
from flockmq_agent.world.floor.hall import NO_HALL, Hall, Shelf
from flockmq_agent.world.floor.raster import Window
from flockmq_agent.world.floor.walking import CLEAR_M, way_m, ways_from
from tests.features.floor_tracker.simulation import box

X, Y = 41.5, -70.5


def hall(*boxes):
    shelves = [Shelf(box(X + a, Y + b, X + c, Y + d)) for a, b, c, d in boxes]
    return Hall(box(X - 5, Y - 5, X + 20, Y + 20), shelves)


def way(of, x, y, range_m=8):
    return way_m(of, (X, Y), (X + x, Y + y), range_m)


@pytest.mark.parametrize("degrees", range(0, 360, 25))
def test_unobstructed_path_is_straight_and_a_wavefront_is_at_most_a_twelfth_shorter(
    degrees,
):
    x, y = 4 * math.cos(math.radians(degrees)), 4 * math.sin(math.radians(degrees))
    assert way(hall(), x, y) == way(NO_HALL, x, y) == pytest.approx(4)
    cell = 1 << Window.around(X, Y, 8).bit(X + x, Y + y)
    assert 4 * 11 / 12 - 0.1 <= ways_from(hall(), X, Y, 8).to_cells(cell) <= 4.1


@pytest.mark.parametrize("thickness_m", [0.01, 0.2])
def test_walking_path_leads_around_the_end_of_a_wall(thickness_m):
    around_m = 2 * math.hypot(2, 1)
    assert 0.88 * around_m < way(hall((-9, 1, 2, 1 + thickness_m)), 0, 2) <= around_m + thickness_m


@pytest.mark.parametrize(("gap_m", "is_open"), [(0.2, False), (0.5, True)])
def test_nobody_walks_through_a_narrow_gap(gap_m, is_open):
    found = way(hall((-9, 1, -gap_m / 2, 2), (gap_m / 2, 1, 30, 2)), 0, 3)
    assert found == 3 if is_open else 8 < found < 8.2


@pytest.mark.parametrize(
    ("boxes", "place"),
    [
        ([(-9, 1, 30, 3)], (0, 2)),
        ([(-9, 1, 30, 1.01)], (0, 1.1)),
        ([(-1, -1, 1, 1)], (0, 2)),
        ([(-9, 0.1, 30, 1), (-9, -1, 30, -0.1)], (0, 2)),
        ([], (-6, 0)),
        ([(-9, 1, 30, 2)], (0, 9)),
    ],
    ids=["in a shelf", "at a thin wall", "robot in a shelf", "robot in a flue", "outside", "far"],
)
def test_hall_never_hides_a_detection_that_contradicts_it(boxes, place):
    assert way(hall(*boxes), *place) == pytest.approx(math.hypot(*place))


def test_only_ground_within_the_range_on_foot_is_in_range():
    window, cells = Window.around(X, Y, 4), ways_from(hall((-9, 1, 2, 1.2)), X, Y, 4).in_range()
    places = (3.9, 0), (2, 2), (0, 1.5), (4.2, 0)
    assert [cells >> window.bit(X + x, Y + y) & 1 for x, y in places] == [1, 1, 0, 0]


@pytest.mark.parametrize("sign", [1, -1])
def test_floor_ends_at_the_wall_on_either_side(sign):
    walls = hall((1.05, -9, 1.55, 30), (-1.55, -9, -1.05, 30))
    assert ways_from(walls, X + sign * 0.9, Y, 4).is_on_floor
    assert not ways_from(walls, X + sign * 1.1, Y, 4).is_on_floor


def test_mirrored_detours_are_equally_long():
    shelves = hall((1.02, -2, 1.52, 2), (-1.52, -2, -1.02, 2))
    assert way(shelves, 4, 0) == way(shelves, -4, 0) > 4


def test_ground_at_the_very_range_is_in_range():
    assert (
        ways_from(hall((-9, 1, 2, 2)), X, Y, 4).in_range() >> Window.around(X, Y, 4).bit(X + 4, Y)
        & 1
    )


def test_walking_distance_to_a_place_far_beyond_the_range_is_the_straight_line():
    assert way(hall(), 0, -30) == 30


def test_nearest_returns_all_given_cells_if_none_is_in_range():
    corner = 1 << Window.around(X, Y, 4).bit(X + 3.9, Y + 3.9)
    assert ways_from(NO_HALL, X, Y, 4).nearest(corner) == corner


def test_wavefront_finds_no_detour_where_a_straight_line_is_clear():
    chance = random.Random(1)
    for _ in range(100):
        pose = X + chance.random(), Y + chance.random(), chance.uniform(0, math.tau)
        length_m, half_m = chance.uniform(0.1, 6), CLEAR_M + 0.001
        corners = box(-1.5 * half_m, -half_m, length_m + 1.5 * half_m, half_m)
        aisle = Hall(tuple(from_pose(pose, *corner) for corner in corners))
        start, end = pose[:2], from_pose(pose, length_m, 0)
        assert aisle.is_clear(start, end, CLEAR_M)
        assert not aisle.is_clear(start, from_pose(pose, length_m, 0.01), CLEAR_M)
        assert ways_from(aisle, *start, 6).to_place(*end, length_m) == length_m
