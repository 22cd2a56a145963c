"""Serves the image of `[floor.plan]`, which the page draws below the map.

The file is read for each request, so it can be replaced while the device runs. A bad file is a problem in `flockmq
status` and does not stop the device, which needs no plan for its work.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq.features.http.page.limits import PLAN_BYTES_MAX
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.interfaces.http_routes import RouteAccess
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_broker.api.mqtt import MIB

if TYPE_CHECKING:
    from collections.abc import Iterator

    from aiohttp import web

    from flockmq_agent.core.config.tables.floor import PlanConfig
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes

_TYPES: Final = {b"\x89PNG\r\n\x1a\n": "image/png", b"\xff\xd8\xff": "image/jpeg"}
"""Content types, by the bytes with which their files begin."""


class _Image(NamedTuple):
    content: bytes
    content_type: str
    area: tuple[float, ...]


class FloorPlan:
    """The floor plan of one device.

    Args:
        frame: The frame that the plan shows.
        config: The plan's file and area.
    """

    def __init__(self, frame: str, config: PlanConfig) -> None:
        self._path = Path(config.file)
        self._flaw = ""
        """Why the last reading of the file failed; empty if it did not."""
        self._frame, self._area = frame, config.area

    async def placement(self) -> dict[str, Any] | None:
        """Return where the browser draws the image; None for a map of Nav2 that is unusable."""
        if self._area is not None:
            return {"frame": self._frame, "area": self._area}
        image = await self.read()
        return None if image is None else {"frame": self._frame, "area": image.area}

    def add_to(self, routes: HttpRoutes) -> None:
        """Add the route."""
        routes.add("GET", "/page/plan", self._send, access=RouteAccess.READ)

    async def read(self) -> _Image | None:
        """Return the image; None if the file is unusable, for which `problems` then gives the reason."""
        try:
            image = await asyncio.to_thread(_read_image, self._path, self._area)
        except OSError as error:
            self._flaw = f"{self._path} cannot be read: {error.strerror}"
        except ValueError as error:
            self._flaw = f"{self._path} {error}"
        else:
            self._flaw = ""
            return image
        return None

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield a problem if the file was unusable when it was last read."""
        if self._flaw:
            yield ProblemFinding(
                "plan", "the map has no background image", f"the file {self._flaw}",
                "put an image there and reload the dashboard, or correct file in [floor.plan]", NOTE,
            )  # fmt: skip

    async def _send(self, request: web.Request) -> web.Response:
        from aiohttp import web  # noqa: PLC0415 - loaded with the first HTTP client

        del request
        image = await self.read()
        if image is None:
            raise web.HTTPNotFound(text=f"file in [floor.plan]: {self._flaw}\n")
        return web.Response(body=image.content, content_type=image.content_type)


def _read_image(path: Path, area: tuple[float, ...] | None) -> _Image:
    with path.open("rb") as file:
        content = file.read(PLAN_BYTES_MAX + 1)
    if len(content) > PLAN_BYTES_MAX:
        raise ValueError(f"has over {PLAN_BYTES_MAX // MIB} MiB")
    if area is None:
        from flockmq.features.http.page.nav2_map import read_map  # noqa: PLC0415 - few devices need YAML

        png, area = read_map(content, path.parent)
        return _Image(png, "image/png", area)
    for start, content_type in _TYPES.items():
        if content.startswith(start):
            return _Image(content, content_type, area)
    raise ValueError("is not a PNG or JPEG image; for a Nav2 map, specify its YAML file")
