"""The city's floor plan and the junctions' places fit the recordings."""

import math
import zlib

import pytest

from flockmq.features.junctions.city_map import PLAN, floor_tables
from flockmq_agent.world.floor.geometry import to_pose
from tools.city_plan import city_plan


@pytest.mark.slow
def test_shipped_plan_is_that_of_the_script():
    def pixels(png):
        return zlib.decompressobj().decompress(png.partition(b"IDAT")[2])

    assert zlib.crc32(pixels(PLAN.read_bytes())) == zlib.crc32(pixels(city_plan()))


def test_sensor_is_above_the_middle_of_its_junction():
    tables = floor_tables((380, 400))
    middle = to_pose(tables["[floor]"]["pose"], 380, 400)
    mount = tables["[floor.observers.sensor]"]["mount"]
    assert math.dist(middle, mount[:2]) == pytest.approx(0, abs=0.5)
