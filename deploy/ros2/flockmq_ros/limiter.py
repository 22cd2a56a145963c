"""Limits the robot's velocity to its device's command. This module does no I/O and reads no clock."""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from flockmq_ros.settings import Settings

Velocity = tuple[float, ...]
"""The three linear and the three angular parts of a `Twist`."""

STILL: Final = (0.0,) * 6
SILENCE_S_MAX: Final = 1.5
"""A device repeats its command every second."""
GRACE_S: Final = 0.2
"""How long after the end of a lease the device's fallback may arrive. An estimate for a busy computer."""
SETTLE_S: Final = 1.0
"""The wait after a silence. A device that thaws first reads reports that have aged in its socket, and believes them for
`age_max_ms`, whose default this is."""
WISH_S: Final = 0.5
"""How long a velocity may be sent again, reduced. It is the default timeout of `diff_drive_controller`."""


class Limit(NamedTuple):
    """The device's last command. It is immutable, so that one thread can hand it to another."""

    speed_mps: float = 0.0
    from_s: float = math.inf
    until_s: float = -math.inf
    flaw: str = ""

    def renewed(self, payload: bytes, lease: str, now_s: float) -> Limit:
        """Return the limit after a message, given its user property `lease`."""
        left_ms = lease.partition(" ")[0]
        try:
            speed_mps = float(payload)
        except ValueError:
            speed_mps = math.nan
        if not 0 <= speed_mps < math.inf:
            return Limit(
                flaw=f"{payload[:40]!r} is not a valid speed; give [[command]] min = 0 and no template"
            )
        if not left_ms.isdecimal():  # the broker's fallback at a lease's end, or another writer
            return self._replace(speed_mps=min(speed_mps, self.speed_mps))
        from_s = self.from_s if self.is_heard(now_s) else now_s + SETTLE_S
        return Limit(speed_mps, from_s, now_s + min(int(left_ms) / 1e3 + GRACE_S, SILENCE_S_MAX))

    def is_heard(self, now_s: float) -> bool:
        """Return whether the device's next command is not overdue."""
        return now_s < self.until_s

    def at(self, now_s: float) -> float:
        """Return the allowed speed."""
        return self.speed_mps if self.from_s <= now_s < self.until_s else 0.0


class Limiter:
    """Scales all parts of a velocity alike, which keeps the path. A turn counts with its speed at `radius_m`.

    The limit falls at once, and rises by `acceleration_mps2`, since no smoother comes after the node.
    """

    def __init__(
        self, radius_m: float, acceleration_mps2: float = Settings.acceleration_mps2
    ) -> None:
        self._radius_m, self._acceleration_mps2 = radius_m, acceleration_mps2
        self._allowed_mps, self._allowed_s = 0.0, -math.inf
        self._sent: Velocity = STILL
        self._sent_mps = 0.0
        self._wished_s = -math.inf

    def limit(self, wish: Velocity, limit_mps: float, now_s: float) -> Velocity:
        """Return the velocity to send for one that has just arrived."""
        self._wished_s = now_s
        return self._scale(
            wish if math.isfinite(sum(wish)) else STILL, self._ramped(limit_mps, now_s)
        )

    def tighten(self, limit_mps: float, now_s: float) -> Velocity | None:
        """Return a velocity to send if the last one is too fast by now, since a drive may hold it."""
        self._ramped(limit_mps, now_s)
        if self._sent_mps <= limit_mps:
            return None
        return self._scale(self._sent if now_s - self._wished_s < WISH_S else STILL, limit_mps)

    def _ramped(self, limit_mps: float, now_s: float) -> float:
        risen_mps = self._allowed_mps + self._acceleration_mps2 * (now_s - self._allowed_s)
        self._allowed_mps, self._allowed_s = min(limit_mps, risen_mps), now_s
        return self._allowed_mps

    def _scale(self, wish: Velocity, limit_mps: float) -> Velocity:
        speed_mps = max(math.hypot(*wish[:3]), math.hypot(*wish[3:]) * self._radius_m)
        share = limit_mps / speed_mps if speed_mps > limit_mps else 1.0
        self._sent, self._sent_mps = (
            tuple(component * share for component in wish),
            min(speed_mps, limit_mps),
        )
        return self._sent
