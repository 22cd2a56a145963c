"""Finds when a datagram has arrived, although it has waited in its socket.

An interest's time of arrival sets the clock by which values are dated (`mesh/clocks/peer_clock.py`). A later time would
make them seem older than they are, and an earlier one newer. Linux stamps each datagram, but with the wall clock. So a
stamp counts only if that clock has not stepped since the socket was last empty.
"""

from __future__ import annotations

import socket
import struct
import time
from typing import Final, TypeAlias

SO_TIMESTAMPNS: Final = 64
"""`SO_TIMESTAMPNS_NEW` from `asm-generic/socket.h`, whose stamps have 64 bits also on a 32-bit system."""
_STAMP: Final = struct.Struct("qq")
STAMP_BYTES: Final = _STAMP.size
CLOCK_STEP_NS: Final = 500_000
"""The change of the wall clock's offset from which it counts as a step. NTP's slewing changes both clocks alike."""

_Ancillary: TypeAlias = list[tuple[int, int, bytes]]


class ArrivalTimes:
    """Dates the datagrams of one socket."""

    def __init__(self) -> None:
        self.at_ns = 0
        """When the last datagram has arrived, on the monotonic clock; if that is unknown, when it was read."""
        self.is_exact = False
        """Whether that is the time of arrival."""
        self._empty_ns = self._offset_ns = 0

    def on_empty(self) -> None:
        """Note that no datagram waits."""
        wall_ns, self._empty_ns = time.time_ns(), time.monotonic_ns()
        self._offset_ns = wall_ns - self._empty_ns

    def take_stamp(self, ancillary: _Ancillary) -> _Ancillary:
        """Date a datagram by its ancillary data, and return that without the stamp."""
        wall_ns, now_ns = time.time_ns(), time.monotonic_ns()
        offset_ns, others = wall_ns - now_ns, []
        self.at_ns, self.is_exact = now_ns, False
        for level, kind, data in ancillary:
            if (level, kind) != (socket.SOL_SOCKET, SO_TIMESTAMPNS):
                others.append((level, kind, data))
            elif abs(offset_ns - self._offset_ns) < CLOCK_STEP_NS:
                seconds, nanoseconds = _STAMP.unpack(data)
                at_ns = seconds * 1_000_000_000 + nanoseconds - min(offset_ns, self._offset_ns)
                if self._empty_ns - CLOCK_STEP_NS <= at_ns <= now_ns:
                    self.at_ns, self.is_exact = at_ns, True
        return others
