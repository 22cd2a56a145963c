"""Reads a TCP connection's retransmissions and queues from the Linux kernel."""

from __future__ import annotations

import fcntl
import socket
import struct
import sys
import termios
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.server.transport.sockets import unread_bytes

if TYPE_CHECKING:
    import asyncio

LAST_STATE: Final = "last_tcp_state"
"""The extra information under which a transport that has lost its socket keeps that socket's state."""
RETRANSMISSIONS: Final = 3
"""A segment is stuck after this many time-outs in a row, which take at least 0.6 s."""
_TCP_INFO: Final = struct.Struct("=2xB13xI4xI24xII40xI112xI4xII")
"""From `linux/tcp.h`: retransmits, snd_mss, unacked, last_data_recv, last_ack_recv, total_retrans, dsack_dups, and
since Linux 5.4 rcv_ooopack and snd_wnd."""
_CLOSED: Final = 7
"""TCP_CLOSE of `net/tcp_states.h`, in the first byte of `tcp_info`."""
_SO_MEMINFO: Final = 55
"""From `asm-generic/socket.h`. Its first number is the memory of the receive queues."""


class TcpState(NamedTuple):
    """What the kernel knows about a connection."""

    stuck_bytes: int
    """The data that waits because its first segment is lost again and again, or dropped by the interface."""
    data_ago_ms: int
    acknowledged_ago_ms: int
    has_gap: bool
    """Whether received data waits for an earlier segment."""
    losses: int = 0
    """Rises with lost packets in either direction: it counts needed retransmissions, and arrivals behind a gap."""


def tcp_state(transport: asyncio.Transport) -> TcpState | None:
    """Return the state of a connection; None if it is closed, or the system does not say."""
    connection = transport.get_extra_info("socket")
    if connection is None or sys.platform != "linux":
        last: TcpState | None = transport.get_extra_info(LAST_STATE)
        return last
    try:
        queued = fcntl.ioctl(connection.fileno(), termios.TIOCOUTQ, bytes(4))
        info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
        buffered_bytes = connection.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO)
    except (OSError, ValueError):
        return None
    fields = _TCP_INFO.unpack(info.ljust(_TCP_INFO.size, b"\0"))
    repeats, segment_bytes, in_flight, data_ms, acknowledged_ms = fields[:5]
    resent, needless, behind_gap, window_bytes = fields[5:]
    # A reset also leaves data that is not in flight.
    is_held_back = not in_flight and window_bytes >= segment_bytes and info[0] != _CLOSED
    is_stuck = repeats >= RETRANSMISSIONS or is_held_back
    stuck_bytes = int.from_bytes(queued, sys.byteorder) if is_stuck else 0
    has_gap = buffered_bytes > 0 and not unread_bytes(transport)
    return TcpState(stuck_bytes, data_ms, acknowledged_ms, has_gap, resent - needless + behind_gap)
