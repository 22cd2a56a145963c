"""Sets TCP_QUICKACK, so that the kernel acknowledges received data at once. Linux only; elsewhere nothing happens.

A client with Nagle's algorithm (paho's default) holds its next small packet until the previous packet is acknowledged,
and a receiver with nothing to send delays that ACK by 40 ms. 500 QoS 1 publishes of such a client take 1.0 s without
this option, and 0.06 s with it (measured).

This matters most for QoS 1, whose PUBACK waits for the disk: each message of such a client would wait for the disk too.

The option lasts until this side sends something: the kernel then expects the next reply to carry the acknowledgement.
So it is set once after each write, and reads from a client that only publishes need no further call (they are
acknowledged within 0.1 ms, measured on Linux 6.18).
"""

import asyncio
import ctypes
import socket
from typing import Final

from flockmq_broker.base.runtime.libc import libc

_QUICKACK: Final[int | None] = getattr(socket, "TCP_QUICKACK", None)
_ON: Final = ctypes.byref(ctypes.c_int(1))


def descriptor_of(transport: asyncio.BaseTransport) -> int:
    """Return the descriptor of a connection's socket; -1 if it has none."""
    sock = transport.get_extra_info("socket")
    return -1 if sock is None else int(sock.fileno())


def acknowledge_now(descriptor: int) -> None:
    """Send the pending acknowledgement, and do not delay others until something is sent."""
    if _QUICKACK is not None:
        # Call libc directly: the socket methods of Python and uvloop take up to 20 us after a pause. Errors are
        # ignored, since they mean that the socket has just been closed, or is not a TCP socket.
        libc().setsockopt(descriptor, socket.IPPROTO_TCP, _QUICKACK, _ON, 4)
