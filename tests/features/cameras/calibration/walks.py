"""A walker, a simulated camera, and a LiDAR that knows where the walker is."""

import asyncio
import math
import random
import time

from bench.cameras.optics import ASPECT, Optics
from flockmq import Observation, Sighting
from flockmq.features.cameras.calibration.traffic import Traffic
from flockmq.features.cameras.detection.detections import Detection
from flockmq.features.cameras.options import Options
from flockmq.features.cameras.scene import Scene
from flockmq.features.cameras.setting import overridden
from flockmq.features.cameras.tracking.lens import Lens
from flockmq_agent.contract.payloads.floor import Coverage, Track, TrackReport
from flockmq_agent.world.floor.observing import Observing

WALL = Optics(is_bent=True)


def eight(at_s):
    return 5 + 2 * math.sin(at_s / 2), 3.5 * math.sin(at_s / 4)


def traffic_of(optics, path, others, *, kind="person", delay_s=0.0, unreported=()):
    """Return 30 s in which a camera sees a path, and other cameras report the paths `others`, all with noise.

    The camera also sees people on the paths `unreported`.
    """
    traffic, noise = Traffic(0), random.Random(0)
    covers = Coverage(((0, 0), (1, 0), (0, 1)))
    for step in range(150):
        at_s, at_ns = step / 5, step * 200_000_000
        posture = "upright" if kind == "person" else kind
        boxes = [optics.box(*each(at_s - delay_s), posture, at_s) for each in (path, *unreported)]
        traffic.add_frame(
            at_ns, [(kind, tuple(noise.gauss(each, 0.003) for each in box)) for box in boxes]
        )
        for number, other in enumerate(others):
            place = tuple(noise.gauss(each, 0.05) for each in other(at_s))
            track = Track("1-a", kind, place, (0, 0), (0.01, 0, 0.01, 1))
            report = TrackReport(
                frame="map", ttl_ms=1_000, period_ms=200, tracks=(track,), covers=covers
            )
            traffic.add_report(Observing(f"other-{number}", "", report, at_ns))
    return traffic


class Eye:
    """A camera without pictures, whose model finds the walker. `path` takes the monotonic time."""

    ttl_ms = 10_000

    def __init__(self, path=eight, **options):
        self.optics, self.posture, self._path = WALL, "upright", path
        self._options = Options(source=0, **options)
        self._scene = Scene(self._options)

    def install(self, state, *, moves, targets):
        pass

    def override_options(self, values):
        self._scene.configure(overridden(self._options, values))

    def newest_boxes(self):
        return self._scene.newest

    async def observations(self):
        while True:
            found = [
                Detection(
                    "person", 0.9, self.optics.box(*self._path(time.monotonic()), self.posture)
                )
            ]
            for each in self._scene.see(found, Lens(53, {}, ("n",)), time.monotonic_ns(), ASPECT):
                yield each
            await asyncio.sleep(0.25)


class Lidar:
    ttl_ms = 10_000

    async def observations(self):
        while True:
            seen = Sighting("", "person", "", 1, *eight(time.monotonic()), frame="map")
            yield Observation(time.monotonic_ns(), None, (seen,))
            await asyncio.sleep(0.25)
