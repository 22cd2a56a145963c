"""`calibration --data FOLDER`: how well the cameras of a recording calibrate and check themselves.

`self` leaves each camera out in turn. It gets 30 s of what real devices report for the others, and the error is that of
the true positions through the published calibration and back through the proposed points. It then gets those reports
from wrong times, and mirrored, which it must refuse. `pair` does the same with only the next camera as a reference.
`turned` pans or tilts each camera in turn by two degrees after a first window of traffic, and lets all cameras check
themselves on both windows.
"""

from __future__ import annotations

import asyncio
import copy
import math
import time
from functools import partial
from typing import TYPE_CHECKING, Final

import numpy as np
from msgspec.structs import replace

from bench.benchmarks.floor import DETECTION_S, camera_options, device_of, replay
from bench.common.processes import BenchFailed
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.tracking.floor_recording import read_recording
from flockmq.features.cameras.calibration.proposal import propose
from flockmq.features.cameras.calibration.traffic import Traffic
from flockmq.features.cameras.calibration.turns import WINDOW_S, TurnCheck
from flockmq.features.cameras.calibration.watch import ROUND_S
from flockmq.features.cameras.floor_view import HEIGHTS_M, FloorView
from flockmq.features.cameras.geometry.bodies import BORDER
from flockmq.features.cameras.geometry.camera import rays_of, turned
from flockmq.features.cameras.geometry.fitting import fit_camera
from flockmq.testing import run as run_on_virtual_time

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from bench.tracking.floor_recording import Recording
    from flockmq.features.cameras.geometry.camera import Camera
    from flockmq_agent.world.floor.observing import Observing

__all__ = ["run"]

TURN_DEG: Final = 2.0
_SIDES: Final = ("left", "top", "right", "bottom")


