"""The baselines of `team`: the same agent, model and sensors, with an ideal map in place of the device's.

The map asks the simulator which thing each detection is. So it knows a piece from its first detection, never confuses
two, gets no false positives, and drops a missing piece at the first look. Only positions keep the sensors' errors, and
stains still look like litter. Rovers that share one such map have perfect sharing, without any delay. Rovers with a
map each share nothing, except that they still get each other's poses, so that collisions do not spoil their score.
"""

from __future__ import annotations

import asyncio
import cmath
import time
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import numpy as np

from bench.team.folder import SIMULATOR, load_model
from bench.team.score import free_points

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from flockmq import Device

__all__ = ["IdealMap", "IdealRover", "Poses"]

Poses: TypeAlias = dict[str, dict[str, Any]]
"""The newest pose of every rover."""

SITE: Final = "swarm"
ROWS: Final = 3
CELL_M: Final = 1.0
FADING: Final = 0.8
"""The weight that earlier detections keep at a new one, so that an estimate follows the drift of the pose."""
OWN_S: Final = 2.0
"""For this long, a rover prefers its own estimate of a piece, in which the error of its pose cancels."""


class IdealMap:
    """What the rovers that share this map know."""

    def __init__(self) -> None:
        self.estimates: dict[str, dict[str, tuple[complex, float, float]]] = {}
        """By piece and rover: the position, its weight, and the time of the last detection."""
        self.finished: set[str] = set()
        self.unsearched = {f"place-{at}": place for at, place in enumerate(free_points(CELL_M))}
        self.holders: dict[str, str] = {}

    def detect(self, piece: str, rover: str, place: complex, weight: float, now_s: float) -> None:
        """Add a detection to a rover's estimate."""
        if piece not in self.finished:
            estimates = self.estimates.setdefault(piece, {})
            before, earlier, _ = estimates.get(rover, (0j, 0, 0))
            total = earlier * FADING + weight
            estimates[rover] = before + (place - before) * weight / total, total, now_s

    def finish(self, piece: str) -> None:
        """Forget a piece or a stain for good."""
        self.finished.add(piece)
        self.estimates.pop(piece, None)

    def claim(self, rover: str, goal: str | None) -> None:
        """Replace a rover's claim. The first claim of a goal wins."""
        self.holders = {each: by for each, by in self.holders.items() if by != rover}
        if goal:
            self.holders.setdefault(goal, rover)

    def litter(self, rover: str, now_s: float) -> dict[str, complex]:
        """Return the best position of each piece for a rover."""
        places = {}
        for piece, estimates in self.estimates.items():
            is_own = rover in estimates and now_s < estimates[rover][2] + OWN_S
            used = [estimates[rover]] if is_own else estimates.values()
            places[piece] = sum(at * weight for at, weight, _ in used) / sum(e[1] for e in used)
        return places


class IdealRover:
    """Runs the model of a rover in a `LocalSwarm` on an ideal map. The device itself must have no model."""

    def __init__(self, name: str, yard: Any, known: IdealMap, poses: Poses) -> None:
        self._name, self._yard, self._map, self._poses = name, yard, known, poses
        self._model = load_model()

    async def run(self, device: Device) -> None:
        """Follow the agent's reports, and answer each pose with a result."""
        home = f"flock/v1/{SITE}"
        async with (
            asyncio.TaskGroup() as group,
            device.messages(f"{home}/sensor/{self._name}/pose") as poses,
        ):
            group.create_task(self._follow_removals(device))
            async for message in poses:
                self._poses[self._name] = pose = message.json()
                self._map.claim(self._name, pose.get("claim"))
                self._look()
                await device.publish(
                    f"{home}/inference/{self._name}/drive", self._decide(pose), qos=0
                )

    async def _follow_removals(self, device: Device) -> None:
        async with device.messages("local/flockmq/obstacle/+/+") as operations:
            async for message in operations:
                self._map.finish(message.topic.split("/")[-2])

    def _look(self) -> None:
        """Put a frame on the map."""
        frame, known, now_s = self._yard.frame(self._name), self._map, time.monotonic()
        for thing, at in frame.seen:
            known.detect(str(thing.marker), self._name, frame.on_map(at), abs(at) ** -2, now_s)
        for thing in self._yard.things:
            is_gone = thing.gone_s < now_s - frame.age_ms / 1000
            if is_gone and SIMULATOR.is_visible(*frame.true_pose, thing.place):
                known.finish(str(thing.marker))
        known.unsearched = {
            name: place
            for name, place in known.unsearched.items()
            if not SIMULATOR.is_visible(*frame.believed_pose, place)
        }

    def _decide(self, pose: dict[str, Any]) -> dict[str, Any]:
        """Run the model, and return its result."""
        place, to_own = _place(pose), cmath.rect(1, -pose["heading_rad"])
        holders, inputs, ids = self._map.holders, {}, {}

        def nearest(rows: Iterable[Sequence[Any]], width: int) -> Any:
            """Return an input from rows that begin with a position on the map."""
            table = np.zeros((1, ROWS, width), np.float32)
            for row, (at, *rest) in enumerate(sorted(rows, key=lambda e: abs(e[0] - place))[:ROWS]):
                table[0, row] = *_pair((at - place) * to_own), *rest, 1
            return table

        litter = self._map.litter(self._name, time.monotonic())
        for name, goals in ("litter", litter), ("places", self._map.unsearched):
            free = [each for each in goals if holders.get(each, self._name) == self._name]
            free.sort(key=lambda each, goals=goals: abs(goals[each] - place))  # type: ignore[misc]  # binds the loop's value
            ids[name] = [*free, *[None] * ROWS][:ROWS]
            inputs[name] = nearest([(goals[each], each in holders) for each in free[:ROWS]], 4)
        others = [each for name, each in self._poses.items() if name != self._name]
        velocities = [cmath.rect(each["speed_mps"], each["heading_rad"]) for each in others]
        inputs["rovers"] = nearest(
            [(_place(each), *_pair(by * to_own)) for each, by in zip(others, velocities, strict=True)], 5
        )  # fmt: skip
        inputs["solids"] = nearest([(at,) for at in _nearest_of_solids(place)], 3)
        fields = "x_m", "y_m", "heading_rad", "battery_low"
        inputs["pose"] = np.array([[pose[each] for each in fields]], np.float32)
        names = [each.name for each in self._model.get_outputs()]
        outputs = [each.tolist() for each in self._model.run(None, inputs)]
        return {"outputs": dict(zip(names, outputs, strict=True)), "rows": ids}


def _nearest_of_solids(place: complex) -> list[complex]:
    """Return the nearest point of each wall and of each rock."""
    walls = [[edge] for edge in _edges(SIMULATOR.WALLS)]
    return [
        min((SIMULATOR.nearest_on(*edge, place) for edge in edges), key=lambda at: abs(at - place))
        for edges in (*walls, *map(_edges, SIMULATOR.ROCKS))
    ]


def _edges(corners: list[complex]) -> list[tuple[complex, complex]]:
    return [(corners[at - 1], corners[at]) for at in range(len(corners))]


def _place(pose: dict[str, Any]) -> complex:
    return complex(pose["x_m"], pose["y_m"])


def _pair(vector: complex) -> tuple[float, float]:
    return vector.real, vector.imag
