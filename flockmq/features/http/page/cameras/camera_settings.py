"""Turns what a user has drawn into a camera's image into lines for device.toml.

    POST /page/camera-settings   zones, lines, masks and floor points; returns their TOML, or what is wrong with them

The camera's own checks judge the drawing, so lines that the page shows also load. Nothing is changed on the device.
"""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING, Annotated, Any

import msgspec
from aiohttp import web

from flockmq.features.http.page.requests import read_query
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.core.interfaces.images import Geometry

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence


class _Frames(msgspec.Struct):
    aspect: Annotated[float, msgspec.Meta(ge=0.01, le=100)] | None = None


async def send_camera_settings(request: web.Request) -> web.Response:
    """Answer with `toml` and the floor's `grid` and `fit`, or with a `problem`."""
    drawn, frames = read_query(request, Geometry), read_query(request, _Frames)
    return web.json_response(await asyncio.to_thread(_settings, drawn, frames.aspect))


def _settings(drawn: Geometry, aspect: float | None = None) -> dict[str, Any]:
    """Check a drawing, which may take a tenth of a second."""
    from flockmq.features.cameras.geometry.description import described  # noqa: PLC0415 - devices without a camera need not load numpy
    from flockmq.features.cameras.options import Options, check_geometry  # noqa: PLC0415 - devices without a camera need not load numpy

    try:
        check_geometry(Options(source=0, **msgspec.structs.asdict(drawn)))
    except SensorError as error:
        return {"problem": str(error).replace(" in [sensor]", "", 1)}
    floor = described(drawn.floor, drawn.lens, aspect) if drawn.floor else {"grid": []}
    return {"toml": "".join(_toml(drawn)), **floor}


def _toml(drawn: Geometry) -> Iterator[str]:
    """Yield the lines of a valid drawing. Its names are bare keys, and arrays of numbers are the same in JSON."""
    for option, named in (("zones", drawn.zones), ("lines", drawn.lines)):
        for name, points in named.items():
            yield f"{option}.{name} = {json.dumps(points)}\n"
    arrays: dict[str, Sequence[object]] = {"masks": drawn.masks, "floor": drawn.floor}
    for option, rows in arrays.items():
        if rows:
            yield f"{option} = [\n"
            yield from (f"  {json.dumps(row)},\n" for row in rows)
            yield "]\n"
