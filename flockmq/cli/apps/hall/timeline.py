"""The recent past of the hall: what each sensor truly saw, whose reports reached a robot, and how far devices lag.

On a busy machine any process may stall, so the arrival of a command does not say how old its evidence may be.
Each sensor therefore sends its device the time after each scan, and gets it back: an *echo*. The device has then dealt
with all that came before. This module does no I/O.
"""

from __future__ import annotations

import math
from collections import defaultdict, deque
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq.cli.apps.hall.layout import Point
    from flockmq.cli.apps.hall.sight import View

ENTRIES_MAX: Final = 200
"""The entries of each list: 20 s at ten scans a second, in which a crawling robot passes a corner."""


class Scan(NamedTuple):
    """The truth behind a scan."""

    at_s: float
    view: View
    detected: Mapping[int, Point]
    """By the number of each person whom the scan has: the true position."""


class Timeline:
    """Events in the order of their times, which are seconds on one clock."""

    def __init__(self) -> None:
        self.scans: dict[str, deque[Scan]] = defaultdict(lambda: deque(maxlen=ENTRIES_MAX))
        """By device."""
        self.received_s: dict[str, dict[str, deque[float]]] = defaultdict(dict)
        """By robot and observing device: when reports have arrived since the robot's start."""
        self._echoes: dict[str, deque[tuple[float, float]]] = defaultdict(
            lambda: deque(maxlen=ENTRIES_MAX)
        )
        """By device: when each echo has arrived, and when it was sent; infinity while the device is down."""

    def on_report(self, robot: str, observer: str, at_s: float) -> None:
        """Note that a report has reached a robot."""
        self.received_s[robot].setdefault(observer, deque(maxlen=ENTRIES_MAX)).append(at_s)

    def on_echo(self, device: str, sent_s: float, at_s: float) -> None:
        """Note that a device has returned an echo."""
        self._echoes[device].append((at_s, sent_s))

    def on_end(self, device: str, at_s: float) -> None:
        """Note that a device is down, and so holds nothing up."""
        self.on_echo(device, math.inf, at_s)
        self.received_s.pop(device, None)

    def settled_s(self, at_s: float, *devices: str) -> float:
        """Return a time from before which nothing was still waiting at `at_s`, in these devices or else in any."""
        sent = (
            next(
                (sent_s for back_s, sent_s in reversed(self._echoes[device]) if back_s <= at_s),
                -math.inf,
            )
            for device in devices or self._echoes
        )
        return min([at_s, *sent])

    def scans_since(self, device: str, since_s: float) -> list[Scan]:
        """Return a device's scans from a time on, the oldest first."""
        return [scan for scan in self.scans[device] if scan.at_s >= since_s]
