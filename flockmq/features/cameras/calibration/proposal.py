"""Judges the camera that a search has found, and makes floor points of it. This module does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.features.cameras.calibration.agreement import agrees
from flockmq.features.cameras.calibration.matching import GATE, NUDGE, Matcher
from flockmq.features.cameras.calibration.search import DELAYS_S, search
from flockmq.features.cameras.calibration.service import Proposal
from flockmq.features.cameras.floor_view import heights_of
from flockmq.features.cameras.geometry.point_checks import calibration_flaw

if TYPE_CHECKING:
    from flockmq.features.cameras.calibration.matching import Guess
    from flockmq.features.cameras.calibration.traffic import Traffic
    from flockmq.features.cameras.geometry.camera import Array, Camera
    from flockmq.features.cameras.geometry.fitting import Pairs
    from flockmq.features.cameras.options import Options

BOXES_MAX: Final = 400
"""The size of the sample. More boxes repeat the same places."""
MATCHES_MIN: Final = 40
"""The least matches: about four for each parameter."""
SPREAD_M_MIN: Final = 0.4
"""The least standard deviation of the path across its main direction: twice the error of a position."""
NON_RIGID_MIN: Final = 0.1
"""The least fraction of the squared velocities that no rigid motion explains. Noise gives about half as much."""
HEIGHT_OFF_MAX: Final = 0.2
"""By which fraction the objects may differ from their kind's height: adults are between 1.4 and 2.0 m."""
ERROR_M_MAX: Final = 0.5
"""The largest predicted error, on nine tenths of the ground in the view as far as the path has led."""
PAIRS: Final = 12
"""The floor points of a proposal, which determine its lens well."""
DELAY_ERROR_S: Final = 0.05
"""By how much a delay may exceed the longest that the search tries."""
DELAY_MS_MAX: Final = 5_000
"""The limit of `delay_ms`."""

UNRELATED: Final = (
    "the movement that the camera sees matches nothing that the other observers report; "
    "keep walking, with turns, on ground that both it and another observer see"
)
RIGID_MOTION: Final = (
    "the path always turns the same way, which hides the camera's delay; walk with turns and stops"
)
STRAIGHT: Final = "the path is nearly a straight line; walk a wide figure of eight"


def lack_of(traffic: Traffic) -> str:
    """Return what is plainly missing, with the remedy; empty if a search is worth its time."""
    if not traffic.boxes:
        return "the camera has seen nobody from head to foot; walk through its view"
    if not traffic.tracks:
        return "no other observer reports anybody; walk where one does, or drive a robot that has body in [floor]"
    if not (kind := traffic.shared_kind()):
        own, theirs = (
            ", ".join(sorted(kinds)[:3])
            for kinds in (set(traffic.boxes), {key[0] for key in traffic.tracks})
        )
        return (
            f"the camera sees {own}, but the other observers see {theirs}; if these are the same class, set rename in "
            "[floor.observers]"
        )
    if len(traffic.boxes[kind]) < MATCHES_MIN:
        return "the camera has seen too little so far; keep walking through its view"
    return ""


def propose(traffic: Traffic, options: Options, aspect: float) -> Proposal | str:
    """Return a calibration, or what is missing with its remedy. This takes up to some seconds."""
    if lack := lack_of(traffic):
        return lack
    kind = traffic.shared_kind()
    rows = np.array(traffic.boxes[kind])
    matcher = Matcher(rows, traffic.objects(kind), aspect, BOXES_MAX)
    height_m = heights_of(options).get(kind)
    fit = search(matcher, kind, height_m, options.lens)
    if fit is None:
        return UNRELATED
    guess, covariance = fit
    squares, places, velocities = matcher.match(guess, matcher.times)
    matched = squares < GATE**2
    if (
        matched.sum() < MATCHES_MIN
        or _is_upside_down(guess.camera)
        or not agrees(matcher, guess, rows)
    ):
        return UNRELATED
    if np.linalg.eigvalsh(np.cov(places[matched].T))[0] < SPREAD_M_MIN**2:
        return STRAIGHT
    if _is_rigid(places[matched], velocities[matched]):
        return RIGID_MOTION
    if (
        guess.delay_s > max(DELAYS_S) + DELAY_ERROR_S
    ):  # a still longer one may fit better, with another heading
        return (
            f"the camera seems to lag {guess.delay_s:.1f} s or more behind the other observers; add that to its "
            "delay_ms, and calibrate it again"
        )
    if height_m and abs(guess.height_m / height_m - 1) > HEIGHT_OFF_MAX:
        return (
            f"with this calibration, a {kind} would be {guess.height_m:.1f} m tall, not {height_m:g} m; check "
            "heights_m, and that the others report metres, and walk upright"
        )
    return _proposal(guess, covariance, places[matched], options)


def _is_upside_down(camera: Camera) -> bool:
    """Return whether a camera is one that fits the mirror image of the floor."""
    return bool(camera.position[2] <= 0 or camera.axes[1, 2] > 0.5)


def _is_rigid(places: Array, velocities: Array) -> bool:
    """Return whether objects move like one rigid body, so that a delay looks like a turn."""
    arms, changes = ((vectors - vectors.mean(axis=0)) @ (1, 1j) for vectors in (places, velocities))
    rest = changes - arms * np.vdot(arms, changes) / np.vdot(arms, arms)
    return bool(rest.var() < NON_RIGID_MIN * (velocities**2).sum(axis=1).mean())


def _proposal(guess: Guess, covariance: Array, path: Array, options: Options) -> Proposal | str:
    """Return the proposal for a camera that fits a path, unless it is uncertain elsewhere in its view."""
    camera, steps = guess.camera, np.linspace(0.04, 0.96, 24)
    points = np.stack(np.meshgrid(steps, steps), axis=-1).reshape(-1, 2)
    reach_m = np.hypot(*(path - camera.position[:2]).T).max()
    points = points[np.hypot(*(camera.on_floor(points) - camera.position[:2]).T) <= reach_m]
    if len(points) < PAIRS or calibration_flaw(pairs := _pairs(camera, points), options.lens):
        return UNRELATED
    nudged = [
        guess.changed(step).camera.on_floor(points) for step in np.eye(len(covariance)) * NUDGE
    ]
    slopes = (np.array(nudged) - camera.on_floor(points)) / NUDGE
    errors = np.sqrt(np.einsum("ink,ij,jnk->n", slopes, covariance, slopes))
    if (error_m := float(np.percentile(errors, 90))) > ERROR_M_MAX:
        u, v = points[errors.argmax()]
        corner = (
            f"{'upper' if v < points[:, 1].mean() else 'lower'} {'left' if u < 0.5 else 'right'}"
        )
        return f"the error is still {error_m:.1f} m; walk with turns and stops, also in the {corner} of the image"
    delay_ms = min(max(options.delay_ms + 10 * round(guess.delay_s * 100), 0), DELAY_MS_MAX)
    x, y, height = camera.position.round(2).tolist()
    return Proposal(pairs, delay_ms, round(error_m, 2), (x, y, height))


def _pairs(camera: Camera, points: Array) -> Pairs:
    """Return floor points that are far apart in the image, the furthest from the camera first."""
    places = camera.on_floor(points)
    chosen = [np.hypot(*(places - camera.position[:2]).T).argmax()]
    while len(chosen) < PAIRS:
        chosen.append(
            np.linalg.norm(points[:, None] - points[chosen], axis=-1).min(axis=1).argmax()
        )
    return tuple(map(tuple, np.c_[points, places][chosen].round(2).tolist()))
