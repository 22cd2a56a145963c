"""Zones that several devices define under one name."""

import pytest

from flockmq_agent.contract.payloads.floor import FloorLayout
from flockmq_agent.world.floor.zone_conflicts import zone_conflicts

A, B, C, D = (0, 0), (4, 0), (1, 1), (0, 4)


def conflicts(**outlines):
    return zone_conflicts(
        {
            device: FloorLayout(frame="map", zones={"door": each})
            for device, each in outlines.items()
        }
    )


@pytest.mark.parametrize("same", [(A, B, C, D), (C, D, A, B), (B, A, D, C), (A, B, C, D, A)])
def test_same_polygon_is_not_a_conflict_however_it_is_written(same):
    assert conflicts(a=(A, B, C, D), b=same) == {}


def test_conflict_names_one_device_for_each_polygon():
    assert conflicts(c=(A, C, B, D), b=(D, C, B, A), a=(A, B, C, D)) == {"door": ("a", "c")}
