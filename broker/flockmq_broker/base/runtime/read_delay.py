"""Dates what a connection reads, so that a message which waited for this device is as old as that wait.

What is read after a pause counts from the start of the pause, until the peer has caught up: the socket has been empty,
and a part of the pause's length has passed since its end. An empty socket alone would not prove that, because the peer
may still be sending from its own buffers.

A stalled event loop announces no pause. So after a silence the kernel is asked how long the data has waited.
"""

from __future__ import annotations

import ctypes
import fcntl
import socket
import sys
import termios
import time
from typing import Final

from flockmq_broker.base.runtime.libc import libc

CATCH_UP_DIVISOR: Final = 4
"""A peer is assumed to send its backlog at least this many times as fast as it has grown. The value is an estimate."""
STALL_NS: Final = 30_000_000
"""Shorter stalls of the event loop are not looked for: the kernel's clock may tick only every 10 ms."""
_TCP_INFO: Final[int | None] = getattr(socket, "TCP_INFO", None)
_LAST_DATA_MS: Final = 13
"""The index of `tcpi_last_data_recv` among the 32-bit words of Linux's `tcp_info` (`linux/tcp.h`)."""
_Info: Final = ctypes.c_uint32 * (_LAST_DATA_MS + 1)


class ReadDelay:
    """Knows since when the data of one connection may have waited. A descriptor of -1 stands for no socket."""

    __slots__ = ("_caught_up_ns", "_is_drained", "_paused_ns", "_read_ns", "since_ns")

    def __init__(self) -> None:
        self.since_ns = 0
        """The monotonic time from which the packets that are handled now count; 0 if they have not waited."""
        self._paused_ns = self._read_ns = self._caught_up_ns = 0
        self._is_drained = False

    def on_paused(self) -> None:
        """Note that packets are left unread or unhandled from now on."""
        self._paused_ns = self._paused_ns or time.monotonic_ns()
        self.since_ns, self._is_drained = self.since_ns or self._paused_ns, False

    def on_resumed(self) -> None:
        """Note the end of a pause."""
        if self._paused_ns:
            self._await_backlog(self._paused_ns, time.monotonic_ns())
            self._paused_ns = 0

    def before_packets(self, descriptor: int) -> None:
        """Update `since_ns` for data that was just read."""
        now_ns = time.monotonic_ns()
        if self._is_drained and now_ns >= self._caught_up_ns:
            self.since_ns, self._is_drained = 0, False
        if now_ns - self._read_ns > STALL_NS and not self.since_ns:
            waited_ns = _newest_data_age_ns(descriptor)
            if waited_ns > STALL_NS:
                self.since_ns = now_ns - waited_ns
                self._await_backlog(self.since_ns, now_ns)
        self._read_ns = now_ns

    def after_packets(self, descriptor: int, *, has_rest: bool) -> None:
        """Note whether anything still waits. `has_rest` says that a packet is incomplete or unhandled."""
        if self.since_ns:
            self._is_drained = not (self._paused_ns or has_rest or _unread_bytes(descriptor))

    def _await_backlog(self, began_ns: int, now_ns: int) -> None:
        caught_up_ns = now_ns + (now_ns - began_ns) // CATCH_UP_DIVISOR
        self._caught_up_ns = max(self._caught_up_ns, caught_up_ns)


def _newest_data_age_ns(descriptor: int) -> int:
    """Return how long ago the kernel last received data on a TCP socket; 0 if that is unknown."""
    if descriptor < 0 or _TCP_INFO is None:
        return 0
    info = _Info()  # stays 0 after an error
    size = ctypes.c_uint32(ctypes.sizeof(info))
    libc().getsockopt(descriptor, socket.IPPROTO_TCP, _TCP_INFO, info, ctypes.byref(size))
    return int(info[_LAST_DATA_MS]) * 1_000_000


def _unread_bytes(descriptor: int) -> int:
    try:
        return int.from_bytes(fcntl.ioctl(descriptor, termios.FIONREAD, bytes(4)), sys.byteorder)
    except (OSError, ValueError):  # there is no socket, or it has just been closed
        return 0