async def run(*, data: Path, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure the recording in `data`; if `quick`, only its first camera. `only` may name some measurements."""
    recording, result = read_recording(data), BenchResult("calibration")
    if not recording.truth or not all("pairs" in each for each in recording.calibrations.values()):
        raise BenchFailed(f"{data} needs a truth, and only cameras as observers")
    names = list(recording.calibrations)[: 1 if quick else None]
    parts: dict[str, Callable[[Recording, list[str]], dict[str, float]]] = {
        "self": _leave_out,
        "pair": partial(_leave_out, references=1),
        "turned": _turn_each,
    }
    for system, measure in in_parts(parts.items()):
        if not only or system in only:
            result.add(
                f"{data.name}, {system}", **await asyncio.to_thread(measure, recording, names)
            )
    return result


def _leave_out(
    recording: Recording, names: list[str], references: int | None = None
) -> dict[str, float]:
    errors, people, wrong, cpu_s = [], [], [], []
    for name in names:
        at = (ring := list(recording.calibrations)).index(name)
        chosen = (ring[at + 1 :] + ring[:at])[:references]
        others = {other: each for other, each in recording.calibrations.items() if other in chosen}
        traffic = _traffic(
            recording, name, _reports(recording._replace(calibrations=others), ROUND_S), ROUND_S
        )
        options, aspect = camera_options(recording.calibrations[name]), _aspect(recording, name)
        began_s = time.thread_time()
        proposal = propose(traffic, options, aspect)
        cpu_s.append(time.thread_time() - began_s)
        if not isinstance(proposal, str):
            true, places = _camera(recording, name), np.array([row[2] for row in recording.truth])
            places = places[true.shows(places)]
            found = fit_camera(proposal.floor, None, aspect).camera.on_floor(true.project(places))
            errors.append(float(np.median(np.hypot(*(found - places).T))))
            people.append(
                _people_error_m(
                    recording, traffic, FloorView(replace(options, floor=proposal.floor), aspect)
                )
            )
        wrong += [not isinstance(propose(each, options, aspect), str) for each in _wrong(traffic)]
    figures = {
        "cameras": len(names),
        "accepted": len(errors),
        "wrong_references": len(wrong),
        "wrong_accepted": sum(wrong),
        "cpu_s": max(cpu_s),
    }
    return figures | (
        {
            "median_error_cm": 100 * float(np.median(errors)),
            "worst_median_cm": 100 * max(errors),
            "people_error_cm": 100 * float(np.median(people)),
        }
        if errors
        else {}
    )


def _people_error_m(recording: Recording, traffic: Traffic, view: FloorView) -> float:
    """Return the median distance from the place of a box to the nearest true position."""
    truth: dict[float, list[tuple[float, float]]] = {}
    for at_s, _, place in recording.truth:
        truth.setdefault(round(at_s, 2), []).append(place)
    errors = []
    for at_s, top, left, bottom, right in traffic.boxes["person"]:
        x, y = view.place("person", (top, left, bottom, right))
        if x is not None and y is not None and recording.is_scored((x, y)):
            errors.append(
                min(
                    (math.dist((x, y), each) for each in truth.get(round(at_s, 2), ())),
                    default=math.inf,
                )
            )
    return float(np.median(errors))


def _wrong(traffic: Traffic) -> Iterator[Traffic]:
    """Yield the traffic with the others' tracks from another time, and mirrored."""
    for shift_s, sign in ((ROUND_S / 2, 1), (0, -1)):
        wrong = copy.deepcopy(traffic)
        for rows in wrong.tracks.values():
            rows[:] = sorted(
                ((at + shift_s) % ROUND_S, x, sign * y, xx, sign * xy, *rest)
                for at, x, y, xx, xy, *rest in rows
            )
        yield wrong


def _turn_each(recording: Recording, names: list[str]) -> dict[str, float]:
    own: list[float] = []
    window_s = min(WINDOW_S, recording.steps_s[-1] // 2)
    checks = {
        name: TurnCheck(_camera(recording, name), _aspect(recording, name), HEIGHTS_M)
        for name in recording.calibrations
    }
    reports = _reports(recording, window_s)
    others = [
        check.turn_deg(_traffic(recording, name, reports, window_s)) or 0.0
        for name, check in checks.items()
    ]
    for number, bumped in enumerate(["", *names]):
        later = _after(recording, window_s, bumped, 1j**number * math.radians(TURN_DEG))
        reports = _reports(later, window_s)
        for name, check in copy.deepcopy(checks).items():
            angle = check.turn_deg(_traffic(later, name, reports, window_s))
            (own if name == bumped else others).append(angle or 0.0)
    return {
        "cameras": len(own),
        "named": sum(each > 0 for each in own),
        "checks_of_others": len(others),
        "blamed": sum(each > 0 for each in others),
    }


def _after(recording: Recording, start_s: float, bumped: str, turn: complex) -> Recording:
    """Return the rest of a recording, with a camera panned by the real part of `turn`, and tilted by the other."""
    scans = {
        name: [
            each._replace(time_s=each.time_s - start_s)
            for each in all_scans
            if each.time_s >= start_s
        ]
        for name, all_scans in recording.scans.items()
    }
    if bumped:
        lens = _camera(recording, bumped).lens
        rotation = turned(np.eye(3), np.array([turn.real, turn.imag, 0]))

        def moved(row: dict[str, str]) -> dict[str, str]:
            left, top, right, bottom = sides = np.array([float(row[each]) for each in _SIDES])
            u, v = (left + right) / 2, (top + bottom) / 2
            rays = rays_of(lens, np.array([(left, v), (u, top), (right, v), (u, bottom)]))
            shifts = ((after := rays @ rotation.T) / after[:, 2:] - rays / rays[:, 2:])[
                :, :2
            ] * lens.focal
            sides += shifts[range(4), [0, 1, 0, 1]] * (
                abs(sides - 0.5) < 0.5 - BORDER
            )  # a cut box stays cut
            return row | dict(
                zip(
                    _SIDES,
                    map(str, sides.clip((0, 0, 1e-3, 1e-3), (0.999, 0.999, 1, 1))),
                    strict=True,
                )
            )

        scans[bumped] = [
            each._replace(found=list(map(moved, each.found))) for each in scans[bumped]
        ]
    return recording._replace(scans=scans)


def _reports(recording: Recording, seconds: float) -> list[Observing]:
    start = recording._replace(steps_s=[each for each in recording.steps_s if each < seconds])
    return run_on_virtual_time(replay(start, DETECTION_S), timeout=seconds + 600).reports


def _traffic(recording: Recording, name: str, reports: list[Observing], seconds: float) -> Traffic:
    traffic, score_min = Traffic(0), camera_options(recording.calibrations[name]).score_min
    for each in reports:
        if each.device != device_of(name):
            traffic.add_report(each)
    for scan in recording.scans[name]:
        if scan.time_s < seconds:
            boxes = [
                (
                    row["class"],
                    (
                        float(row["top"]),
                        float(row["left"]),
                        float(row["bottom"]),
                        float(row["right"]),
                    ),
                )
                for row in scan.found
                if float(row["score"]) >= score_min
            ]
            traffic.add_frame(round(scan.time_s * 1e9), boxes)
    return traffic


def _aspect(recording: Recording, name: str) -> float:
    width, height = recording.calibrations[name]["size"]
    return float(width / height)


def _camera(recording: Recording, name: str) -> Camera:
    return fit_camera(
        camera_options(recording.calibrations[name]).floor, None, _aspect(recording, name)
    ).camera
