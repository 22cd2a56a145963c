"""Passes the page's questions about a self-calibration to the camera's device.

POST /page/calibrate   starts a calibration, or returns its progress; operators only
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from flockmq.features.cameras.calibration.service import (
    SERVICE,
    CalibrationProgress,
    CalibrationRequest,
)
from flockmq.features.http.client import client_of
from flockmq.features.http.page.requests import check_read_access, read_query
from flockmq_broker.api.errors import CallError, Refused
from flockmq_broker.api.topics import Id  # noqa: TC001 - msgspec reads the annotations

if TYPE_CHECKING:
    from flockmq_broker.api.node import RpcEndpoint


class _Query(CalibrationRequest, frozen=True, kw_only=True):
    device: Id


async def send_calibration(calls: RpcEndpoint, request: web.Request) -> web.Response:
    """Answer with a `CalibrationProgress`."""
    check_read_access(client_of(request))
    query = read_query(request, _Query)
    try:
        answer = await calls.call(query.device, SERVICE, msgspec.json.encode(query))
        progress = msgspec.json.decode(answer, type=CalibrationProgress)
    except (CallError, Refused, ValueError) as error:
        raise web.HTTPBadGateway(
            text=f"{query.device} cannot calibrate its camera: {error}\n"
        ) from None
    return web.json_response(msgspec.to_builtins(progress))
