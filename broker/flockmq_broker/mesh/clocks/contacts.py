"""Remembers when this device has shared its lagging clock with others, so that it can tell when their stamps were made.

Devices that hear each other use the same time. So a stamp that lies between two contacts on the same clock tells when
it was issued, and a later stamp was issued after the last contact. A stamp from before all contacts may be of any age.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import Final

from flockmq_broker.mesh.clocks.clock import wall_ms_of
from flockmq_broker.mesh.clocks.machine_time import is_step
from flockmq_broker.mesh.limits import MS, STREAMS_MAX

_SPANS_MAX: Final = 16
"""The clocks that are remembered for each device. Every rover that joins with a later time adds one."""


@dataclass(slots=True)
class _Span:
    """The first and the last contact on one clock, in monotonic time, and that clock's offset from it."""

    first_ms: int
    last_ms: int
    offset_ms: int


class Contacts:
    """The times at which other devices were heard."""

    __slots__ = ("_spans",)

    def __init__(self) -> None:
        self._spans: dict[str, deque[_Span]] = {}

    def note(self, device: str, stamp: int, now_ns: int) -> None:
        """Record that a device is in reach, and that its clock shows no more than `stamp`."""
        spans, now_ms = self._spans.get(device), now_ns // MS
        if spans is None:
            if len(self._spans) >= STREAMS_MAX:
                del self._spans[next(iter(self._spans))]
            spans = self._spans[device] = deque(maxlen=_SPANS_MAX)
        offset_ms = wall_ms_of(stamp) - now_ms
        if spans and not is_step(abs(offset_ms - spans[-1].offset_ms)):
            spans[-1].last_ms = max(now_ms, spans[-1].last_ms)
        else:
            spans.append(_Span(now_ms, now_ms, offset_ms))

    def has_heard(self, device: str) -> bool:
        """Return whether there has been any contact with a device."""
        return device in self._spans

    def has_issued_since(self, device: str, stamp: int, since_ns: int) -> bool:
        """Return whether a device's stamp is known to be no older than `since_ns`, within the error of clocks."""
        for span in self._spans.get(device, ()):
            issued_ms = min(wall_ms_of(stamp) - span.offset_ms, span.last_ms)
            if issued_ms >= span.first_ms and not is_step(since_ns // MS - issued_ms):
                return True
        return False
