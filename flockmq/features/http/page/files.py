"""Serves the page's static files under versioned URLs, so that browsers load them only once.

index.html is never cached. It refers to the other files by a URL that contains a hash of all files: `page/main.js`
becomes `page/{version}/main.js`. Browsers cache these until a release changes any file.

The scripts in the folder `browser/` of each optional feature are served beside the others, and run before main.js.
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

FILES: Final = Path(__file__).parent / "browser"
_FEATURES: Final = Path(__file__).parents[2]
_INDEX: Final = "index.html"
_MAIN_SCRIPT: Final = b'<script type="module" src="page/main.js"></script>'
_TYPES: Final = {".html": "text/html", ".css": "text/css", ".js": "text/javascript"}
_CACHE_FOREVER: Final = "private, max-age=31536000, immutable"


class _Files(NamedTuple):
    version: str
    compressed: dict[str, bytes]
    """The gzipped content, by file name."""


class PageFiles:
    """The page's static files, which are read and compressed on first use."""

    def add_to(self, routes: HttpRoutes) -> None:
        """Add the routes."""
        routes.add("GET", "/", self._send)
        routes.add("GET", "/page/{version}/{name}", self._send)

    @cached_property
    def _files(self) -> _Files:
        contents = {
            path.name: path.read_bytes() for path in FILES.iterdir() if path.suffix in _TYPES
        }
        # Without these links, each module would wait for the one that imports it.
        modules = sorted(name for name in contents if name.endswith(".js"))
        links = "".join(f'<link rel="modulepreload" href="page/{name}">' for name in modules)
        contents[_INDEX] = contents[_INDEX].replace(_MAIN_SCRIPT, _MAIN_SCRIPT + links.encode())
        for path in sorted(_FEATURES.glob("*/browser/*.js")):
            contents[path.name] = path.read_bytes().replace(b'"../../http/page/browser/', b'"./')
            tag = _MAIN_SCRIPT.replace(b"main.js", path.name.encode())
            contents[_INDEX] = contents[_INDEX].replace(_MAIN_SCRIPT, tag + _MAIN_SCRIPT)
        version = blake2b(repr(sorted(contents.items())).encode(), digest_size=8).hexdigest()
        contents[_INDEX] = contents[_INDEX].replace(b'="page/', f'="page/{version}/'.encode())
        return _Files(version, {name: gzip.compress(text) for name, text in contents.items()})

    async def _send(self, request: web.Request) -> web.Response:
        params = request.match_info
        name = params.get("name", _INDEX)
        content = self._files.compressed.get(name)
        if content is None or params.get("version", self._files.version) != self._files.version:
            raise web.HTTPNotFound(
                text="this file is not part of the dashboard; reload the dashboard\n"
            )
        headers: dict[str, str] = {hdrs.VARY: hdrs.ACCEPT_ENCODING}
        if "name" in params:
            headers[hdrs.CACHE_CONTROL] = _CACHE_FOREVER
        if "gzip" in request.headers.get(hdrs.ACCEPT_ENCODING, ""):
            headers[hdrs.CONTENT_ENCODING] = "gzip"
        else:
            content = gzip.decompress(content)
        content_type = _TYPES[Path(name).suffix]
        return web.Response(
            body=content, content_type=content_type, charset="utf-8", headers=headers
        )
