"""Masks of zones, sectors and coverages, far from the origin."""

import math

import pytest

from flockmq_agent.contract.payloads.floor import Coverage
from flockmq_agent.world.floor.evidence import may_see, survey
from flockmq_agent.world.floor.geometry import from_pose
from flockmq_agent.world.floor.ground import Building, Sector, zone_ground
from flockmq_agent.world.floor.raster import Window
from tests.agent.sensors.floor.simulation import box
from tests.agent.world.floor.reports import floor_of, report


def observers(outline, *blind):
    return floor_of(report("a", covers=Coverage(outline, blind))).observers


def spot(x, y, radius_m):
    return box(x - radius_m, y - radius_m, x + radius_m, y + radius_m)


@pytest.mark.parametrize("edges", [(40, -70, 52, -68), (-42, 70, -40, 82)])
def test_gap_at_any_corner_of_a_zone_is_found(edges):
    ground, hall = zone_ground(box(*edges)), spot(0, 0, 99)
    assert not survey(ground, observers(hall)).gaps
    assert not may_see(*observers(spot(0, 0, 9)), ground)
    for corner in box(*edges):
        gaps = survey(ground, observers(hall, spot(*corner, 0.15))).gaps
        assert ground.window.point_in(gaps) == pytest.approx(corner)


def test_blind_spot_adds_no_coverage():
    ground = zone_ground(box(0, 0, 4, 4))
    assert survey(ground, observers(box(-1, -1, 2, 5), spot(1, 1, 0.05))).gaps


@pytest.mark.parametrize("pose", [(41.5, -70.5, 0.7), (-41.6, 70.4, -2.5)])
def test_sector_has_its_area_and_its_edges(pose):
    window, cells = Sector(4, 120).ground(pose)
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


def test_open_cells_follow_the_window():
    building = Building(box(0, 0, 30, 9), [spot(20, 1, 0.5)])
    for x, y, is_open in ((4, 1, 1), (20, 1, 0), (20, -0.5, 0), (21, 1, 1)):
        window = Window.around(x, y, 2)
        assert building.open_cells(window) >> window.bit(x, y) & 1 == is_open
