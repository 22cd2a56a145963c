"""Scores one run of the team on virtual time, from the simulator's truth alone."""

from __future__ import annotations

import math
from typing import Any, Final

from bench.team.folder import SIMULATOR

__all__ = ["Score", "free_points"]

TIMED_SHARE: Final = 0.9
"""The rate is taken until this share of the pieces is collected. The time of the very last ones is mostly luck."""
IDLE_S: Final = 5.0
"""The team has finished when no rover has moved or picked for this long."""
DOCKED_M: Final = 0.7


def free_points(spacing_m: float) -> list[complex]:
    """Return the centres of a grid's cells that are within the walls, and in no rock."""
    count = math.ceil(max(map(abs, SIMULATOR.WALLS)) / spacing_m)
    steps = [(at + 0.5) * spacing_m for at in range(-count, count)]
    return [place for x in steps for y in steps if SIMULATOR.is_free(place := complex(x, y))]


class Score:
    """Follows a yard until its rovers have finished, or for so many seconds from their first move."""

    def __init__(self, yard: Any, seconds: float) -> None:
        self._yard, self._seconds = yard, seconds
        self._began_s = self._busy_s = math.inf
        self._now_s = 0.0
        self._points = self._unseen = free_points(0.5)

    @property
    def is_final(self) -> bool:
        """Whether the run is over."""
        return bool(self._now_s >= min(self._began_s + self._seconds, self._busy_s + IDLE_S))

    def observe(self) -> None:
        """Look at the rovers. Call this at each step."""
        now_s = self._now_s = self._yard._now_s  # noqa: SLF001 - it is right also between the steps of `SwarmEnv`
        for body in self._yard.bodies.values():
            if body.speed_mps or body.turn_radps or body.picks_until_s > now_s:
                self._began_s, self._busy_s = min(self._began_s, now_s - body.driven_s), now_s
                view = body.place, body.heading_rad
                self._unseen = [at for at in self._unseen if not SIMULATOR.is_visible(*view, at)]

    def docked(self) -> set[str]:
        """Return the rovers that have reached the dock with a low battery."""
        return {
            name
            for name, body in self._yard.bodies.items()
            if body.is_battery_low and abs(body.place - SIMULATOR.DOCK) < DOCKED_M
        }

    def figures(self) -> dict[str, float]:
        """Return the figures of the run."""
        yard, timed = self._yard, math.ceil(TIMED_SHARE * SIMULATOR.PIECES)
        picks_s = yard.picks_s[:timed]
        until_s = picks_s[-1] if len(picks_s) == timed else self._now_s
        return {
            "pieces_per_min": 60 * len(picks_s) / (until_s - self._began_s),
            "avoidable_wasted_picks": yard.wasted_picks
            - sum(each.is_tried for each in yard.things),
            "never_collected": len(yard.litter()),
            "driven_m": sum(body.driven_m for body in yard.bodies.values()),
            "finished_s": self._busy_s - self._began_s,
            "unseen_percent": 100 * len(self._unseen) / len(self._points),
            "bumps": yard.bumps,
        }
