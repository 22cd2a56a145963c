"""HTTP servers for tests, on nodes without an agent, and a client of the fewest parts."""

import asyncio
import base64
import contextlib
import json
from typing import NamedTuple

from flockmq.features.http.port import HttpPort
from flockmq.features.http.server import HttpServer
from flockmq_agent.core.config.device_config import HttpConfig
from tests.broker.node.fleet import start

NAMES = ("flock.Example.org",)
"""Names by which a reverse proxy serves it."""


class ServerAtPort(HttpPort):
    """A port with its server."""

    def __init__(self, config, node, routes):
        async def load():
            return HttpServer(config, node, routes)

        super().__init__(config, node.device, load)

    @property
    def port(self):
        return self.number

    @property
    def _bodies(self):
        return self._server._bodies


@contextlib.asynccontextmanager
async def serving(directory, *routes, host="127.0.0.1", port=0, **options):
    """Start a node `a` with an HTTP server that has these routes."""
    node = await start("a", directory, **options)
    server = ServerAtPort(HttpConfig(host=host, port=port, names=NAMES), node, routes)
    try:
        await server.start()
        yield server
    finally:
        await server.stop()
        await node.stop()


class Answer(NamedTuple):
    """An answer to a request."""

    status: int
    headers: dict[str, str]
    """By lower-case name."""
    body: bytes

    @property
    def json(self):
        """Return the body's JSON."""
        return json.loads(self.body)


def request_bytes(path="/", method="GET", headers=(), body=b"", host="127.0.0.1"):
    """Return a request as it is sent."""
    fields = {"Host": host, **dict(headers)}
    if body and "Content-Length" not in fields:
        fields["Content-Length"] = len(body)
    lines = [
        f"{method} {path} HTTP/1.1",
        *(f"{k}: {v}" for k, v in fields.items() if v is not None),
    ]
    return "\r\n".join([*lines, "", ""]).encode() + body


async def read_answer(reader, *, has_body=True):
    """Read one answer; None if the connection was closed before it."""
    try:
        head = await reader.readuntil(b"\r\n\r\n")
    except (asyncio.IncompleteReadError, ConnectionError):
        return None
    first, *lines = head.decode().strip().split("\r\n")
    headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
    body = await reader.readexactly(int(headers.get("content-length", 0)) * has_body)
    return Answer(int(first.split()[1]), headers, body)


async def ask(server, path="/", method="GET", *, ssl=None, **options):
    """Send one request on a connection of its own, and return the answer."""
    reader, writer = await asyncio.open_connection(
        "127.0.0.1", server.port, ssl=ssl, server_hostname="a" if ssl else None
    )
    try:
        writer.write(request_bytes(path, method, **options))
        return await read_answer(reader, has_body=method != "HEAD")
    finally:
        writer.transport.abort()


def login(name, password):
    """Return the header of HTTP Basic."""
    return {"Authorization": "Basic " + base64.b64encode(f"{name}:{password}".encode()).decode()}
