#!/usr/bin/env python3
"""`relay PORT=TARGET...`: lets programs on the Docker host use devices of a Compose fleet without a certificate.

A device admits other machines only with mutual TLS, and for a container the host is another machine. This program
accepts plain connections at each PORT. If the TARGET is `host:port`, it forwards them over TLS with a certificate of
its own. It declares itself as a relay, so that a device with `[users]` still requires a login. A path is
the Unix socket of a device's amqtt (`share-amqtt.sh`).

Compose publishes the ports on the host's loopback only. That is not enough: other containers can reach the ports, and
before Docker Engine 28 so can machines in the host's network segment. The relay therefore checks each peer's address.

With FLOCKMQ_PRETEND=1, which a swarm's Compose file sets, the relay also sends the `go` whenever the simulated rovers
have restarted. It is the only service that keeps running and reaches all of them.
"""

import asyncio
import logging
import os
import socket
import ssl
import sys
from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

IDENTITY: Final = Path("/var/lib/flockmq/identity")
STARTER_IDENTITY: Final = Path("/var/lib/flockmq/starter")
TLS_PORT: Final = 8883
DOCKER_DESKTOP_HOST: Final = "192.168.65.1"
"""The address from which Docker Desktop forwards connections. Docker Engine uses the container's default gateway."""
RELAY_ALPN: Final = "flockmq-relay/1"
CONNECT_S: Final = 30.0
"""How long a client waits for a device that is starting. A start takes 5 s on two cores (measured)."""
RETRY_S: Final = 0.5
READ_BYTES: Final = 65_536

Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]
Dial = Callable[[], Awaitable[Stream]]

logger = logging.getLogger("relay")


def default_gateways(routes: str) -> set[str]:
    """Return the gateways of the default routes, given the text of /proc/net/route."""
    rows = [line.split() for line in routes.splitlines()[1:]]
    return {
        socket.inet_ntoa(int(gateway, 16).to_bytes(4, sys.byteorder))
        for _, destination, gateway, *_ in rows
        if int(destination, 16) == 0
    }


async def connect(dial: Dial) -> Stream:
    """Connect to the device, and wait for it if it does not listen yet.

    Raises:
        OSError: The device did not answer within CONNECT_S, or TLS failed.
    """
    async with asyncio.timeout(CONNECT_S):
        while True:
            with suppress(ConnectionRefusedError, FileNotFoundError, socket.gaierror):
                return await dial()
            await asyncio.sleep(RETRY_S)


async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    """Copy one direction of a connection until it ends, then close the target."""
    with closing(target), suppress(OSError):
        while data := await source.read(READ_BYTES):
            target.write(data)
            await target.drain()


async def join(one: Stream, other: Stream) -> None:
    """Copy both directions between two connections until they end."""
    await asyncio.gather(copy(one[0], other[1]), copy(other[0], one[1]))


async def forward(
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    *,
    target: str,
    dial: Dial,
    hosts: set[str],
) -> None:
    """Forward one connection to the device, if it comes from one of the addresses in `hosts`."""
    with closing(writer):
        peer = writer.get_extra_info("peername")[0]
        if peer not in hosts:
            logger.warning("refused a connection from %s, which is not the Docker host", peer)
            return
        try:
            device = await connect(dial)
        except OSError as error:
            logger.warning("cannot connect to %s: %s", target, str(error) or "no answer")
            return
        await join((reader, writer), device)


def dialler(target: str, tls: ssl.SSLContext) -> Dial:
    """Return a function that connects to a Unix socket, or with TLS to `host:port`."""
    if target.startswith("/"):
        return partial(asyncio.open_unix_connection, target)
    host, port = target.split(":")
    return partial(asyncio.open_connection, host, int(port), ssl=tls)


async def send_go(targets: Iterable[str]) -> None:
    """Start the simulated rovers among the targets, until the process is stopped."""
    from flockmq.cli.apps.demo.starter import start_robots  # noqa: PLC0415 - other fleets save its memory

    devices = sorted({target.partition(":")[0] for target in targets if ":" in target})
    logger.info("sends the `go` once each of these has answered: %s", ", ".join(devices))
    await start_robots({device: (device, TLS_PORT) for device in devices}, STARTER_IDENTITY)


async def serve(targets: dict[int, str]) -> None:
    """Forward each port to its target until the process is stopped."""
    tls = ssl.create_default_context(cafile=IDENTITY / "ca.pem")
    tls.load_cert_chain(IDENTITY / "own.pem", IDENTITY / "own.key")
    tls.set_alpn_protocols([RELAY_ALPN])
    routes = await asyncio.to_thread(Path("/proc/net/route").read_text)
    hosts = default_gateways(routes) | {DOCKER_DESKTOP_HOST}
    async with asyncio.TaskGroup() as servers:
        for own_port, target in targets.items():
            handler = partial(forward, target=target, dial=dialler(target, tls), hosts=hosts)
            server = await asyncio.start_server(handler, "0.0.0.0", own_port)  # noqa: S104 - `forward` checks the peer
            servers.create_task(server.serve_forever())
            logger.info("forwards port %d to %s", own_port, target)
        if os.environ.get("FLOCKMQ_PRETEND") == "1" and await asyncio.to_thread(
            STARTER_IDENTITY.exists
        ):
            servers.create_task(send_go(targets.values()))


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    pairs = (argument.split("=") for argument in sys.argv[1:])
    with suppress(KeyboardInterrupt):
        asyncio.run(serve({int(port): target for port, target in pairs}))
