"""The robot's file that the manual recommends. The closed loop and `bench shift` take it from here alone."""

from __future__ import annotations

import copy
import tomllib
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sim.driving.geometry import Box

__all__ = ["SCANNER", "robot_file", "speed_topic"]

FILE: Final = Path(__file__).parents[2] / "docs" / "guide" / "robot.toml"
SCANNER: Final = "lidar"
"""The file's name for the robot's own sensor."""


def robot_file(device: str, walls: Box, shelves: Sequence[Box] = ()) -> dict[str, Any]:
    """Return the tables of the recommended file, for one robot in one hall."""
    tables = copy.deepcopy(_recommended())
    tables["device"] = device
    tables["floor"] |= {"walls": walls.corners, "solid": [each.corners for each in shelves]}
    return tables


def speed_topic(tables: dict[str, Any]) -> str:
    """Return the topic of a robot's speed."""
    return str(tables["command"][0]["topic"]).format(device=tables["device"])


@cache
def _recommended() -> dict[str, Any]:
    return tomllib.loads(FILE.read_text())
