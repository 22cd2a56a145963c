"""Reads request bodies in full before their handlers are called, within limits of size and time.

A handler thus never waits for a slow client, and holds no resources for a client that stops half way. Bodies above the
default size share a memory budget; while it is used up, further large requests get status 503.
"""

from __future__ import annotations

import asyncio
from typing import Final

from aiohttp import hdrs, web

from flockmq_agent.core.interfaces.http_limits import (
    BODY_BYTES_MAX,
    BODY_BYTES_PER_S_MIN,
    BODY_S,
    LARGE_BODIES_BYTES_MAX,
)
from flockmq_broker.api.runtime import time_limit

BODY: Final = web.RequestKey("flockmq-body", bytes)


def body_of(request: web.Request) -> bytes:
    """Return the body of a request; it may be empty."""
    body: bytes = request.get(BODY, b"")
    return body


class BodyReader:
    """Reads the request bodies of one server, and tracks the budget for large ones."""

    def __init__(self) -> None:
        self._large_bytes = 0

    async def read(self, request: web.Request, bytes_max: int) -> int:
        """Read the body of a request. Return the reserved bytes, to `release` once the request is handled.

        Raises:
            web.HTTPException: The body is too long, malformed or too slow, or the budget is used up.
        """
        if not request.body_exists:
            return 0
        reserved = 0
        try:
            reserved = self._reserve(0, request.content_length or 0, bytes_max)
            loop = asyncio.get_running_loop()
            started_s, body = loop.time(), bytearray()
            async with time_limit(BODY_S) as deadline:
                while not request.content.at_eof():
                    if body:
                        deadline.reschedule(started_s + BODY_S + len(body) / BODY_BYTES_PER_S_MIN)
                    body += await request.content.readany()
                    reserved = self._reserve(reserved, len(body), bytes_max)
            request[BODY] = bytes(body)
        except BaseException as error:
            self.release(reserved)
            if isinstance(error, TimeoutError):
                text = "the request body arrived too slowly\n"
                raise web.HTTPRequestTimeout(text=text) from None
            if isinstance(error, OSError | web.RequestPayloadError):
                encoding = request.headers.get(hdrs.CONTENT_ENCODING)
                unlike = (
                    f", or not {encoding!r:.40} as its Content-Encoding says" if encoding else ""
                )
                text = f"the body of the request is incomplete or malformed{unlike}\n"
                raise web.HTTPBadRequest(text=text) from None
            raise
        return reserved

    def release(self, reserved: int) -> None:
        """Return reserved bytes to the budget."""
        self._large_bytes -= reserved

    def _reserve(self, reserved: int, size: int, bytes_max: int) -> int:
        """Extend the reservation for a body that has grown to `size`. Return the bytes now reserved.

        Raises:
            web.HTTPException: The body is too long, or the budget is used up.
        """
        if size > bytes_max:
            raise web.HTTPRequestEntityTooLarge(bytes_max, size)
        if size <= max(reserved, BODY_BYTES_MAX):
            return reserved
        if self._large_bytes + size - reserved > LARGE_BODIES_BYTES_MAX:
            raise web.HTTPServiceUnavailable(
                text="the device has too many large requests; try again\n",
                headers={hdrs.RETRY_AFTER: "1"},
            )
        self._large_bytes += size - reserved
        return size
