"""A model of the 802.11 airtime that a robot's packets take. This module does no I/O.

The timing is that of ns-3's reference model for 802.11ax (`bianchi11ax.py`). Packets that wait together for one station
share a transmission (A-MPDU). There are no collisions, retries, beacons or OFDMA. Robots *fit* on an access point while
its channel is busy for at most half of the time.
"""

from __future__ import annotations

import math
import random
from collections import deque
from typing import TYPE_CHECKING, Final

from bench.warehouse.packets import TCP_BYTES

if TYPE_CHECKING:
    from collections.abc import Iterable

    from bench.warehouse.packets import Packet

MBIT_S: Final = 68.8
"""One stream on 20 MHz with MCS 5."""
ACCESS_US: Final = 101.5
"""DIFS, and the mean back-off of 7.5 slots."""
FIXED_US: Final = 88
"""Preamble, SIFS and the acknowledgement."""
SYMBOL_US: Final = 13.6
SERVICE_BITS: Final = 22
MAC_BYTES: Final = 58
"""MAC framing and CCMP."""
BUSY_MAX: Final = 0.5
DELAYED_ACK_S: Final = 0.04
PROMPT_ACK_S: Final = 0.002


def robots_that_fit(packets: list[Packet], seconds: float) -> float:
    """Return how many robots with this traffic, each shifted in time, fit on one access point."""
    stream = with_acks(packets)
    count = max(1, round(BUSY_MAX * seconds / _busy_s([stream])))
    chance = random.Random(1)
    shifts_s = [chance.uniform(0, seconds) for _ in range(count)]
    streams = [[((at + by) % seconds, *rest) for at, *rest in stream] for by in shifts_s]
    return BUSY_MAX * seconds * count / _busy_s(streams)


def with_acks(packets: list[Packet]) -> list[tuple[float, bool, int]]:
    """Return time, direction and size of one station's packets, and of their acknowledgements."""
    return [(each.at_s, each.is_in, each.size) for each in packets] + _acks(packets)


def busy_share(streams: Iterable[Iterable[tuple[float, ...]]], seconds: float) -> float:
    """Return the share of some seconds for which the stations' streams of (time, direction, size) hold one channel."""
    return _busy_s(streams) / seconds


def _acks(packets: list[Packet]) -> list[tuple[float, bool, int]]:
    """Return TCP's acknowledgements: one for each second segment, or after a delay, unless data goes back first."""
    acks: list[tuple[float, bool, int]] = []
    owed: dict[tuple[str, bool], float] = {}
    for at_s, peer, is_in, is_tcp, *_ in packets:
        if not is_tcp:
            continue
        late = [way for way in (True, False) if at_s - owed.get((peer, way), at_s) > DELAYED_ACK_S]
        acks += [(owed.pop((peer, way)) + DELAYED_ACK_S, not way, TCP_BYTES) for way in late]
        owed.pop((peer, not is_in), None)
        if owed.pop((peer, is_in), None) is None:
            owed[peer, is_in] = at_s
        else:
            acks.append((at_s + PROMPT_ACK_S, not is_in, TCP_BYTES))
    return acks


def _busy_s(streams: Iterable[Iterable[tuple[float, ...]]]) -> float:
    """Return for how long the robots' streams of (time, direction, size) hold one channel."""
    events = deque(
        sorted(
            (at, (robot, way), size) for robot, each in enumerate(streams) for at, way, size in each
        )
    )
    now_s = busy_us = 0.0
    waiting: dict[tuple[int, float], float] = {}
    while events or waiting:
        now_s = (now_s if waiting else max(now_s, events[0][0])) + ACCESS_US / 1e6
        while events and events[0][0] <= now_s:
            _, station, size = events.popleft()
            waiting[station] = waiting.get(station, 0) + size + MAC_BYTES
        bits = SERVICE_BITS + 8 * waiting.pop(next(iter(waiting)))
        sending_us = FIXED_US + SYMBOL_US * math.ceil(bits / (MBIT_S * SYMBOL_US))
        now_s += sending_us / 1e6
        busy_us += ACCESS_US + sending_us
    return busy_us / 1e6
