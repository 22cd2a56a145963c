#!/usr/bin/env python3
"""`with-simulator SCRIPT ARGUMENT...`: runs a swarm's agent or its shared simulator, and connects the two.

Both expect the other at a port of 127.0.0.1, as in `swarm run`, but their containers have no network. A child process
therefore forwards the connections: from the agent's port to a Unix socket in a shared volume, and from there to the
simulator's port. Sharing the simulator's network would do the same, but an agent then stays cut off after the simulator
has restarted.

If the folder has no simulator, an agent runs without that child, and the simulator's container exits at once.
This program runs in the agents' image, so it uses only the standard library.
"""

import os
import socket
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

SIMULATOR: Final = "shared_simulator.py"
SOCKET: Final = "/run/amqtt/simulator"
PORT: Final = 1900
"""Any port is free, since each container has a 127.0.0.1 of its own."""
CONNECT_S: Final = 30.0
"""How long a connection waits for a simulator that is starting: as long as for a device (`share-amqtt.sh`)."""
RETRY_S: Final = 0.1
READ_BYTES: Final = 65_536

Address = str | tuple[str, int]
"""The path of a Unix socket, or a host and a port."""


def socket_for(address: Address) -> socket.socket:
    """Return a new socket that can listen at an address or connect to it."""
    if isinstance(address, str):
        return socket.socket(socket.AF_UNIX)
    tcp = socket.socket()
    tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return tcp


def listen(address: Address) -> socket.socket:
    """Listen at an address, in place of an earlier process."""
    if isinstance(address, str):
        Path(address).unlink(missing_ok=True)
    server = socket_for(address)
    server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    server.bind(address)
    server.listen()
    return server


def copy(source: socket.socket, target: socket.socket) -> None:
    """Copy one direction of a connection, and pass on its end."""
    with suppress(OSError):
        while data := source.recv(READ_BYTES):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_WR)


def forward(client: socket.socket, target: Address) -> None:
    """Forward one connection to an address, once something listens there."""
    deadline_s = time.monotonic() + CONNECT_S
    with client, socket_for(target) as server:
        while server.connect_ex(target):
            if time.monotonic() > deadline_s:
                sys.stderr.write(
                    f"{SIMULATOR} does not listen at FLOCKMQ_SIMULATOR_PORT; see `docker compose logs simulator`\n"
                )
                return
            time.sleep(RETRY_S)
        answering = threading.Thread(target=copy, args=(server, client), daemon=True)
        answering.start()
        copy(client, server)
        answering.join()


def serve(server: socket.socket, target: Address) -> NoReturn:
    """Forward all connections of a listening socket."""
    while True:
        client, _ = server.accept()
        threading.Thread(target=forward, args=(client, target), daemon=True).start()


def main(script: Path, arguments: list[str]) -> None:
    """Become the script, so that it gets the container's signals. The child ends with the container."""
    is_simulator = script.name == SIMULATOR
    if script.with_name(SIMULATOR).is_file():
        port = "127.0.0.1", PORT
        with listen(SOCKET if is_simulator else port) as server:
            if not os.fork():
                serve(server, port if is_simulator else SOCKET)
        os.environ["FLOCKMQ_SIMULATOR_PORT"] = str(PORT)
    elif is_simulator:
        return
    os.execv(sys.executable, [sys.executable, script, *arguments])  # noqa: S606 - the Compose file names the script


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
