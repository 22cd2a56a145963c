"""Notices that a calibrated camera has been turned.

The camera is compared with each other observer alone. One that has turned disagrees with all of them in the same way,
whereas its neighbours disagree only with it. Of just two cameras, neither is blamed.

Sound observers differ by a degree or two, but steadily, so each comparison is relative to the earlier ones.
This module does no I/O.

A turn of about two degrees shows within a minute of traffic. One that happened while the device was off has no
earlier comparisons, and needs about three degrees if the people are within 6 m.
"""

from __future__ import annotations

import math
from collections import Counter
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.features.cameras.calibration.matching import GATE, Freedom, Guess, Matcher
from flockmq.features.cameras.calibration.search import sized
from flockmq.features.cameras.geometry.camera import turned

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from flockmq.features.cameras.calibration.traffic import Traffic
    from flockmq.features.cameras.geometry.camera import Array, Camera

WINDOW_S: Final = 20.0
"""The traffic that one comparison takes. The second after a bump ends within a minute."""
TURN_MIN: Final = math.radians(1.4)
"""The least turn that is reported: 70 % of the two degrees that move a person at 6 m by half a metre."""
DIFFERENCE_M: Final = 0.22
"""By how much sound observers may differ before their usual difference is known: the radius of a body."""
ROLL_WEIGHT: Final = 0.3
"""How far a roll moves a usual image point, compared with a pan of the same angle."""
LEARNING_RATE: Final = 0.1
"""How much a sound comparison changes the usual difference. A bump in the middle of one then hardly does."""
USUAL_MAX: Final = 64
"""Maximum observers whose usual difference is kept, the most recent ones: all robots of a large hall."""
TURN_MAX: Final = math.radians(20)
"""The largest turn that is sought. The picture itself shows larger ones (`features/cameras/sight`)."""
BOXES_MAX: Final = 150
WITNESSES_MAX: Final = 5
"""The boxes of a comparison, and the observers that it asks. Each takes about 15 ms."""
PLACES_MIN: Final = 12
"""The least places in the image with a match. A few may be those of somebody who sits."""


class TurnCheck:
    """The check of one calibration, given the frames' aspect ratio and the known heights of kinds."""

    def __init__(self, camera: Camera, aspect: float, heights_m: Mapping[str, float]) -> None:
        self._camera, self._aspect, self._heights_m = camera, aspect, heights_m
        self._usual: dict[str, Array] = {}
        """By observer: the turn that it asks for while the camera is sound."""

    def turn_deg(self, traffic: Traffic) -> float | None:
        """Return the angle by which the others find the camera turned: 0 if it is sound, None if they cannot tell."""
        turns, votes, limits = {}, [], []
        for observer, turn, distance_m in self._compare(traffic):
            turns[observer] = turn
            vote = (turn - self._usual.get(observer, 0.0)) * (1, 1, ROLL_WEIGHT)
            limit = max(TURN_MIN, 0 if observer in self._usual else DIFFERENCE_M / distance_m)
            for _ in range(2 if observer in traffic.non_cameras else 1):
                votes.append(vote)
                limits.append(limit)
        if len(votes) < 2:
            return None
        common = np.median(votes, axis=0)
        angle = float(np.linalg.norm(common)) + 1e-9
        fractions = np.sort(np.array(votes) @ common / angle / limits)
        # Most must find the turn, and all must find half of it, except for one in four.
        if fractions[(len(fractions) - 1) // 2] >= 1 and fractions[len(fractions) // 4] >= 0.5:
            return math.degrees(angle)
        for observer, turn in turns.items():
            usual = self._usual.pop(observer, turn)
            self._usual[observer] = usual + LEARNING_RATE * (turn - usual)
        self._usual = dict(list(self._usual.items())[-USUAL_MAX:])
        return 0.0

    def _compare(self, traffic: Traffic) -> Iterator[tuple[str, Array, float]]:
        """Yield the observers that share most of the view, each with the result of `_turn`."""
        if not (kind := traffic.shared_kind(self._heights_m)):
            return
        in_view: Counter[str] = Counter()
        for (its_kind, observer, _), rows in traffic.tracks.items():
            if its_kind == kind:
                in_view[observer] += int(self._camera.shows(np.array(rows)[:, 1:3]).sum())
        boxes, guess = (
            np.array(traffic.boxes[kind]),
            Guess(self._camera, 0.0, self._heights_m[kind]),
        )
        for observer, _ in (+in_view).most_common(WITNESSES_MAX):
            matcher = Matcher(boxes, traffic.objects(kind, observer), self._aspect, BOXES_MAX)
            if turn := _turn(matcher, sized(matcher, guess, kind)):
                yield observer, *turn


def _turn(matcher: Matcher, guess: Guess) -> tuple[Array, float] | None:
    """Return the pan, tilt and roll that one observer's objects ask for, and their distance; None if too few match."""
    camera = guess.camera
    start = guess._replace(
        camera=camera._replace(axes=turned(camera.axes, _usual_offset(matcher, guess)))
    )
    refined, _ = matcher.refine(start, Freedom(), (6, 5, 4, 4))
    squares, places, _ = matcher.match(refined, matcher.times)
    matched, by_chance = squares < GATE**2, matcher.match(refined, matcher.wrong_times)[0] < GATE**2
    if len(np.unique(matcher.cells[matched])) < PLACES_MIN or matched.sum() < 1.3 * by_chance.sum():
        return None
    rotation = refined.camera.axes @ np.linalg.inv(camera.axes)
    distance_m = math.hypot(
        np.median(np.hypot(*(places[matched] - camera.position[:2]).T)), camera.position[2]
    )
    return (rotation - rotation.T)[[0, 2, 1], [2, 1, 0]] / 2, distance_m


def _usual_offset(matcher: Matcher, guess: Guess) -> Array:
    """Return the pan and tilt by which most boxes lie beside an object of their size."""
    offsets = matcher.boxes[:, None] - guess.boxes(matcher.objects(matcher.times)[0])
    is_alike = abs(offsets[..., 1] - offsets[..., 2]) < GATE * matcher.errors[:, 1:2]
    angles = offsets[is_alike][:, :2] / guess.camera.lens.focal * (1, -1)
    edges = np.linspace(-TURN_MAX, TURN_MAX, 41)
    counts = np.histogram2d(angles[:, 0], angles[:, 1], (edges, edges))[0]
    counts = counts[1:, 1:] + counts[:-1, 1:] + counts[1:, :-1] + counts[:-1, :-1]
    pan, tilt = np.unravel_index(counts.argmax(), counts.shape)
    return np.array([edges[pan + 1], edges[tilt + 1], 0.0])
