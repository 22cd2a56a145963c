"""Chooses the ports of a demo's devices. A port in use raises `PortUnavailableError` with advice.

The devices have consecutive plain ports. Their other ports are at fixed offsets from these.
"""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING, Final

from flockmq_broker.api.errors import FlockmqError

if TYPE_CHECKING:
    from collections.abc import Sequence

HOST: Final = "127.0.0.1"
PORT: Final = 18831
TLS_PORT_OFFSET: Final = 100
"""Offset from a device's plain port to its TLS port, which its neighbours use."""
HTTP_PORT_OFFSET: Final = 5
"""Offset from a device's plain port to the port of its web page."""
AMQTT_PORT_OFFSET: Final = 105
"""Offset from a device's plain port to the port of its amqtt, in the hall."""
PORTS_APART: Final = 10
"""Offset between the first ports of two demos on one machine."""
PORT_MAX: Final = 65_535


class PortUnavailableError(FlockmqError):
    """A port that the demo needs is not available."""


def first_port(
    devices: Sequence[str], requested_port: int | None, page_offset: int = HTTP_PORT_OFFSET
) -> int:
    """Return the plain port of the first device: the wanted one, or else the first from PORT on with enough room.

    Raises:
        PortUnavailableError: A port is invalid or in use.
    """
    errors = []
    for port in (
        range(PORT, PORT + TLS_PORT_OFFSET, PORTS_APART)
        if requested_port is None
        else (requested_port,)
    ):
        try:
            for index, name in enumerate(devices):
                for offset in (0, TLS_PORT_OFFSET, page_offset):
                    _check(port + index + offset, name, len(devices))
        except PortUnavailableError as error:
            errors.append(error)
        else:
            return port
    raise errors[0]


def amqtt_port(plain_port: int) -> int:
    """Return the port for a device's amqtt; 0, for any free one, if the usual one is invalid or in use."""
    usual = plain_port + AMQTT_PORT_OFFSET
    return usual if is_free(usual) else 0


def is_free(port: int) -> bool:
    """Return whether a device could listen at a port."""
    try:
        _check(port, "a device", 1)
    except PortUnavailableError:
        return False
    return True


def _check(port: int, name: str, devices: int) -> None:
    if not 0 < port <= PORT_MAX:
        raise PortUnavailableError(
            f"{port} is not a valid port; choose --port between 1 and {PORT_MAX - TLS_PORT_OFFSET - devices + 1}"
        )
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
            probe.listen()
        except OSError as error:
            raise PortUnavailableError(
                f"port {port} of {HOST}, which {name} needs, is not available ({error.strerror}); "
                f"`ss -ltnp 'sport = :{port}'` shows which program uses it: stop that program, "
                "or choose other ports with --port"
            ) from None
