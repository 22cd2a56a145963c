"""`floor --data FOLDER --out FILE`: replays a recording through real devices, and writes what another one knows.

Each observer of the recording is a device of a `LocalFleet`, on virtual time. A camera's boxes go through the camera's
own `Scene`, calibrated by its point pairs; a robot reports its pose, and what it sees relative to itself. One more
device has no sensor. Its objects are read `READ_S` after each step of the truth, and written as `time,id,x,y`.

Each scan takes a random time of up to `DETECTION_S`, since real observers do not finish at the same instant. The system
`together` takes none, so that no observer hears of a frame before it has decided on its own. Settings differ between
cameras and robots, but not between recordings. If there is a truth, the result is scored within `GATE_M`, and both
the cautious view and the map by their lapses. `--seed` decides those times and the ids, which break ties.
"""

from __future__ import annotations

import asyncio
import csv
import math
import random
import time
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from unittest import mock

from bench.common.processes import BenchFailed
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.tracking.floor_recording import read_recording
from bench.tracking.lapses import count_lapses, kept_detecting
from bench.tracking.scores import score_tracks
from flockmq import Observation, Sighting
from flockmq.features.cameras.detection.detections import Detection
from flockmq.features.cameras.options import Options, read_camera_options
from flockmq.features.cameras.scene import Scene
from flockmq.features.cameras.tracking.lens import Lens
from flockmq.features.cameras.tracking.tracker import WEAK_FRACTION
from flockmq.features.floor_tracker import observer
from flockmq.features.floor_tracker.tracker import FloorTracker
from flockmq.testing import LocalFleet
from flockmq.testing import run as run_on_virtual_time
from flockmq_agent.contract.text.names import as_id
from flockmq_broker.node import node

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterable, Sequence
    from pathlib import Path

    from bench.tracking.floor_recording import Recording, Row, Scan
    from bench.tracking.lapses import Scans, View
    from flockmq.features.floor_tracker.tracker import TrackerSettings
    from flockmq_agent.contract.payloads.floor import Coverage, Point
    from flockmq_agent.core.interfaces.sensor import FloorDetection
    from flockmq_agent.world.floor.view import Floor

    Observe = Callable[[Scan, int], Iterable[Observation]]

__all__ = ["run"]

READ_S: Final = 0.02
DETECTION_S: Final = 0.015
GATE_M: Final = 0.5
CAMERA: Final = {"source": 0, "model": "recorded", "score_min": 0.9}
"""The options of every camera, besides its point pairs. Faster R-CNN's scores are higher than those of small models."""
ROBOT_ACCELERATION_MPS2: Final = 0.05
"""For everything that robots see: other small robots, and posts."""
QUICK_S: Final = 5.0


class Replayed(NamedTuple):
    """What the device without sensors knew at each step, and what the observers had detected."""

    rows: list[Row]
    """The map's objects in the scored area."""
    mapped: View
    cautious: View
    detections: list[Scans]


async def run(
    *,
    data: Path,
    out: Path | None = None,
    quick: bool = False,
    only: list[str] | None = None,
    seed: int = 0,
) -> BenchResult:
    """Replay the recording in `data`; if `quick`, only its start. `only` may name the system `together`."""
    recording, result = read_recording(data), BenchResult("floor")
    if quick:
        truth = [row for row in recording.truth if row[0] <= QUICK_S]
        steps_s = [each for each in recording.steps_s if each <= QUICK_S]
        recording = recording._replace(steps_s=steps_s, truth=truth)
    is_together = "together" in (only or ())
    story = replay(recording, 0.0 if is_together else DETECTION_S, seed)
    timeout_s = recording.steps_s[-1] + 600
    replayed = await asyncio.to_thread(run_on_virtual_time, story, timeout=timeout_s)
    rows = replayed.rows
    if out is not None:
        _write(rows, out)
    name = f"{data.name}, together" if is_together else data.name
    if recording.truth:
        scores = score_tracks(recording.truth, rows, math.dist, GATE_M)
        mota, idf1 = 100 * scores.mota, 100 * scores.idf1
        result.add(
            name,
            mota_percent=mota,
            idf1_percent=idf1,
            switches=scores.switches,
            **_lapses(recording, replayed),
        )
    else:
        result.add(name, rows=len(rows), **_fallen(recording, replayed))
    return result


