"""`tracker --data FOLDER`: measures how well one camera follows and counts people, on recorded detections.

The folder has `NAME_truth.csv` with the columns frame, id, top, left, bottom, right, and for each detection model a
`NAME_MODEL.csv` with a score in place of the id. Each file has a header. Boxes are fractions of the image, and frames
are those of a film with FILM_FRAMES_PER_S, as PETS 2009 has. Only frames that occur in the truth are used.

The detections go through the camera's `Scene` with the default options, at each of RATES. MOTA and IDF1 are those of
the boxes that were detected in a frame, right from an overlap of a half. The count is that of the camera's reading.
"""

from __future__ import annotations

import asyncio
import csv
import time
from collections import defaultdict
from statistics import fmean
from typing import TYPE_CHECKING, Final

from bench.common.processes import BenchFailed
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.tracking.crossings import Crossing, count_right, true_crossings
from bench.tracking.scores import score_tracks
from flockmq.features.cameras.detection.detections import Detection
from flockmq.features.cameras.geometry.overlaps import overlaps
from flockmq.features.cameras.options import Options
from flockmq.features.cameras.scene import Scene
from flockmq.features.cameras.tracking.lens import Lens
from flockmq.features.cameras.tracking.regions import foot_of
from flockmq.features.cameras.tracking.tracker import WEAK_FRACTION

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from bench.common.result import Figure
    from flockmq.features.cameras.geometry.overlaps import Box

__all__ = ["run"]

FILM_FRAMES_PER_S: Final = 7
ASPECT: Final = 4 / 3
RATES: Final = (5, 2)
"""The most frames a second: the default, and what a slow board achieves."""
LINES: Final = {
    **{f"x{round(100 * x)}": ((x, 0.0), (x, 1.0)) for x in (0.35, 0.5, 0.65, 0.8)},
    **{f"y{round(100 * y)}": ((0.0, y), (1.0, y)) for y in (0.4, 0.5, 0.6)},
}
OPTIONS: Final = Options(source=0, model="recorded", lines=dict(LINES))

Frames = dict[float, list[tuple[str, "Box"]]]
"""By time in seconds: the boxes, each with its id or its score."""


async def run(*, data: Path, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Replay the detections of each model in `data`, or of those in `only`; if `quick`, at the first rate only."""
    result = BenchResult("tracker")
    for truth_path, path in in_parts(_recordings(data)):
        if not only or path.stem in only:
            truth, found = _read(truth_path), _read(path)
            for rate in RATES[:1] if quick else RATES:
                figures = await asyncio.to_thread(_measure, truth, found, _taken(truth, rate))
                result.add(f"{path.stem}, {rate} a second", **figures)
    if not result.systems:
        raise BenchFailed(f"{data} has no NAME_truth.csv with a NAME_MODEL.csv beside it")
    return result


def _recordings(folder: Path) -> list[tuple[Path, Path]]:
    """Return the pairs of a film's truth and one model's detections."""
    return sorted(
        (truth, path)
        for truth in folder.glob("*_truth.csv")
        for path in folder.glob(truth.name.removesuffix("truth.csv") + "*.csv")
        if path != truth
    )


def _read(path: Path) -> Frames:
    frames: Frames = defaultdict(list)
    with path.open(newline="") as file:
        try:
            for frame, label, *sides in list(csv.reader(file))[1:]:
                _, top, left, bottom, right = map(float, (label, *sides))
                frames[int(frame) / FILM_FRAMES_PER_S].append((label, (top, left, bottom, right)))
        except ValueError as error:
            raise BenchFailed(f"{path} has a row that is not six numbers: {error}") from None
    if not frames:
        raise BenchFailed(f"{path} has no rows")
    return frames


def _taken(times: Iterable[float], rate: int) -> list[float]:
    """Return the times of the frames that a camera takes at `rate` frames a second."""
    taken: list[float] = []
    for time_s in sorted(times):
        if not taken or (time_s - taken[0]) * rate >= len(taken):
            taken.append(time_s)
    return taken


def _measure(truth: Frames, found: Frames, times: list[float]) -> dict[str, Figure]:
    """Return the figures of a camera that gets the frames at `times`."""
    scene, lens = Scene(OPTIONS), Lens(OPTIONS.view_deg, {}, OPTIONS.approaches)
    scene.name = "film"
    scene.want(["person"])
    boxes: list[tuple[float, str, Box]] = []
    crossed: list[Crossing] = []
    count_errors = []
    began_s = time.process_time()
    for time_s in times:
        now_ns = round(time_s * 1e9)
        detections = [
            Detection("person", float(score), box)
            for score, box in found[time_s]
            if float(score) >= WEAK_FRACTION * OPTIONS.score_min
        ]
        count = 0
        for observation in scene.see(detections, lens, now_ns, ASPECT):
            count = observation.reading["person"]
            crossed += [Crossing(time_s, *each) for each in observation.counts if each[0] in LINES]
        count_errors.append(abs(count - len(truth[time_s])))
        boxes += [(time_s, each.id, each.box) for each in scene.objects if each.seen_ns == now_ns]
    cpu_s = time.process_time() - began_s

    true_boxes = [(time_s, *each) for time_s in times for each in truth[time_s]]
    scores = score_tracks(true_boxes, boxes, lambda a, b: 1 - overlaps(a, b).item(), gate=0.5)
    feet = [(time_s, person, foot_of(box)) for time_s in truth for person, box in truth[time_s]]
    crossings = true_crossings(feet, LINES)
    right = count_right(crossings, crossed)
    return {
        "mota_percent": 100 * scores.mota,
        "idf1_percent": 100 * scores.idf1,
        "switches": scores.switches,
        "count_off_by": fmean(count_errors),
        "crossings_right": right,
        "crossings_missed": len(crossings) - right,
        "crossings_extra": len(crossed) - right,
        "frame_cpu_ms": 1_000 * cpu_s / len(times),
    }
