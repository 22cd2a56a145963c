"""A camera that replays recorded boxes through the product's own camera geometry."""

from __future__ import annotations

import asyncio
import math
import time
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.features.cameras.detection.detections import Detection as BoxDetection
from flockmq.features.cameras.options import read_camera_options
from flockmq.features.cameras.scene import Scene
from flockmq.features.cameras.tracking.lens import Lens
from flockmq.features.cameras.tracking.tracker import WEAK_FRACTION
from sim.driving.facts import Detection, Scan

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Mapping, Sequence
    from random import Random

    from bench.shift.people import People
    from flockmq_agent.core.interfaces.sensor import Observation
    from sim.driving.geometry import Box, Point

__all__ = ["Camera", "Footage", "feet"]

LATENCY_S: Final = 0.04, 0.06
"""The least and the greatest time that the detector takes."""
NOISE_M: Final = 0.15
"""About how far the feet of a box lie from the label, along one axis."""
MATCH_M: Final = 0.5
"""A box is a detection of the nearest person, if its feet are this near to them. Otherwise it is a false one."""


class Footage(NamedTuple):
    """The recording of one camera."""

    frames: Sequence[tuple[float, Sequence[Mapping[str, str]]]]
    """The time of each frame, and its boxes as rows with `score`, `top`, `left`, `bottom` and `right`."""
    pairs: Sequence[Sequence[float]]
    """The camera's `floor`."""
    aspect: float
    score_min: float
    to_floor: Callable[[float, float], Point]
    """The published calibration, with which the checker places a box."""
    area: Box
    """The ground that the checker takes to be in view."""


def feet(row: Mapping[str, str]) -> Point:
    """Return the middle of a box's lower side."""
    return (float(row["left"]) + float(row["right"])) / 2, float(row["bottom"])


class Camera:
    """A Python sensor. It begins when `began_s` is set, and passes each frame to `on_scan` as the checker sees it."""

    ttl_ms = 10_000

    def __init__(
        self,
        name: str,
        footage: Footage,
        people: People,
        random: Random,
        on_scan: Callable[[Scan], None],
    ) -> None:
        self._name, self._footage, self._people = name, footage, people
        self._random, self._on_scan = random, on_scan
        self.began_s: asyncio.Future[float] = asyncio.get_running_loop().create_future()

    async def observations(self) -> AsyncIterator[Observation]:
        """Yield the observations of each frame."""
        footage = self._footage
        options = read_camera_options(
            {
                "source": 0,
                "model": "recorded",
                "floor": footage.pairs,
                "score_min": footage.score_min,
            }
        )
        scene, lens = Scene(options), Lens(options.view_deg, {}, options.approaches)
        began_s = await asyncio.shield(self.began_s)
        for at_s, rows in footage.frames:
            captured_s = began_s + at_s
            await asyncio.sleep(captured_s + self._random.uniform(*LATENCY_S) - time.monotonic())
            boxes = [
                BoxDetection("person", score, (top, left, bottom, right))
                for row in sorted(rows, key=lambda row: -float(row["score"]))
                if (score := float(row["score"])) >= WEAK_FRACTION * footage.score_min
                for top, left, bottom, right in [(float(row[side]) for side in ("top", "left", "bottom", "right"))]
            ]  # fmt: skip
            self._on_scan(self._scan(at_s, rows))
            for each in scene.see(boxes, lens, round(captured_s * 1e9), footage.aspect):
                yield each

    def _scan(self, at_s: float, rows: Sequence[Mapping[str, str]]) -> Scan:
        footage, people, found = self._footage, self._people.at(at_s), []
        for row in rows:
            if float(row["score"]) >= footage.score_min:
                place = footage.to_floor(*feet(row))
                distances = ((math.dist(place, each.place), each.name) for each in people)
                distance_m, name = min(distances, default=(math.inf, ""))
                found.append(Detection(name if distance_m < MATCH_M else "", "person", place))
        return Scan(self._name, at_s, found, NOISE_M, footage.area.contains)
