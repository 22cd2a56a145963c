"""Names the columns of a model's input after its sources in `[model.inputs]`."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from flockmq_agent.inference.local.floor_inputs import FloorValue, NearestObjects
from flockmq_agent.inference.local.input_sources import LatestValue
from flockmq_agent.inference.local.occupancy_grid import OccupancyGrid
from flockmq_agent.inference.local.picture_input import PictureSource
from flockmq_agent.inference.local.windows import SampleWindow, Window

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.inference.local.input_sources import InputSource


def column_names(parts: Sequence[InputSource], size: int) -> Sequence[str] | None:
    """Return the columns of an input with `size` values; empty if they have no names, and None for an image.

    `nearest` or a window that is alone in its input has several rows. Any other input is one row.
    """
    match parts:
        case [PictureSource()]:
            return None
        case [OccupancyGrid() | SampleWindow()]:
            return ()
        case [NearestObjects() as nearest]:
            return nearest.names
        case [Window() as window]:
            return list(map(str, window.paths)) if size == window.last * len(window.paths) else ()
        case [LatestValue(path)] if size > 1:
            return [f"{path}[{index}]" for index in range(size)]
    names = [name for part in parts for name in _names_in_row(part)]
    return names if len(names) == size else ()  # a path in a list may give an array of any length


def _names_in_row(part: InputSource) -> list[str]:
    match part:
        case LatestValue() | FloorValue():
            return [str(part.path)]
        case NearestObjects():
            return [f"nearest[{row}].{name}" for row in range(part.rows) for name in part.names]
        case Window():
            return [f"{path}[{row}]" for row in range(part.last) for path in part.paths]
        case OccupancyGrid():
            return [f"grid[{cell}]" for cell in range(math.prod(part.shape))]
    return ["value"]
