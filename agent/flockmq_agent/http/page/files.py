"""Serves the files of the page such that browsers load them once.

index.html is loaded each time. It names the others below the version of them all, and browsers keep those until another
release has other ones. `page/main.js` in it becomes `page/{version}/main.js`.
"""

from __future__ import annotations

import gzip
from functools import cached_property
from hashlib import blake2b
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from aiohttp import hdrs, web

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes

__all__ = ["FILES", "PageFiles"]

FILES: Final = Path(__file__).parent / "browser"
_FIRST: Final = "index.html"
_TYPES: Final = {".html": "text/html", ".css": "text/css", ".js": "text/javascript"}
_KEPT: Final = "private, max-age=31536000, immutable"


class _Files(NamedTuple):
    version: str
    compressed: dict[str, bytes]
    """By name."""


class PageFiles:
    """The files of the page, compressed when somebody first opens it."""

    def add_to(self, routes: HttpRoutes) -> None:
        """Add the routes."""
        routes.add("GET", "/", self._send)
        routes.add("GET", "/page/{version}/{name}", self._send)

    @cached_property
    def _files(self) -> _Files:
        found = {path.name: path.read_bytes() for path in FILES.iterdir() if path.suffix in _TYPES}
        version = blake2b(repr(sorted(found.items())).encode(), digest_size=8).hexdigest()
        found[_FIRST] = found[_FIRST].replace(b'="page/', f'="page/{version}/'.encode())
        return _Files(version, {name: gzip.compress(text) for name, text in found.items()})

    async def _send(self, request: web.Request) -> web.Response:
        asked = request.match_info
        name = asked.get("name", _FIRST)
        content = self._files.compressed.get(name)
        if content is None or asked.get("version", self._files.version) != self._files.version:
            raise web.HTTPNotFound(text="this file is not part of the page; load the page again\n")
        headers: dict[str, str] = {hdrs.VARY: hdrs.ACCEPT_ENCODING}
        if "name" in asked:
            headers[hdrs.CACHE_CONTROL] = _KEPT
        if "gzip" in request.headers.get(hdrs.ACCEPT_ENCODING, ""):
            headers[hdrs.CONTENT_ENCODING] = "gzip"
        else:
            content = gzip.decompress(content)
        content_type = _TYPES[Path(name).suffix]
        return web.Response(
            body=content, content_type=content_type, charset="utf-8", headers=headers
        )
