"""Protects people whose browser is used against a device: by foreign pages, by rebound names, by injected scripts.

A page from elsewhere can make a browser send requests to a device on the same machine or network. They are refused by
their `Origin` and `Sec-Fetch-Site`. With DNS rebinding, the page's own host name leads to the device, and browsers take
both for one site. The `Host` of such a request is the foreign name, and refused too. IP addresses are always accepted,
since they cannot be rebound. Programs send none of these headers but `Host`.

Source: the Fetch standard for the headers; OWASP's HTTP Headers Cheat Sheet for the answers.
"""

from __future__ import annotations

import ipaddress
import socket
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from aiohttp import hdrs, web

from flockmq_agent.core.config.addresses import AddressInvalid, parse_address

if TYPE_CHECKING:
    from collections.abc import Iterable

__all__ = ["ANSWER_HEADERS", "BrowserRules", "add_headers"]

ANSWER_HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; "
        "base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
    ),
    "X-Content-Type-Options": "nosniff",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
}
"""On every answer. Scripts and styles come from files of their own; a browser runs nothing that stands in a page."""


def add_headers(response: web.StreamResponse) -> None:
    """Add the headers that every answer has."""
    response.headers.update(ANSWER_HEADERS)
    response.headers.setdefault(hdrs.CACHE_CONTROL, "no-store")


class BrowserRules:
    """Decides which requests of browsers are accepted.

    Args:
        device: The device's id, which is also a name in container networks and in mDNS.
        host: The address that the server listens on.
        more_names: Names by which a reverse proxy serves it.
    """

    def __init__(self, device: str, host: str, more_names: Iterable[str] = ()) -> None:
        machine = socket.gethostname().lower()
        names = (device, machine.partition(".")[0])
        self._names = {"localhost", host, machine, *names, *(f"{name}.local" for name in names)}
        self._names.update(name.lower().rstrip(".") for name in more_names)

    def check(self, request: web.Request, more_names: Iterable[str] = ()) -> None:
        """Check where a request comes from.

        Args:
            request: The request.
            more_names: Names of this device besides those that it always has.

        Raises:
            web.HTTPException: It is not for this device, or a foreign page has sent it.
        """
        host = request.headers.get(hdrs.HOST)
        if host is None:  # only HTTP/1.0 allows that, which no browser uses
            if request.version >= (1, 1):
                raise web.HTTPBadRequest(text="the request has no Host header\n")
        elif not self._is_own(host, more_names):
            raise web.HTTPMisdirectedRequest(
                text="this device is not known under the host name in the address; use its IP address, or add the "
                "name to `names` in [http] of device.toml\n"
            )
        if _is_foreign(request, host or ""):
            raise web.HTTPForbidden(text="pages of other sites may not use this device\n")

    def _is_own(self, host: str, more_names: Iterable[str]) -> bool:
        name = _name_in(host)
        return name is not None and (not name or name in self._names or name in more_names)


@lru_cache(maxsize=64)
def _name_in(host: str) -> str | None:
    """Return the name in a Host header; empty: it is an IP address, None: neither. Most requests repeat it."""
    try:
        name = parse_address(host).host
    except AddressInvalid:
        return None
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return name
    return ""


def _is_foreign(request: web.Request, host: str) -> bool:
    """Return whether another site's page has caused a request. Its links to this device are allowed."""
    origin = request.headers.get(hdrs.ORIGIN)
    if origin is not None:
        return not host or origin.partition("://")[2].lower() != host.lower()
    site = request.headers.get("Sec-Fetch-Site", "none")
    follows_link = (
        request.headers.get("Sec-Fetch-Mode") == "navigate" and request.method == hdrs.METH_GET
    )
    return site not in {"none", "same-origin"} and not follows_link