def _fallen(recording: Recording, replayed: Replayed) -> dict[str, int]:
    """Return how often somebody lies on the ground, and how often each view then has an object within a metre."""
    figures = {"fallen": len(recording.fallen)}
    for name, view in (("found", replayed.cautious), ("map_found", replayed.mapped)):
        figures[name] = sum(
            any(math.dist(each, place) <= 1 for places in view.get(at_s, ()) for each in places)
            for at_s, _, place in recording.fallen
        )
    return figures if recording.fallen else {}


def _lapses(recording: Recording, replayed: Replayed) -> dict[str, float]:
    """Return the missed positions as a share of those detected, and the false objects as a share of the truth."""
    detected = kept_detecting(recording, replayed.detections, GATE_M)
    figures: dict[str, float] = {"detected": len(detected)}
    for prefix, view in (("", replayed.cautious), ("map_", replayed.mapped)):
        missed, false = count_lapses(recording, detected, view)
        figures[f"{prefix}missed_percent"] = 100 * missed / max(len(detected), 1)
        figures[f"{prefix}false_percent"] = 100 * false / len(recording.truth)
    return figures


async def replay(recording: Recording, detection_s: float, seed: int = 0) -> Replayed:
    """Replay a recording through a fleet. Run it on virtual time."""
    started: asyncio.Future[int] = asyncio.get_running_loop().create_future()
    kinds = {
        row["class"] for scans in recording.scans.values() for scan in scans for row in scan.found
    }
    async with _repeatable_fleet(seed) as fleet:
        reader = await fleet.add_device({"device": "reader"})
        for name, calibration in recording.calibrations.items():
            floor: dict[str, Any] = {}
            if "pairs" not in calibration:
                floor = {
                    "pose": "pose",
                    "accelerations_mps2": dict.fromkeys(kinds, ROBOT_ACCELERATION_MPS2),
                }
            observe = _camera(calibration) if "pairs" in calibration else _robot
            delays = random.Random(f"{seed} {name}")
            sensor = _Replay(recording.scans[name], observe, started, delays, detection_s)
            await fleet.add_device({"device": device_of(name), "floor": floor}, sensor=sensor)
        started.set_result(start_ns := time.monotonic_ns() + 10**9)
        rows: list[Row] = []
        mapped, cautious = {}, {}
        detections: list[Scans] = []
        with mock.patch.object(
            observer, "FloorTracker", _tapped_tracker(seed, start_ns, detections)
        ):
            for step_s in in_parts(recording.steps_s, "step"):
                await _sleep_until(start_ns + round((step_s + READ_S) * 1e9))
                view, at_ns = reader.world.snapshot().floor("map"), start_ns + round(step_s * 1e9)
                places = {name: each.position_at(at_ns) for name, each in view.objects.items()}
                rows += [
                    (step_s, name, each)
                    for name, each in places.items()
                    if recording.is_scored(each)
                ]
                mapped[step_s] = [[each] for each in places.values()]
                cautious[step_s] = [each.places(at_ns) for each in view.cautious]
        return Replayed(rows, mapped, cautious, detections)


def device_of(name: str) -> str:
    """Return the device that replays an observer."""
    return f"observer-{as_id(name, 20)}"


def camera_options(calibration: dict[str, Any]) -> Options:
    """Return the options of a recorded camera."""
    floor = [(*pair["picture"], *pair["floor"]) for pair in calibration["pairs"]]
    return read_camera_options({**CAMERA, "floor": floor})


