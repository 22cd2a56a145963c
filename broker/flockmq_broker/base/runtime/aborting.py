"""Keeps the kernel from delivering the data of a connection that was given up.

A transport's `abort` discards only the transport's own buffer. The kernel goes on resending its buffer for minutes, so
an old message could arrive when the network returns, after a newer one that has taken another way.
"""

import asyncio
import fcntl
import socket
import struct
import sys
import termios
from contextlib import suppress
from typing import Final

_CLOSED: Final = OSError, ValueError, AttributeError
"""What a transport or its socket raises once it is closed, or if the system lacks an option."""


def unacknowledged_bytes(transport: asyncio.BaseTransport) -> int:
    """Return how much of the kernel's buffer the peer has not acknowledged; 0 if that is unknown."""
    with suppress(*_CLOSED):
        descriptor = transport.get_extra_info("socket").fileno()
        return int.from_bytes(fcntl.ioctl(descriptor, termios.TIOCOUTQ, bytes(4)), sys.byteorder)
    return 0


def abort(transport: asyncio.Transport) -> None:
    """Close at once, and deliver nothing later. The peer sees a reset only if data is lost that way."""
    if sys.platform != "linux" or unacknowledged_bytes(transport):
        discard_at_close(transport)
    transport.abort()


def discard_at_close(transport: asyncio.BaseTransport) -> None:
    """Make any close discard the kernel's buffer, also that of a killed process."""
    with suppress(*_CLOSED):
        _set_linger(transport, is_on=True)


def deliver_briefly_at_close(transport: asyncio.BaseTransport, within_s: float) -> None:
    """Undo `discard_at_close`. Linux still gives up once data has been unacknowledged for `within_s`."""
    with suppress(*_CLOSED):
        _set_linger(transport, is_on=False)
        option = socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, round(within_s * 1000)
        transport.get_extra_info("socket").setsockopt(*option)


def _set_linger(transport: asyncio.BaseTransport, *, is_on: bool) -> None:
    linger = struct.pack("ii", is_on, 0)
    transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
