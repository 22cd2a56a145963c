"""Reads the bodies of requests before their handlers are called, within limits.

A handler thus never waits for a slow client, and holds nothing for one that stops half way. Bodies above the usual size
share a budget: further ones are answered with 503 until there is room.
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

__all__ = ["Bodies", "body_of"]

BODY: Final = web.RequestKey("flockmq-body", bytes)


def body_of(request: web.Request) -> bytes:
    """Return the body of a request; it may be empty."""
    body: bytes = request.get(BODY, b"")
    return body


class Bodies:
    """The bodies that one server holds."""

    def __init__(self) -> None:
        self._large_bytes = 0

    async def read(self, request: web.Request, bytes_max: int) -> int:
        """Read the body of a request. Returns what to `release` when the request was handled.

        Raises:
            web.HTTPException: The body is too long, malformed or too slow, or finds no room.
        """
        if not request.body_exists:
            return 0
        held = 0
        try:
            held = self._hold(0, request.content_length or 0, bytes_max)
            loop = asyncio.get_running_loop()
            started_s, body = loop.time(), bytearray()
            async with asyncio.timeout(BODY_S) as deadline:
                while not request.content.at_eof():
                    if body:
                        deadline.reschedule(started_s + BODY_S + len(body) / BODY_BYTES_PER_S_MIN)
                    body += await request.content.readany()
                    held = self._hold(held, len(body), bytes_max)
            request[BODY] = bytes(body)
        except BaseException as error:
            self.release(held)
            if isinstance(error, TimeoutError):
                text = "the body of the request came too slowly\n"
                raise web.HTTPRequestTimeout(text=text) from None
            if isinstance(error, OSError | web.RequestPayloadError):
                encoding = request.headers.get(hdrs.CONTENT_ENCODING)
                unlike = (
                    f", or not {encoding!r:.40} as its Content-Encoding says" if encoding else ""
                )
                text = f"the body of the request is incomplete or malformed{unlike}\n"
                raise web.HTTPBadRequest(text=text) from None
            raise
        return held

    def release(self, held: int) -> None:
        """Make room for others."""
        self._large_bytes -= held

    def _hold(self, held: int, size: int, bytes_max: int) -> int:
        """Hold a body that has grown to a size. Returns what is held for it.

        Raises:
            web.HTTPException: It is too long, or there is no room.
        """
        if size > bytes_max:
            raise web.HTTPRequestEntityTooLarge(bytes_max, size)
        if size <= max(held, BODY_BYTES_MAX):
            return held
        if self._large_bytes + size - held > LARGE_BODIES_BYTES_MAX:
            raise web.HTTPServiceUnavailable(
                text="the device has too many large requests; try again\n",
                headers={hdrs.RETRY_AFTER: "1"},
            )
        self._large_bytes += size - held
        return size
