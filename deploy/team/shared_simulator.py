"""One simulated yard for all rovers. `flockmq swarm run` starts this program once, and tests call `create_simulator`.

The yard has the walls and rocks of rover.toml, cans and bottles, and stains that look like them. The sensors have the
errors of real ones. Each request of hardware.py is a line of JSON, such as `["r1", "drive", 1, 0]`, and so is its
answer. Positions are complex numbers, x + yj, in metres.
"""

import asyncio
import cmath
import json
import math
import os
import random
import re
import time
import tomllib
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

FLOOR = tomllib.loads(Path(__file__).with_name("rover.toml").read_text())["floor"]
WALLS = [complex(*corner) for corner in FLOOR["walls"]]
ROCKS = [[complex(*corner) for corner in rock] for rock in FLOOR["solid"]]
EDGES = [(each[at - 1], each[at]) for each in (WALLS, *ROCKS) for at in range(len(each))]
DOCK = -4 - 4j

KINDS = ("can", "bottle")
PIECES, PAIRS, STAINS = 24, 4, 2
PAIR_M = 0.4  # the distance within a pair; no pieces lie closer together
MARGIN_M = 0.5  # the least distance from a piece to a wall or rock
ROUND_S = 300  # this often, new litter replaces the collected pieces, and the batteries are full
LEAVES_S = 30  # the battery of every fourth rover is low after driving for so long

RADIUS_M = 0.2
ACCELERATION_MPS2, TURN_ACCELERATION_RADPS2 = 3, 10
TIMEOUT_S = 1  # the motors stop by themselves if no command arrives for this long
GRIPPER_M, REACH_M, PICK_S = 0.45, 0.15, 2  # the gripper is this far ahead, with this tolerance

VIEW_RAD, RANGE_M = math.radians(70), 3
NOISE = 0.05  # the standard deviation of a detection along each axis, as a share of its distance
MISSES, FALSE_POSITIVES = 0.2, 0.1  # for each visible thing; for each frame
DELAYS_S = 0.1, 0.2
DRIFTS_M, DRIFT_RAD = (0.1, 0.2), math.radians(3)
TICK_S = 0.02


@dataclass
class Thing:
    """A piece of litter, or a stain."""

    marker: int
    kind: str
    place: complex
    is_stain: bool = False
    is_tried: bool = False  # whether a rover has tried to pick up this stain
    gone_s: float = math.inf


@dataclass
class Body:
    """The true state of one rover."""

    number: int
    place: complex
    heading_rad: float
    waves: list[tuple[float, float]]  # the phases and rates of the pose's drift
    born_s: float
    speed_mps: float = 0
    turn_radps: float = 0
    command: tuple[float, float] = (0, 0)
    commanded_s: float = -math.inf
    picks_until_s: float = -math.inf
    driven_s: float = 0
    driven_m: float = 0
    picks: int = 0
    is_lifting: bool = False  # whether the gripper is lifting a piece
    is_touching: bool = False
    past: deque[tuple[complex, float]] = field(default_factory=lambda: deque(maxlen=20))

    @property
    def is_battery_low(self) -> bool:
        """Whether the rover must leave for the dock."""
        return self.number % 4 == 0 and self.driven_s > LEAVES_S

    def drift(self, now_s: float) -> tuple[complex, float]:
        """Return the errors of the rover's position and heading."""
        size, direction, turn = (phase + rate * (now_s - self.born_s) for phase, rate in self.waves)
        drift_m = DRIFTS_M[0] + (DRIFTS_M[1] - DRIFTS_M[0]) * math.sin(size) ** 2
        return cmath.rect(drift_m, direction), DRIFT_RAD * math.sin(turn)


@dataclass
class Frame:
    """One frame of a rover's camera."""

    seen: list[tuple[Thing, complex]]  # what the detector has found, relative to the rover
    age_ms: int
    true_pose: tuple[complex, float]
    believed_pose: tuple[complex, float]

    def on_map(self, at: complex) -> complex:
        """Return where the rover believes a relative position to be."""
        return self.believed_pose[0] + at * cmath.rect(1, self.believed_pose[1])


