"""What each rover's agent publishes. This module does no I/O.

An agent sends a heartbeat and adds to a counter once a second, and changes a set every five seconds. It sends its pose
five times a second, and reports five obstacles twice a second, of which one moves. Only the counter and the set use
QoS 1. Each agent keeps drawing a new phase, so that no two stay in step. The draws are the same for every system.
"""

from __future__ import annotations

import cmath
import json
import math
import random
from itertools import count
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.swarm.roles import SITE

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["MOVING", "OPERATIONS", "RESTING", "Publish", "is_timed", "name_of", "publishes"]

OPERATIONS: Final = "local/flockmq"
MOVING: Final = "o0"
"""The id of the obstacle that moves. Its `y_m` rises with each report."""
NEW: Final = "n"
"""How the ids of new obstacles begin."""
STEPS_PER_S: Final = 10
RESTING: Final = 4
REPORT_STEPS: Final = 5
PHASE_STEPS: Final = 20
"""An agent glides to its next phase over this many steps, since a jump would be a pause or a burst."""


class Publish(NamedTuple):
    """One message of an agent."""

    at_s: float
    topic: str
    payload: bytes
    qos: int = 0
    obstacle: str = ""
    """The id, if it reports an obstacle."""

    @property
    def is_new_obstacle(self) -> bool:
        """Whether it is one of the additional reports, which an agent sends only while delays are measured."""
        return self.obstacle.startswith(NEW)


def is_timed(obstacle: str) -> bool:
    """Return whether the delays of an obstacle are measured."""
    return obstacle == MOVING or obstacle.startswith(NEW)


def name_of(rover: int) -> str:
    """Return the name of a rover's device."""
    return f"r{rover:03}"


def publishes(rover: int) -> Iterator[Publish]:
    """Yield the messages of one agent for ever. Every two seconds, a new obstacle follows right behind a move."""
    chance = random.Random(rover)
    home = complex(8 * (rover % 10), 8 * (rover // 10))
    rocks = [
        home + complex(chance.uniform(-4, 4), chance.uniform(-4, 4)) for _ in range(1 + RESTING)
    ]
    for step, at_s in enumerate(_step_times_s(chance), chance.randrange(5 * STEPS_PER_S)):
        if step % 10 == 0:
            yield Publish(at_s, f"{OPERATIONS}/agent/driver/heartbeat", b"")
        if step % 2 == 0:
            spot = home + cmath.rect(3, at_s / 4)
            pose = _json(
                x_m=spot.real, y_m=spot.imag, heading_rad=(at_s / 4 + math.pi / 2) % math.tau
            )
            yield Publish(at_s, f"flock/v1/{SITE}/sensor/{name_of(rover)}/pose", pose)
        if step % REPORT_STEPS == 0:
            yield _report(at_s, MOVING, complex(rocks[0].real, home.imag + step / 20))
            if step % 20 == 0:
                yield _report(at_s, f"{NEW}{step}", home)
            for number in range(1, 1 + RESTING):
                yield _report(at_s, f"o{number}", rocks[number])
        if step % 10 == 3:
            yield Publish(at_s, f"{OPERATIONS}/count/samples/add", b"1", qos=1)
        if step % 50 == 7:
            verb = "remove" if step // 50 % 2 else "add"
            yield Publish(at_s, f"{OPERATIONS}/set/tasks/{verb}", f"dig-{rover}".encode(), qos=1)


def _step_times_s(chance: random.Random) -> Iterator[float]:
    """Yield the time of each step, delayed by a phase of up to one period of the reports."""
    phase = chance.uniform(0, REPORT_STEPS)
    for first in count(0, PHASE_STEPS):
        previous, phase = phase, chance.uniform(0, REPORT_STEPS)
        for step in range(PHASE_STEPS):
            yield (first + step + previous + (phase - previous) * step / PHASE_STEPS) / STEPS_PER_S


def _report(at_s: float, obstacle: str, place: complex) -> Publish:
    payload = _json(kind="rock", x_m=round(place.real, 2), y_m=round(place.imag, 2), ttl_s=5)
    return Publish(at_s, f"{OPERATIONS}/obstacle/{obstacle}/report", payload, obstacle=obstacle)


def _json(**fields: float | str) -> bytes:
    rounded = {key: round(v, 3) if isinstance(v, float) else v for key, v in fields.items()}
    return json.dumps(rounded).encode()
