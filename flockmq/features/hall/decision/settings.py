"""`Settings`: one command as the decision needs it. `commands/settings.py` translates a file's keys into it."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Literal, NamedTuple

if TYPE_CHECKING:
    from flockmq.features.hall.decision.curve import Points
    from flockmq_agent.world.floor.ground import Sector


class Watched(NamedTuple):
    """The ground around the device that observers must cover."""

    frame: str
    sector: Sector
    kinds: frozenset[str]
    """Empty for the kinds of the inputs."""
    body_m: float
    """The radius of the ground that the device stands on, which needs no watching."""
    reach: Points
    """By the way to the nearest unwatched ground: the least safe value. The ground up to the first point must be
    watched; without points, all of it."""


class Settings(NamedTuple):
    """The settings of one command."""

    fallback: float
    age_ns: int
    """How long evidence holds."""
    safe: Literal["low", "high", "zero"] | None = None
    """The direction in which values are safer; None if the fallback is the only safe value."""
    low: float = -math.inf
    high: float = math.inf
    rise_per_s: float = math.inf
    """How quickly the value may become less safe."""
    source: str = "the model"
    """What gives the results, as messages call it."""
    pose: str = ""
    """The name of the robot's pose; empty for a device that does not move."""
    watched: Watched | None = None

    @property
    def safest(self) -> float:
        """The value for a device that knows nothing."""
        end = self.low if self.safe == "low" else self.high if self.safe == "high" else 0.0
        return self.safer(self.fallback, end)

    def risk(self, value: float) -> float:
        """Return a number that is lower for a safer value."""
        return -value if self.safe == "high" else abs(value) if self.safe == "zero" else value

    def safer(self, limit: float, value: float) -> float:
        """Return the safer of a limit and a value. Without a safe direction, that is the limit."""
        if self.safe == "zero":  # a limit must not reverse the motion either
            return sorted((0.0, limit, value))[1]
        return min(limit, value, key=self.risk) if self.safe else limit
