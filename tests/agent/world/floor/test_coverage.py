"""Masks of zones, sectors and coverages, far from the origin."""

import math

import pytest

from flockmq_agent.contract.payloads.floor import Coverage, Unplaced
from flockmq_agent.world.floor.coverage import may_see
from flockmq_agent.world.floor.geometry import from_pose
from flockmq_agent.world.floor.ground import Sector, zone_ground
from flockmq_agent.world.floor.hall import NO_HALL, Hall, Shelf
from flockmq_agent.world.floor.raster import Window
from tests.agent.world.floor.reports import FRAME, floor_of, layout, report, world_of
from tests.features.floor_tracker.simulation import box


def gaps_of(ground, outline, *blind):
    return floor_of(report("a", covers=Coverage(outline, blind))).survey(ground, "person").gaps


def spot(x, y, radius_m):
    return box(x - radius_m, y - radius_m, x + radius_m, y + radius_m)


@pytest.mark.parametrize("edges", [(40, -70, 52, -68), (-42, 70, -40, 82)])
def test_gap_at_any_corner_of_a_zone_is_found(edges):
    ground, hall = zone_ground(box(*edges), NO_HALL), spot(0, 0, 99)
    assert not gaps_of(ground, hall)
    assert not may_see(*floor_of(report("a", covers=Coverage(spot(0, 0, 9)))).observers, ground)
    for corner in box(*edges):
        gaps = gaps_of(ground, hall, spot(*corner, 0.15))
        assert ground.window.point_in(gaps) == pytest.approx(corner)


def test_blind_spot_adds_no_coverage():
    ground = zone_ground(box(0, 0, 4, 4), NO_HALL)
    assert gaps_of(ground, box(-1, -1, 2, 5), spot(1, 1, 0.05))


@pytest.mark.parametrize("pose", [(41.5, -70.5, 0.7), (-41.6, 70.4, -2.5)])
def test_sector_has_its_area_and_its_edges(pose):
    window, cells, *_ = Sector(4, 120).ground(pose, NO_HALL)
    assert cells.bit_count() / 100 == pytest.approx(math.pi * 4**2 / 3, rel=0.01)
    for range_m, degrees, is_inside in ((3.8, 57, 1), (3.8, -57, 1), (3.8, 63, 0), (4.2, 0, 0)):
        point = from_pose((*pose[:2], pose[2] + math.radians(degrees)), range_m, 0)
        assert cells >> window.bit(*point) & 1 == is_inside


def test_erosion_removes_one_cell_on_each_side_and_around_a_hole():
    window = Window.around(0, 0, 1)
    ring = window.mask(spot(0, 0, 0.55)) ^ window.mask(spot(0, 0, 0.05))
    assert window.without_slivers(ring) == window.mask(spot(0, 0, 0.45)) ^ window.mask(
        spot(0, 0, 0.15)
    )


@pytest.mark.parametrize(
    ("shelf", "blind", "count"),
    [
        (spot(2, 2, 0.5), spot(2, 2, 0.5), 0),
        (spot(2, 2, 0.5), spot(2, 2, 1), None),
        (spot(2, 2, 3), spot(2, 2, 3), None),
        (spot(2, 2, 3), spot(8, 8, 1), 0),
    ],
)
def test_shelf_in_a_zone_needs_no_watching_but_a_zone_in_a_shelf_does(shelf, blind, count):
    world = world_of(
        layout(press=box(0, 0, 4, 4)), report("a", covers=Coverage(spot(0, 0, 9), (blind,)))
    )
    world.floor_state.set_hall(FRAME, Hall(None, [Shelf(shelf)]))
    assert world.floor(FRAME).zones["press"].count() == count


@pytest.mark.parametrize(
    ("unplaced", "is_watched"),
    [
        (Unplaced(), False),
        (Unplaced(spot(1, 1, 0.5), ("person",)), False),
        (Unplaced(spot(1, 1, 0.5), ("pallet",)), True),
        (Unplaced(spot(7, 7, 1)), True),
    ],
)
def test_unlocated_detection_overrides_other_coverage(unplaced, is_watched):
    seeing, partial = (
        report("a", covers=Coverage(spot(0, 0, 9))),
        report("b", is_partial=True, unplaced=unplaced),
    )
    floor = floor_of(layout(press=box(0, 0, 4, 4)), seeing, partial)
    assert floor.zones["press"].is_watched("person") == is_watched
    assert floor.is_watched(1, 1, "person") == is_watched
    assert (not floor.survey(Sector(3).ground((0, 0, 0), NO_HALL), "person").gaps) == is_watched


def test_no_ground_is_watched_in_a_hall_that_awaits_confirmation():
    world = world_of(report("a", covers=Coverage(spot(0, 0, 9))))
    world.floor_state.set_hall(FRAME, Hall(is_confirmed=False))
    assert not world.floor(FRAME).is_watched(1, 1)
