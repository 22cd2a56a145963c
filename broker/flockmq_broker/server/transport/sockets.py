"""TCP socket options that asyncio does not set: dual-stack listeners, no delay, and keep-alive probes.

Also reads the data that is left in the socket of a failed connection. Options that the system does not know are
skipped.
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
"""With these settings, a client without an MQTT keep-alive that has lost power is detected after four minutes.
Mosquitto relies on the system's default of two hours. A radio is woken at most every two minutes. The values are
estimates."""

_KEEPALIVE_OPTIONS: Final = (
    ("TCP_KEEPINTVL", PROBE_EACH_S),
    ("TCP_KEEPCNT", PROBES_MAX),
)
_THIN_LINEAR_TIMEOUTS: Final = 16  # from `linux/tcp.h`; Python names it from 3.12 on
_LAST_ACK_MS: Final = slice(56, 60)
"""The bytes of Linux's `tcp_info` that hold the time since the last acknowledgement (`linux/tcp.h`)."""

_CLOSED_BY_PEER: Final = frozenset({7, 8})
"""The states CLOSE and CLOSE_WAIT, as in the first byte of `tcp_info` (`net/tcp_states.h`)."""

_OWN_SOURCES: Final = frozenset({"127.0.0.1", "::ffff:127.0.0.1"})
"""Source addresses of connections to other loopback addresses. Debian gives the machine's own name 127.0.1.1."""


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
    # Accepted connections inherit TCP_NODELAY. asyncio sets it only for listening sockets that it has created itself.
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return listener


def listen_on_ipv6_loopback(beside: socket.socket, backlog: int = 128) -> socket.socket | None:
    """Return a socket on ::1 with the port of one that listens on 127.0.0.1, since `localhost` may mean either.

    Returns None for any other address, and if the machine has no IPv6 or another socket has that address.
    """
    host, port = beside.getsockname()[:2]
    with contextlib.suppress(OSError):
        return listen_on("::1", port, backlog) if host == "127.0.0.1" else None
    return None


def retransmit_without_backoff(transport: asyncio.BaseTransport) -> None:
    """Keep TCP's first six retransmission time-outs from doubling while little is in flight, as during a roam."""
    connection = transport.get_extra_info("socket")
    if connection is not None and sys.platform == "linux":
        with contextlib.suppress(OSError):
            connection.setsockopt(socket.IPPROTO_TCP, _THIN_LINEAR_TIMEOUTS, 1)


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
    own_address, peer_address = (
        transport.get_extra_info("sockname"),
        transport.get_extra_info("peername"),
    )
    return bool(own_address and peer_address) and (
        own_address[0] == peer_address[0] or peer_address[0] in _OWN_SOURCES
    )


def peer_address(transport: asyncio.Transport) -> str:
    """Return the peer's address, for limits and logs."""
    return str((transport.get_extra_info("peername") or ("an unknown address",))[0])


def own_address(transport: asyncio.Transport) -> str:
    """Return the address that the peer has dialled; empty if it is unknown."""
    return str((transport.get_extra_info("sockname") or ("",))[0])


def enable_keepalive(transport: asyncio.Transport, probe_after_s: int = PROBE_AFTER_S) -> None:
    """Have the kernel probe a peer after `probe_after_s` of silence, and close the connection if it does not answer."""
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
    """Return the seconds since the peer's kernel last acknowledged data or a probe; infinity if unknown."""
    sock = transport.get_extra_info("socket")
    if sock is None or sock.family not in {socket.AF_INET, socket.AF_INET6}:
        return inf
    with contextlib.suppress(OSError, ValueError, AttributeError):
        state = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_ACK_MS.stop)
        if len(state) == _LAST_ACK_MS.stop:
            return int.from_bytes(state[_LAST_ACK_MS], sys.byteorder) / 1000
    return inf


def has_closed(transport: asyncio.Transport) -> bool:
    """Return whether the peer has closed the connection, even if its earlier data has not been read yet.

    On systems other than Linux, this is not known until everything is read.
    """
    if transport.is_closing():
        return True
    sock = transport.get_extra_info("socket")
    if sock is None or sock.family not in {socket.AF_INET, socket.AF_INET6}:
        return False
    with contextlib.suppress(OSError, ValueError, AttributeError):
        return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] in _CLOSED_BY_PEER
    return False


def unread_bytes(transport: asyncio.Transport) -> int:
    """Return the bytes that wait in the kernel to be read; 0 once the socket is closed."""
    try:
        descriptor = transport.get_extra_info("socket").fileno()
        return int.from_bytes(fcntl.ioctl(descriptor, termios.FIONREAD, bytes(4)), sys.byteorder)
    except (OSError, ValueError, AttributeError):
        return 0


def read_rest(transport: asyncio.Transport) -> bytes:
    """Return the data that the peer of a lost connection sent before a write failed. Call it in `connection_lost`.

    If a client closes with unread messages, its kernel resets the connection. The remaining data may hold its
    DISCONNECT. That data is bounded by the kernel's buffer: usually some 100 KB, and 6 MiB if Linux has enlarged it for
    a fast client.
    """
    descriptor = transport.get_extra_info("socket").fileno()
    try:
        return os.read(descriptor, unread_bytes(transport))
    except OSError:  # nothing is left
        return b""