class Yard:
    """The rovers and the litter. Rovers appear when they are first mentioned."""

    def __init__(self, seed: int, now_s: float, say: Callable[[str], None] = print) -> None:
        self.bodies: dict[str, Body] = {}
        self.things: list[Thing] = []
        self.picks_s: list[float] = []  # when each piece was collected
        self.wasted_picks = self.bumps = 0
        self._chance, self._say = random.Random(seed), say  # noqa: S311 - no secret
        self._seed, self._now_s, self._round_s = seed, now_s, now_s
        for _ in range(STAINS):
            self._add(self._free_places(1), is_stain=True)
        for _ in range(PAIRS):
            self._add(self._free_places(2))
        self._begin_round()

    def ask(self, *request: Any) -> Any:
        """Answer a request of a rover's hardware now."""
        return self.answer(time.monotonic(), *request)

    def answer(self, now_s: float, rover: str, request: str, *arguments: float) -> Any:
        """Advance the simulation to a time, and answer a request of a rover's hardware."""
        while self._now_s + TICK_S <= now_s:
            self._now_s += TICK_S
            for body in self.bodies.values():
                self._move(body)
            if self._now_s >= self._round_s + ROUND_S:
                self._begin_round()
        if rover not in self.bodies:
            self.bodies[rover] = self._new_body(rover)
        return getattr(self, f"_answer_{request}")(rover, *arguments)

    def _answer_drive(self, rover: str, speed_mps: float, turn_radps: float) -> None:
        body = self.bodies[rover]
        body.command, body.commanded_s = (speed_mps, turn_radps), self._now_s

    def _answer_pose(self, rover: str) -> dict[str, float]:
        body = self.bodies[rover]
        drift, drift_rad = body.drift(self._now_s)
        place = body.place + drift + self._noise(0.005)
        return {
            "x_m": place.real,
            "y_m": place.imag,
            "heading_rad": (body.heading_rad + drift_rad) % math.tau,
            "speed_mps": body.speed_mps,
            "battery_low": int(body.is_battery_low),
        }

    def _answer_detections(self, rover: str) -> tuple[list[dict[str, Any]], int]:
        frame = self.frame(rover)
        found = [(thing.kind, at) for thing, at in frame.seen]
        if self._chance.random() < FALSE_POSITIVES:
            bearing_rad = self._chance.uniform(-0.5, 0.5) * VIEW_RAD
            at = cmath.rect(self._chance.uniform(RADIUS_M, RANGE_M), bearing_rad)
            found.append((self._chance.choice(KINDS), at))
        self._chance.shuffle(found)
        return [{"kind": kind, "x": at.real, "y": at.imag} for kind, at in found], frame.age_ms

    def _answer_markers(self, rover: str) -> tuple[list[tuple[int, str, float, float]], int]:
        frame = self.frame(rover)
        placed = [(each, frame.on_map(at)) for each, at in frame.seen if not each.is_stain]
        return [(each.marker, each.kind, at.real, at.imag) for each, at in placed], frame.age_ms

    def _answer_pick(self, rover: str) -> tuple[bool, float]:
        """Start the gripper. Return whether it will have a piece, and how long it takes."""
        body = self.bodies[rover]
        body.picks, body.picks_until_s = body.picks + 1, self._now_s + PICK_S
        gripper = body.place + cmath.rect(GRIPPER_M, body.heading_rad)
        there = (each for each in self.things if each.gone_s == math.inf)
        piece = next((each for each in there if abs(each.place - gripper) < REACH_M), None)
        if piece and piece.is_stain:
            piece.is_tried, piece = True, None
        if piece:
            piece.gone_s, body.is_lifting = body.picks_until_s, True
            self.picks_s.append(piece.gone_s)
            self._say(f"{rover} has collected a {piece.kind}; {len(self.litter())} left")
        else:
            self.wasted_picks += 1
            self._say(f"{rover} has found nothing to pick up")
        return piece is not None, PICK_S

    def litter(self) -> list[Thing]:
        """Return the pieces that no gripper has reached."""
        return [each for each in self.things if not each.is_stain and each.gone_s == math.inf]

    def frame(self, rover: str) -> Frame:
        """Return the newest frame that a rover's detector has finished."""
        body, ticks = self.bodies[rover], round(self._chance.uniform(*DELAYS_S) / TICK_S)
        (place, heading_rad), taken_s = body.past[-1 - ticks], self._now_s - ticks * TICK_S
        seen = []
        for thing in self.things:
            is_there = thing.gone_s > taken_s and is_visible(place, heading_rad, thing.place)
            if is_there and self._chance.random() >= MISSES:
                at = (thing.place - place) * cmath.rect(1, -heading_rad)
                seen.append((thing, at + self._noise(NOISE * abs(at))))
        drift, drift_rad = body.drift(taken_s)
        believed = place + drift, heading_rad + drift_rad
        return Frame(seen, round(ticks * TICK_S * 1000), (place, heading_rad), believed)

    def _move(self, body: Body) -> None:
        body.is_lifting &= self._now_s < body.picks_until_s
        may_move = body.picks_until_s <= self._now_s < body.commanded_s + TIMEOUT_S
        speed_mps, turn_radps = body.command if may_move else (0, 0)
        body.speed_mps += _limit(speed_mps - body.speed_mps, ACCELERATION_MPS2 * TICK_S)
        body.turn_radps += _limit(turn_radps - body.turn_radps, TURN_ACCELERATION_RADPS2 * TICK_S)
        body.heading_rad = (body.heading_rad + body.turn_radps * TICK_S) % math.tau
        if body.speed_mps:
            self._advance(body)
        body.past.append((body.place, body.heading_rad))

    def _advance(self, body: Body) -> None:
        """Move a rover for one tick. One that touches something slides along it."""
        for slide_rad in 0, 1, -1, 1.5, -1.5:
            step_m = body.speed_mps * TICK_S * math.cos(slide_rad)
            place = body.place + cmath.rect(step_m, body.heading_rad + slide_rad)
            if (gap_m := self._gap_m(place, body)) >= 0:
                body.is_touching &= gap_m < RADIUS_M / 2
                body.place, body.driven_m = place, body.driven_m + abs(step_m)
                body.driven_s += TICK_S
                return
            self.bumps += not body.is_touching
            body.is_touching = True

    def _gap_m(self, place: complex, body: Body | None = None) -> float:
        """Return the gap between a rover at a place and the nearest wall, rock or other rover."""
        others = [each.place for each in self.bodies.values() if each is not body]
        return min([clearance_m(place), *(abs(at - place) - RADIUS_M for at in others)]) - RADIUS_M

    def _new_body(self, rover: str) -> Body:
        """Return a rover that stands near the dock. Its name decides where, unless that place is taken."""
        number = int(re.sub(r"\D", "", rover)[-6:] or sum(rover.encode()))
        place = DOCK + 1.1 * complex(number % 8, number // 8 % 2)
        while self._gap_m(place) < RADIUS_M or not is_free(place):
            place = self._anywhere()
        chance = random.Random(f"{self._seed} {rover}")  # noqa: S311 - no secret
        waves = [(chance.uniform(0, math.tau), chance.uniform(0.05, 0.15)) for _ in range(3)]
        body = Body(number, place, math.pi / 2, waves, self._now_s)
        body.past.extend([(body.place, body.heading_rad)] * 20)
        return body

    def _begin_round(self) -> None:
        self._round_s = self._now_s
        self.things = [each for each in self.things if each.gone_s > self._now_s]
        for _ in range(PIECES - len(self.litter())):
            self._add(self._free_places(1))
        for body in self.bodies.values():
            body.driven_s = 0

    def _add(self, places: list[complex], *, is_stain: bool = False) -> None:
        kind = self._chance.choice(KINDS)
        for place in places:
            self.things.append(Thing(self._chance.randrange(10**6), kind, place, is_stain))

    def _free_places(self, count: int) -> list[complex]:
        """Return places in a line for so many things."""
        while True:
            first, step = self._anywhere(), cmath.rect(PAIR_M, self._chance.uniform(0, math.tau))
            places = [first + step * at for at in range(count)]
            if all(
                is_free(place)
                and clearance_m(place) > MARGIN_M
                and abs(place - DOCK) > 3 * MARGIN_M
                and all(abs(place - each.place) > PAIR_M for each in self.things)
                for place in places
            ):
                return places

    def _anywhere(self) -> complex:
        xs, ys = [each.real for each in WALLS], [each.imag for each in WALLS]
        return complex(*(self._chance.uniform(min(axis), max(axis)) for axis in (xs, ys)))

    def _noise(self, deviation_m: float) -> complex:
        return complex(self._chance.gauss(0, deviation_m), self._chance.gauss(0, deviation_m))


def is_visible(camera: complex, heading_rad: float, place: complex) -> bool:
    """Return whether a place is in a camera's view, and behind no rock."""
    distance_m, bearing_rad = cmath.polar((place - camera) * cmath.rect(1, -heading_rad))
    return distance_m < RANGE_M and abs(bearing_rad) < VIEW_RAD / 2 and not crossings(camera, place)


def is_free(place: complex) -> bool:
    """Return whether a place is within the walls, and in no rock."""
    return crossings(DOCK, place) % 2 == 0


def crossings(start: complex, end: complex) -> int:
    """Return how many edges of walls and rocks a line crosses."""

    def is_left(a: complex, b: complex, place: complex) -> bool:
        return ((place - a) * (b - a).conjugate()).imag > 0

    return sum(
        is_left(start, end, a) != is_left(start, end, b)
        and is_left(a, b, start) != is_left(a, b, end)
        for a, b in EDGES
    )


def nearest_on(a: complex, b: complex, place: complex) -> complex:
    """Return the point of an edge that is nearest to a place."""
    return a + (b - a) * min(max(((place - a) / (b - a)).real, 0), 1)


def clearance_m(place: complex) -> float:
    """Return the distance to the nearest wall or rock."""
    return min(abs(nearest_on(a, b, place) - place) for a, b in EDGES)


def _limit(value: float, most: float) -> float:
    return min(max(value, -most), most)


def create_simulator(seed: int) -> Yard:
    """Return a new yard. On virtual time, flockmq calls this, and gives the yard to each `Rover`."""
    return Yard(seed, time.monotonic())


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
    """Simulate the yard until the program is stopped."""
    yard = create_simulator(seed=1)
    server = await listen(yard.answer, int(os.environ["FLOCKMQ_SIMULATOR_PORT"]))
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