@asynccontextmanager
async def _repeatable_fleet(seed: int) -> AsyncIterator[LocalFleet]:
    """Run a fleet whose mesh draws from a seed, and whose disks take no time: a thread's time depends on the load."""
    loop, seeds = asyncio.get_running_loop(), random.Random(seed)

    async def inline(_: object, function: Callable[..., object], *arguments: object) -> object:
        return function(*arguments)

    with (
        mock.patch.object(node, "Random", side_effect=lambda _: random.Random(seeds.random())),
        mock.patch.object(loop, "run_in_executor", lambda *job: loop.create_task(inline(*job))),
    ):
        async with LocalFleet() as fleet:
            yield fleet


def _tapped_tracker(seed: int, start_ns: int, observers: list[Scans]) -> type[FloorTracker]:
    """Return a tracker that adds its input to `observers`, and whose ids follow from `seed` alone."""

    class TappedTracker(FloorTracker):
        def __init__(self, device: str, sensor: str, settings: TrackerSettings, _: object) -> None:
            super().__init__(device, sensor, settings, seed)
            self._scans: list[tuple[float, list[Point]]] = []
            observers.append(self._scans)

        def see(
            self,
            detections: Sequence[FloorDetection],
            at_ns: int,
            floor: Floor,
            covers: Coverage | None = None,
        ) -> None:
            places = [(each.x_m, each.y_m) for each in detections if not each.is_weak]
            self._scans.append(((at_ns - start_ns) / 1e9, places))
            super().see(detections, at_ns, floor, covers)

    return TappedTracker


class _Replay:
    """A sensor that yields recorded scans at their times."""

    ttl_ms = 10_000

    def __init__(
        self,
        scans: list[Scan],
        observe: Observe,
        started: asyncio.Future[int],
        delays: random.Random,
        detection_s: float,
    ) -> None:
        self._scans, self._observe, self._started = scans, observe, started
        self._delays, self._detection_s = delays, detection_s

    async def observations(self) -> AsyncIterator[Observation]:
        start_ns = await asyncio.shield(self._started)
        for scan in self._scans:
            captured_ns = start_ns + round(scan.time_s * 1e9)
            await _sleep_until(
                captured_ns + round(self._delays.uniform(0, self._detection_s) * 1e9)
            )
            for observation in self._observe(scan, captured_ns):
                yield observation


def _camera(calibration: dict[str, Any]) -> Observe:
    options = camera_options(calibration)
    scene, lens = Scene(options), Lens(options.view_deg, {}, options.approaches)
    width, height = calibration["size"]

    def observe(scan: Scan, captured_ns: int) -> list[Observation]:
        detections = []
        for row in scan.found:
            top, left, bottom, right = (
                float(row[side]) for side in ("top", "left", "bottom", "right")
            )
            if (score := float(row["score"])) >= WEAK_FRACTION * options.score_min:
                detections.append(Detection(row["class"], score, (top, left, bottom, right)))
        detections.sort(key=lambda each: -each.score)
        return scene.see(detections, lens, captured_ns, width / height)

    return observe


def _robot(scan: Scan, captured_ns: int) -> list[Observation]:
    sightings = []
    for row in scan.found:
        range_m, bearing = float(row["range_m"]), float(row["bearing_rad"])
        ahead_m, left_m = range_m * math.cos(bearing), range_m * math.sin(bearing)
        sightings.append(Sighting("", row["class"], "", range_m, ahead_m, left_m, frame="self"))
    pose = scan.pose and {
        "x_m": scan.pose[0],
        "y_m": scan.pose[1],
        "heading_deg": math.degrees(scan.pose[2]),
    }
    return [Observation(captured_ns, pose, tuple(sightings), name="pose")]


async def _sleep_until(at_ns: int) -> None:
    await asyncio.sleep(max(at_ns - time.monotonic_ns(), 0) / 1e9)


def _write(rows: Iterable[Row], out: Path) -> None:
    try:
        with out.open("w", newline="") as file:
            writer = csv.writer(file)
            writer.writerow(("time", "id", "x", "y"))
            writer.writerows(
                (f"{at:.3f}", name, f"{x:.3f}", f"{y:.3f}") for at, name, (x, y) in rows
            )
    except OSError as error:
        raise BenchFailed(f"{out} cannot be written: {error.strerror}") from None
