"""Draws the roads of the recorded city, as the floor plan of `flockmq demo city` and of deploy/compose/.

python -m tools.city_plan
"""

from __future__ import annotations

import json
from typing import Final

import numpy as np

from flockmq.features.junctions.city_map import PLAN, PLAN_AREA_M
from flockmq.features.junctions.sensor import shipped_traces
from tools.png import encode_png

__all__ = ["city_plan"]

GROUND: Final = (244, 242, 236)
STRIPES: Final = ((11, (150, 130, 90)), (9, (255, 226, 150)))
"""Half the width in metres and the colour of a road's edge and of its surface."""
MARKING: Final = (255, 255, 255)
DASH_M: Final = 14


def city_plan() -> bytes:
    """Return the plan as a PNG file, with one pixel for each metre."""
    junctions = json.loads((shipped_traces() / "network.json").read_text())["junctions"]
    west, south, east, north = PLAN_AREA_M
    x, y = np.arange(west, east)[None, :] + 0.5, np.arange(south, north)[:, None] + 0.5
    to_column_m = np.min([abs(x - each["x_m"]) for each in junctions], axis=0)
    to_row_m = np.min([abs(y - each["y_m"]) for each in junctions], axis=0)
    across_m, along_m = np.minimum(to_column_m, to_row_m), np.maximum(to_column_m, to_row_m)
    pixels = np.full((*across_m.shape, 3), GROUND, np.uint8)
    for half_m, colour in STRIPES:
        pixels[across_m < half_m] = colour
    pixels[(across_m < 1) & (along_m // DASH_M % 2 == 1)] = MARKING
    return encode_png(pixels)


if __name__ == "__main__":
    PLAN.write_bytes(city_plan())
