"""Serves camera images, with access control.

    GET  /pictures/{sensor}            the newest image of a sensor of this device
    GET  /pictures/{device}/{sensor}   the newest image that another device has published
    GET  /pictures/{name}.jpg          a stored image of an object
    POST /page/pictures                the list of available images, for the page
    POST /page/camera                  the present frame of a camera's live view, of this device or of another

With `pictures = "device"`, only programs on this machine get images; requests through a reverse proxy are not treated
as local. With "fleet", every admitted client gets them.
"""

from __future__ import annotations

import ipaddress
import time
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec
from aiohttp import web

from flockmq.features.cameras.images.limits import (
    SENT_SIDE_MAX,
    SIDE_MAX,
)
from flockmq.features.cameras.images.live import LiveFrames, LiveRequest, fetch_frame
from flockmq.features.http.client import client_of
from flockmq.features.http.page.cameras.calibrating import send_calibration
from flockmq.features.http.page.cameras.camera_settings import send_camera_settings
from flockmq.features.http.page.cameras.received_images import ReceivedImages
from flockmq.features.http.page.requests import check_read_access, read_query
from flockmq_agent.core.config.addresses import AddressError, parse_address
from flockmq_agent.core.interfaces.http_routes import RouteAccess
from flockmq_agent.core.parts.base import Part
from flockmq_broker.api.errors import CallError, CallFailed, Refused

if TYPE_CHECKING:
    from flockmq.features.cameras.images.live import LiveFrame
    from flockmq.features.cameras.images.part import ImagesPart
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes
    from flockmq_agent.core.parts.context import PartContext

FORWARDED: Final = ("Forwarded", "X-Forwarded-For", "X-Real-IP", "Via")
"""Headers that reverse proxies add."""


class _CameraQuery(LiveRequest, frozen=True, kw_only=True):
    device: str
    small: bool = False
    """Whether a small frame is enough."""


