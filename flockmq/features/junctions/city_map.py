"""The `[floor]` settings that put a junction on the page's map. The files in `deploy/compose/` repeat them."""

from __future__ import annotations

from typing import Any, Final

from flockmq.features.junctions.sensor import FRAME
from flockmq_agent.core.optional_names.default_application import DATA_FOLDER

PLAN: Final = DATA_FOLDER / "city.png"
"""The roads of the recordings, as `tools/city_plan.py` draws them."""
PLAN_AREA_M: Final = (-260, -135, 990, 900)
RANGE_M: Final = 115
"""A recording has the vehicles up to 100 m before each stop line. This circle contains them in both lanes."""


def floor_tables(centre_m: tuple[float, float]) -> dict[str, dict[str, Any]]:
    """Return the tables of device.toml for the junction at a place, by their headings."""
    x, y = centre_m
    # The device stands beside the roads, where no vehicle covers its name. Its sensor is above the junction.
    return {
        "[floor]": {"frame": FRAME, "pose": (x - 80, y - 60, 0.644)},
        "[floor.observers.sensor]": {
            "mount": (100, 0, 0),
            "range_m": RANGE_M,
            "kinds": ["vehicle"],
        },
        "[floor.plan]": {"file": str(PLAN), "area": PLAN_AREA_M},
    }
