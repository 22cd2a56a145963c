"""Options of TCP sockets that asyncio does not set: dual-stack listeners, no delay, and keep-alive probes.

Also reads what is left in the socket of a connection that has failed.

Options that the system does not know are left out.
"""

import asyncio
import contextlib
import fcntl
import os
import socket
import sys
import termios
from math import inf
from typing import Final

PROBE_AFTER_S: Final = 120
PROBE_EACH_S: Final = 30
PROBES_MAX: Final = 4
"""Together, a client without an MQTT keep-alive that has lost power is detected after four minutes. Mosquitto relies on
the system's default of two hours. A radio is woken at most every two minutes. Guess."""

_KEEPALIVE_OPTIONS: Final = (
    ("TCP_KEEPINTVL", PROBE_EACH_S),
    ("TCP_KEEPCNT", PROBES_MAX),
)
_LAST_ACK_MS: Final = slice(56, 60)
"""Where Linux's `tcp_info` says how long ago the last acknowledgement came (`linux/tcp.h`)."""

_CLOSED_BY_PEER: Final = frozenset({7, 8})
"""CLOSE and CLOSE_WAIT, states of a connection that `tcp_info` begins with (`net/tcp_states.h`)."""

_OWN_SOURCES: Final = frozenset({"127.0.0.1", "::ffff:127.0.0.1"})
"""Where connections to other loopback addresses come from. Debian gives the machine's own name 127.0.1.1."""


def listen_on(host: str, port: int, backlog: int = 128) -> socket.socket:
    """Return a socket that listens on one address. With `::` it also accepts IPv4.

    Raises:
        OSError: The address cannot be used.
    """
    listener = socket.create_server(
        (host, port),
        family=socket.AF_INET6 if ":" in host else socket.AF_INET,
        backlog=backlog,
        dualstack_ipv6=is_any_ipv6(host) and socket.has_dualstack_ipv6(),
    )
    # Accepted connections inherit it. asyncio sets it only on those of sockets that it has created itself.
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return listener


def is_any_ipv6(host: str) -> bool:
    """Return whether an address is IPv6's unspecified one, `::`, in any spelling."""
    return ":" in host and not host.strip("0:")


def is_ipv4(host: str) -> bool:
    """Return whether a host is an IPv4 address."""
    try:
        socket.inet_pton(socket.AF_INET, host)
    except (OSError, ValueError):
        return False
    return True


def is_local(transport: asyncio.Transport) -> bool:
    """Return whether the peer is on this machine: both ends have the same address, or it comes from 127.0.0.1."""
    here, there = transport.get_extra_info("sockname"), transport.get_extra_info("peername")
    return bool(here and there) and (here[0] == there[0] or there[0] in _OWN_SOURCES)


def peer_address(transport: asyncio.Transport) -> str:
    """Return the peer's address, for limits and logs."""
    return str((transport.get_extra_info("peername") or ("an unknown address",))[0])


def enable_keepalive(transport: asyncio.Transport, probe_after_s: int = PROBE_AFTER_S) -> None:
    """Have the kernel probe a peer that is silent for so long, and close the connection if it does not answer."""
    sock = transport.get_extra_info("socket")
    if sock is None or sock.family not in {socket.AF_INET, socket.AF_INET6}:
        return
    with contextlib.suppress(OSError, ValueError):  # the socket may just have been closed
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in (*_KEEPALIVE_OPTIONS, ("TCP_KEEPIDLE", probe_after_s)):
            if hasattr(socket, name):
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def probe(transport: asyncio.Transport) -> None:
    """Have the kernel probe the peer once it is silent for a second, until `enable_keepalive` is called again."""
    enable_keepalive(transport, 1)


def acknowledged_ago_s(transport: asyncio.Transport) -> float:
    """Return how long ago the peer's system has last acknowledged anything, probes included; infinity if unknown."""
    sock = transport.get_extra_info("socket")
    if sock is None or sock.family not in {socket.AF_INET, socket.AF_INET6}:
        return inf
    with contextlib.suppress(OSError, ValueError, AttributeError):
        state = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_ACK_MS.stop)
        if len(state) == _LAST_ACK_MS.stop:
            return int.from_bytes(state[_LAST_ACK_MS], sys.byteorder) / 1000
    return inf


def has_closed(transport: asyncio.Transport) -> bool:
    """Return whether the peer has closed the connection, although what it sent before may not be read yet.

    Elsewhere than on Linux, that is not known before everything is read.
    """
    if transport.is_closing():
        return True
    sock = transport.get_extra_info("socket")
    if sock is None or sock.family not in {socket.AF_INET, socket.AF_INET6}:
        return False
    with contextlib.suppress(OSError, ValueError, AttributeError):
        return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] in _CLOSED_BY_PEER
    return False


def read_rest(transport: asyncio.Transport) -> bytes:
    """Return what the peer of a lost connection had sent before a write failed. It is called in `connection_lost`.

    If a client closes with unread messages, its system resets the connection. The rest may hold its DISCONNECT. It is
    as long as the kernel's buffer at most: usually some 100 KB, and 6 MiB if Linux has enlarged it for a fast client.
    """
    number = transport.get_extra_info("socket").fileno()
    try:
        size = int.from_bytes(fcntl.ioctl(number, termios.FIONREAD, bytes(4)), sys.byteorder)
        return os.read(number, size)
    except OSError:  # nothing is left
        return b""
