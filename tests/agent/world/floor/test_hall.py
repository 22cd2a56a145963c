"""The hall's open ground and its spatial index."""

import math

import pytest

from flockmq_agent.world.floor.hall import Hall, Shelf
from flockmq_agent.world.floor.raster import Window


def box(west, south, east, north):
    return (west, south), (east, south), (east, north), (west, north)


def is_open(hall, x, y):
    window = Window.around(x, y, 2)
    return bool(hall.open_cells(window) >> window.bit(x, y) & 1)


def test_open_cells_are_within_the_walls_and_outside_of_shelves():
    hall = Hall(box(0, 0, 30, 9), [Shelf(box(19.5, 0.5, 20.5, 1.5), 1.0)])
    places = (4, 1), (20, 1), (20, -0.5), (20.6, 1), (19.4, 1), (20, 1.6), (20, 0.4)
    assert [is_open(hall, *each) for each in places] == [True, False, False, True, True, True, True]


@pytest.mark.parametrize("degrees", [0, 1, 30, 45, 89, 90, 135, 170])
@pytest.mark.parametrize("offset_m", [0, 0.03, 0.05])
def test_no_step_leads_through_a_thin_partition(degrees, offset_m):
    dx, dy = 9 * math.cos(math.radians(degrees)), 9 * math.sin(math.radians(degrees))
    ends = [(offset_m + sign * dx, offset_m + sign * dy) for sign in (1, -1)]
    hall = Hall(None, [Shelf((*ends, (ends[1][0] - dy / 900, ends[1][1] + dx / 900)))])
    window = Window.around(0, 0, 1)
    rows = sum(1 << row * window.side for row in range(window.side))
    cells = hall.open_cells(window) & ~rows  # so that no step wraps around
    reached, before = 1 << window.bit(-dy / 9, dx / 9), 0
    while reached != before:
        before, wide = reached, reached | reached << 1 | reached >> 1
        reached = (wide | wide << window.side | wide >> window.side) & cells
    assert reached.bit_count() > 100
    assert not reached >> window.bit(dy / 9, -dx / 9) & 1


def test_index_finds_the_shelves_that_touch_a_box():
    bays = [Shelf(box(x, y, x + 2, y + 1)) for x in range(0, 200, 4) for y in range(0, 100, 4)]
    diagonal = Shelf(((-900, -900), (900, 900), (900, 901)))
    hall = Hall(None, [*bays, diagonal])
    assert hall.shelves_in((41, 40.5, 44.5, 43)) == [
        Shelf(box(40, 40, 42, 41)),
        Shelf(box(44, 40, 46, 41)),
        diagonal,
    ]
    assert len(hall.shelves_in((-math.inf, -math.inf, math.inf, math.inf))) == len(bays) + 1


def test_depth_in_a_shelf_is_the_distance_to_its_nearest_face():
    hall = Hall(None, [Shelf(box(0, 0, 9, 2))])
    assert hall.depth_m(4, 0.5) == pytest.approx(0.5, abs=0.15)
    assert hall.depth_m(4, -0.35) == 0
