"""One simulated field for all rovers. `flockmq swarm run` and `LocalSwarm` start this program once.

The samples lie in a patch. Once it is empty, a new one appears elsewhere. A rover collects a sample by standing on it.
Each request of hardware.py is a line of JSON, such as `["r1", "drive", 1, 0, 0]`, and so is its answer.
"""

import asyncio
import json
import math
import os
import random
import re
import time
from collections.abc import Callable
from dataclasses import dataclass
from itertools import combinations
from typing import Any

HALF_M = 6  # the field reaches this far from the origin
PATCH = [complex(x, y) for x in (-1.2, 0, 1.2) for y in (-0.6, 0.6)]  # around its centre
APART_M = 5  # the least distance from a patch to the next
SIGHT_M = 1.5
REACH_M = 0.3
COLLECT_S = 4  # how long a rover must stay within reach of a sample
BUMP_M = 0.4  # rovers touch at this distance; the simulation counts that, but lets them pass
ACCELERATION_MPS2 = 4
TIMEOUT_S = 1  # the motors stop by themselves if no command arrives for this long
TICK_S = 0.02


@dataclass
class Body:
    """The true state of one rover."""

    place: complex  # x + yj, in metres
    heading_rad: float
    velocity: complex = 0j
    command: tuple[float, float, float] = (0, 0, 0)
    commanded_s: float = 0
    standing_s: float = 0
    collected: int = 0


class Field:
    """The rovers and the samples. Rovers appear when they are first mentioned."""

    def __init__(self, seed: int, now_s: float, say: Callable[[str], None] = print) -> None:
        self.bodies: dict[str, Body] = {}
        self.samples: dict[str, complex] = {}
        self.collectors: dict[str, str] = {}  # by sample
        self.bumps = 0
        self._chance, self._now_s, self._say = random.Random(seed), now_s, say  # noqa: S311 - no secret
        self._touching: set[tuple[str, str]] = set()
        self._centre = 0j
        self._scatter()

    def answer(self, now_s: float, rover: str, request: str, *arguments: float) -> Any:
        """Advance the simulation to a time, and answer a request of a rover's hardware."""
        while self._now_s + TICK_S <= now_s:
            self._now_s += TICK_S
            self._tick()
        if rover not in self.bodies:
            angle = 1.25 * int(re.sub(r"\D", "", rover)[-6:] or sum(rover.encode()))
            self.bodies[rover] = Body(3 * _direction(angle), angle % math.tau)
        body = self.bodies[rover]
        if request == "drive":
            ahead_mps, left_mps, turn_radps = arguments
            body.command, body.commanded_s = (ahead_mps, left_mps, turn_radps), now_s
            return None
        if request == "pose":
            return {
                "x_m": body.place.real,
                "y_m": body.place.imag,
                "heading_rad": body.heading_rad,
                "vx_mps": body.velocity.real,
                "vy_mps": body.velocity.imag,
                "collected": body.collected,
            }
        return {
            name: (place.real, place.imag)
            for name, place in self.samples.items()
            if abs(place - body.place) < SIGHT_M
        }

    def _tick(self) -> None:
        for rover, body in self.bodies.items():
            self._move(body)
            self._collect(rover, body)
        pairs = combinations(self.bodies.items(), 2)
        touching = {
            (a, b) for (a, one), (b, other) in pairs if abs(one.place - other.place) < BUMP_M
        }
        self.bumps += len(touching - self._touching)
        self._touching = touching

    def _move(self, body: Body) -> None:
        is_current = self._now_s - body.commanded_s < TIMEOUT_S
        ahead_mps, left_mps, turn_radps = body.command if is_current else (0, 0, 0)
        change = complex(ahead_mps, left_mps) * _direction(body.heading_rad) - body.velocity
        body.velocity += change / max(1, abs(change) / (ACCELERATION_MPS2 * TICK_S))
        body.place += body.velocity * TICK_S
        body.heading_rad = (body.heading_rad + turn_radps * TICK_S) % math.tau

    def _collect(self, rover: str, body: Body) -> None:
        near = [name for name, place in self.samples.items() if abs(place - body.place) < REACH_M]
        body.standing_s = body.standing_s + TICK_S if near else 0
        if body.standing_s >= COLLECT_S:
            del self.samples[near[0]]
            self.collectors[near[0]] = rover
            body.collected, body.standing_s = body.collected + 1, 0
            self._say(f"{rover} has collected {near[0]}")
            if not self.samples:
                self._scatter()

    def _scatter(self) -> None:
        """Put a new patch of samples at a distance from the last one."""
        last = self._centre
        while abs(self._centre - last) < APART_M:
            self._centre = complex(
                *(self._chance.uniform(1.5 - HALF_M, HALF_M - 1.5) for _ in "xy")
            )
        places = enumerate(PATCH, len(self.collectors) + 1)
        self.samples = {f"s{number}": self._centre + place for number, place in places}


def _direction(angle_rad: float) -> complex:
    return complex(math.cos(angle_rad), math.sin(angle_rad))


async def listen(answer: Callable[..., Any], port: int) -> asyncio.Server:
    """Pass each request that arrives on a port to `answer`, with the time."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            async for line in reader:
                writer.write(
                    json.dumps(answer(time.monotonic(), *json.loads(line))).encode() + b"\n"
                )
        except (ConnectionError, asyncio.CancelledError):
            pass  # the agent was killed, or the simulator ends
        finally:
            writer.close()

    return await asyncio.start_server(serve, "127.0.0.1", port)


async def main() -> None:
    """Simulate the field until the program is stopped."""
    field = Field(seed=1, now_s=time.monotonic())
    server = await listen(field.answer, int(os.environ["FLOCKMQ_SIMULATOR_PORT"]))
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