class ImageRoutes(Part):
    """The part that serves images on a device with `[http]`."""

    def __init__(self, context: PartContext) -> None:
        node, http = context.node, context.config.http
        assert http is not None, "there is [http]"
        self._device = node.device
        self._calls = context.calls
        self._fetched = LiveFrames()
        self._own = _own_images(context)
        self._proxy_names = {name.lower().rstrip(".") for name in http.names}
        self._received = context.parts.require(ReceivedImages).newest

    def routes(self, routes: HttpRoutes) -> None:
        """Add the routes."""
        routes.add("GET", r"/pictures/{name:[^/]+\.jpg}", self._send_stored)
        routes.add("GET", "/pictures/{sensor}", self._send_newest)
        routes.add("GET", "/pictures/{device}/{sensor}", self._send_received)
        routes.add("POST", "/page/pictures", self._list, access=RouteAccess.READ)
        routes.add("POST", "/page/camera", self._send_live, access=RouteAccess.READ)
        routes.add("POST", "/page/camera-settings", send_camera_settings, access=RouteAccess.READ)
        routes.add(
            "POST",
            "/page/calibrate",
            partial(send_calibration, self._calls),
            access=RouteAccess.ACT,
        )

    async def _send_newest(self, request: web.Request) -> web.Response:
        sensor = request.match_info["sensor"]
        own = self._allowed(request, sensor)
        jpeg = await own.newest(sensor)
        if jpeg is None:
            raise web.HTTPNotFound(text=f"{sensor} has no image yet\n")
        return _answer(jpeg)

    async def _send_stored(self, request: web.Request) -> web.Response:
        name = request.match_info["name"]
        own = self._allowed(request, name.split("_")[1] if name.count("_") == 3 else "")
        jpeg = await own.read(name)
        if jpeg is None:
            raise web.HTTPNotFound(text="this image was deleted, or never existed\n")
        return _answer(jpeg)

    async def _send_received(self, request: web.Request) -> web.Response:
        check_read_access(client_of(request))
        device, sensor = request.match_info["device"], request.match_info["sensor"]
        if device == self._device:
            return await self._send_newest(request)
        return _answer(self._received_image(device, sensor))

    async def _send_live(self, request: web.Request) -> web.Response:
        """Send a frame as JSON, with its image in Base64; no content if the client has the present one."""
        query = read_query(request, _CameraQuery)
        if query.device == self._device:
            own = self._allowed(request, query.sensor)
            frame = await own.live(query.sensor, SENT_SIDE_MAX if query.small else SIDE_MAX)
        else:
            check_read_access(client_of(request))
            frame = await self._fetch(query.device, query.sensor)
        if frame is None or frame.view.frame == query.after:
            return web.Response(status=web.HTTPNoContent.status_code)
        return web.Response(body=msgspec.json.encode(frame), content_type="application/json")

    async def _fetch(self, device: str, sensor: str) -> LiveFrame | None:
        """Return the present frame of another device's camera.

        Raises:
            web.HTTPException: The camera publishes no images, or its device gives no frame.
        """
        self._received_image(device, sensor)
        try:
            fetch = partial(fetch_frame, self._calls, device, sensor)
            return await self._fetched.get((device, sensor), fetch)
        except (CallError, Refused, ValueError) as error:
            has_no_service = isinstance(error, CallFailed) and error.kind == "no-service"
            why = "it keeps no images" if has_no_service else error
            raise web.HTTPBadGateway(text=f"{device} sends no live view: {why}\n") from None

    def _received_image(self, device: str, sensor: str) -> bytes:
        """Return the last image that another device has published. Raises web.HTTPNotFound."""
        received_image = self._received.get((device, sensor))
        if received_image is None:
            raise web.HTTPNotFound(
                text=f'{device} has published no image from {sensor}; for that, the camera needs pictures = "fleet"\n'
            )
        return received_image.jpeg

    async def _list(self, request: web.Request) -> web.Response:
        """List the cameras and the stored images that the client may see."""
        check_read_access(client_of(request))
        now_ns, own = time.monotonic_ns(), self._own
        cameras: list[dict[str, Any]] = [
            {
                "device": device,
                "sensor": sensor,
                "age": (now_ns - received_image.received_ns) // 1_000_000,
            }
            for (device, sensor), received_image in self._received.items()
        ]
        stored_images: list[dict[str, Any]] = []
        if own is not None:
            shown = [name for name in own.sensors if self._may_see(request, own, name)]
            cameras += [
                {"device": self._device, "sensor": name, "age": 0, "own": True} for name in shown
            ]
            stored_images = [
                image._asdict() for image in await own.stored_images() if image.sensor in shown
            ]
        cameras.sort(key=lambda camera: (camera["device"], camera["sensor"]))
        return web.json_response({"cameras": cameras, "kept": stored_images})

    def _allowed(self, request: web.Request, sensor: str) -> ImagesPart:
        """Return this device's images if the client may see those of `sensor`.

        Raises:
            web.HTTPException: Access is denied, or the sensor has no images.
        """
        check_read_access(client_of(request))
        if self._own is None or sensor not in self._own.sensors:
            raise web.HTTPNotFound(
                text='there are no such images; set pictures = "device" in [sensor] of a camera\n'
            )
        if not self._may_see(request, self._own, sensor):
            raise web.HTTPForbidden(
                text=f'images from {sensor} do not leave the device; its owner can set pictures = "fleet"\n'
            )
        return self._own

    def _may_see(self, request: web.Request, own: ImagesPart, sensor: str) -> bool:
        return own.sensors[sensor].access == "fleet" or self._is_local(request)

    def _is_local(self, request: web.Request) -> bool:
        """Return whether a request comes from a program or browser on this machine."""
        try:
            peer = ipaddress.ip_address((request.remote or "").partition("%")[0])
            name = parse_address(request.host).host.lower().rstrip(".")
        except (ValueError, AddressError):
            return False
        is_forwarded = any(header in request.headers for header in FORWARDED)
        mapped = getattr(peer, "ipv4_mapped", None) or peer
        return mapped.is_loopback and not is_forwarded and name not in self._proxy_names


def _own_images(context: PartContext) -> ImagesPart | None:
    """Return the part that has the images of the device's own sensors, if they offer any."""
    if not context.has_images:
        return None
    from flockmq.features.cameras.images.part import ImagesPart  # noqa: PLC0415 - other devices lack this part

    return context.parts.require(ImagesPart)


def _answer(jpeg: bytes) -> web.Response:
    return web.Response(body=jpeg, content_type="image/jpeg")
