"""What a camera's reading counts: after a start, in a crowd, and if its model knows hundreds of kinds."""

import asyncio
import time
from types import SimpleNamespace

import numpy as np
import pytest

from flockmq.features.cameras.detection.detections import Detection, detections_of
from flockmq.features.cameras.detection.formats import FORMATS, Format
from flockmq.features.cameras.options import Options
from flockmq.features.cameras.scene import KINDS_MAX, Scene
from flockmq.features.cameras.sensor import CameraSensor
from flockmq.features.cameras.tracking.lens import Lens
from flockmq.testing import LocalFleet
from tests.features.cameras.scripted import DETECTOR

MINUTE = 60_000_000_000


def test_kinds_that_are_seen_again_and_wanted_ones_stay():
    options = Options(source=0, model="m", format="yolo")
    scene = Scene(options)
    scene.want(["person"])
    for minute in range(2 * KINDS_MAX):
        tracks = [SimpleNamespace(kind=kind) for kind in ("dog", f"odd-{minute}")]
        reading = scene._count(tracks, minute * MINUTE)
    assert len(reading) == KINDS_MAX
    assert (reading["person"], reading["dog"], reading[f"odd-{minute}"]) == (0, 1, 1)
    assert "odd-0" not in reading


def readings(detections, frames):
    """Return the readings of a camera that sees the same from its start."""
    options = Options(source=0, model="m", format="yolo")
    scene, lens = Scene(options), Lens(40.0, {}, options.approaches)
    scene.name = "door"
    scene.want(["person"])
    return [each.reading for at in range(frames) for each in scene.see(detections, lens, at, 1.0)]


def test_camera_that_starts_does_not_say_that_nobody_is_there():
    assert readings([Detection("person", 0.9, (0.1, 0.1, 0.9, 0.4))], 3) == [{"person": 1}]
    assert readings([], 1) == [{"person": 0}]


def test_weak_detections_are_not_counted():
    assert readings([Detection("person", 0.4, (0.1, 0.1, 0.9, 0.4))], 4) == [{"person": 0}] * 4


@pytest.mark.parametrize(("lost_ms", "people"), [(300, 1), (2_000, 2)])
def test_lost_object_stays_an_obstacle_but_does_not_count(lost_ms, people):
    whole = ((0, 0), (1, 0), (1, 1), (0, 1))
    options = Options(source=0, model="m", zones={"all": whole}, lost_ms=lost_ms)
    scene, lens = Scene(options), Lens(40.0, {}, options.approaches)
    scene.name = "door"
    for frame, left in enumerate([0.1] * 3 + [0.7] * 3):
        person = Detection("person", 0.9, (0.1, left, 0.9, left + 0.2))
        seen = scene.see([person], lens, frame * 200_000_000, 1.0)
    assert seen[0].reading == {"person": people, "zones": {"all": {"person": people}}}
    assert [sighting.id for sighting in seen[0].sightings] == ["seen-1", "seen-2"]


def test_crossings_are_counted_by_kind():
    options = Options(source=0, model="m", lines={"entry": ((0, 0.6), (1, 0.6))})
    scene, lens = Scene(options), Lens(40.0, {}, options.approaches)
    scene.name = "door"
    scene.want(["person", "car"])
    scene.keep_field("door", "crossings.entry.dog.in")
    counts = []
    for frame in range(12):
        down, up = 0.4 + frame / 25, 0.84 - frame / 25
        person = Detection("person", 0.9, (down - 0.3, 0.1, down, 0.2))
        car = Detection("car", 0.9, (up - 0.3, 0.6, up, 0.9))
        seen = scene.see([person, car], lens, frame * 200_000_000, 1.0)
        counts += [count for each in seen for count in each.counts]
    assert seen[0].reading["lines"] == {"entry": {"in": 1, "out": 1}}
    assert seen[0].reading["crossings"]["entry"] == {
        "person": {"in": 1, "out": 0},
        "car": {"in": 0, "out": 1},
        "dog": {"in": 0, "out": 0},
    }
    assert sorted(counts) == [("entry", -1), ("entry", 1), ("entry-car", -1), ("entry-person", 1)]


def test_crowd_is_counted_whole():
    boxes = [(16 + 32 * x, 16 + 32 * y, 20, 20, 0.9) for x in range(15) for y in range(10)]
    output = np.array(boxes, np.float32).T[None]
    rows = FORMATS[Format.YOLO].decode({"output0": output}, (320, 480), 0.5)
    assert readings(detections_of(rows[None], {0: "person"}, (), 0.5), 3) == [{"person": 150}]


class Gate(CameraSensor):
    """A camera without `kinds`, whose model finds the same each second."""

    def __init__(self, *found):
        zones = {"gate": ((0, 0), (1, 0), (1, 1), (0, 1))}
        super().__init__(Options(source=0, model=str(DETECTOR), zones=zones), None)
        self.found = found

    async def observations(self):
        lens = Lens(40.0, {}, self._options.approaches)
        while True:
            for each in self._scene.see(self.found, lens, time.monotonic_ns(), 1.0):
                yield each
            await asyncio.sleep(1)


@pytest.mark.slow
@pytest.mark.parametrize("field", ["dog", "zones.gate.dog"])
@pytest.mark.virtual_time
async def test_alert_ends_if_its_kind_has_left_while_the_device_was_off(field):
    rule = {"name": "dog", "when": f"sensor/yard/objects/{field}", "above": 0}
    camera = Gate(Detection("dog", 0.9, (0.1, 0.1, 0.9, 0.4)))

    async with LocalFleet() as fleet:

        async def states():
            await asyncio.sleep(20)
            alerts = fleet.device("yard").world.snapshot().alerts
            return [each.message.state for each in alerts.values()]

        await fleet.add_device({"device": "yard", "rule": [rule]}, sensor=camera)
        assert await states() == ["on"]
        await fleet.kill("yard")
        camera.__init__()
        await fleet.restart("yard")
        assert await states() == ["off"]
