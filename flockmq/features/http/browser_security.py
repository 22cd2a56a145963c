"""Browser security: defences against cross-site requests (CSRF), DNS rebinding and script injection (XSS).

A foreign page can make a browser send requests to a device on the same machine or network. Such requests are refused on
the basis of `Origin` and `Sec-Fetch-Site`. With DNS rebinding, the foreign page's host name resolves to the
device, so the browser treats both as one site. The `Host` header then holds the foreign name, and the request is
refused too. IP addresses are always accepted, because they cannot be rebound. Of these headers, programs other than
browsers send only `Host`.

Source: the Fetch standard for request headers; OWASP's HTTP Headers Cheat Sheet for response headers.
"""

from __future__ import annotations

import ipaddress
import socket
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from aiohttp import hdrs, web

from flockmq_agent.core.config.addresses import AddressError, parse_address

if TYPE_CHECKING:
    from collections.abc import Iterable

RESPONSE_HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; "
        "base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
    ),
    "X-Content-Type-Options": "nosniff",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
}
"""Security headers of every response. Scripts and styles are separate files, so browsers run nothing inline."""


def add_headers(response: web.StreamResponse) -> None:
    """Add the headers that every response has."""
    response.headers.update(RESPONSE_HEADERS)
    response.headers.setdefault(hdrs.CACHE_CONTROL, "no-store")


class BrowserRules:
    """Decides which browser requests are accepted.

    Args:
        device: The device's id, which is also a host name in container networks and in mDNS.
        host: The address that the server listens on.
        more_names: Host names under which a reverse proxy serves the device.
    """

    def __init__(self, device: str, host: str, more_names: Iterable[str] = ()) -> None:
        machine = socket.gethostname().lower()
        names = (device, machine.partition(".")[0])
        self._names = {"localhost", host, machine, *names, *(f"{name}.local" for name in names)}
        self._names.update(name.lower().rstrip(".") for name in more_names)

    def check(self, request: web.Request, more_names: Iterable[str] = ()) -> None:
        """Check the host name and the origin of a request.

        Args:
            request: The request.
            more_names: Additional host names of this device.

        Raises:
            web.HTTPException: The request is addressed to another host, or a foreign page has sent it.
        """
        host = request.headers.get(hdrs.HOST)
        if host is None:  # only HTTP/1.0 allows this, and no browser uses it
            if request.version >= (1, 1):
                raise web.HTTPBadRequest(text="the request has no Host header\n")
        elif not self._is_own(host, more_names):
            raise web.HTTPMisdirectedRequest(
                text="this device is not known under the host name in the address; use its IP address, or add the "
                "name to `names` in [http] of device.toml\n"
            )
        if _is_foreign(request, host or ""):
            raise web.HTTPForbidden(text="pages of other websites may not use this device\n")

    def _is_own(self, host: str, more_names: Iterable[str]) -> bool:
        name = _name_in(host)
        return name is not None and (not name or name in self._names or name in more_names)


@lru_cache(maxsize=64)
def _name_in(host: str) -> str | None:
    """Return the name in a Host header: empty for an IP address, None if invalid. Cached, as headers repeat."""
    try:
        name = parse_address(host).host
    except AddressError:
        return None
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return name
    return ""


def _is_foreign(request: web.Request, host: str) -> bool:
    """Return whether a request is cross-site. Following a link to this device is allowed."""
    origin = request.headers.get(hdrs.ORIGIN)
    if origin is not None:
        return not host or origin.partition("://")[2].lower() != host.lower()
    site = request.headers.get("Sec-Fetch-Site", "none")
    follows_link = (
        request.headers.get("Sec-Fetch-Mode") == "navigate" and request.method == hdrs.METH_GET
    )
    return site not in {"none", "same-origin"} and not follows_link
