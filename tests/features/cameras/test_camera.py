"""A camera as a sensor, with a real inference worker and simulated frames."""

import asyncio
import io
import json
import math
import sys
import threading
import time
from contextlib import aclosing
from functools import partial
from types import ModuleType

import msgspec
import pytest
from rich.console import Console

from flockmq.cli.commands.status.summary import render
from flockmq.features.cameras.capture import reader as capture
from flockmq.features.cameras.detection import shared_worker
from flockmq.features.cameras.detection.detections import Detection
from flockmq.features.cameras.detection.model import DetectionModel
from flockmq.features.cameras.sensor import CameraSensor, Options, make
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.core.interfaces.backend import LoadTimeoutError
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_agent.engine.edge_tpu.runner import EdgeTpuPreference
from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.worker import protocol as wire
from tests.features.cameras.hall import FLOOR, hall, noisy
from tests.features.cameras.lot import OBSTACLE, looking
from tests.features.cameras.scripted import (
    DETECTOR,
    GREEN,
    RED,
    Scripted,
    endless,
    held,
    scene,
)
from tests.features.cameras.scripted import yard as lit_scene
from tests.support.waiting import DEADLINE_S, until

MODELS = DETECTOR.parent
SECRET = "hunter2"
ADDRESS = f"rtsp://anna:{SECRET}@192.0.2.40/{SECRET}"


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(capture, "PAUSE_S", 0.001)
    monkeypatch.setattr(capture, "PAUSE_MAX_S", 0.004)


@pytest.fixture
def labels(tmp_path):
    path = tmp_path / "labels.txt"
    path.write_text("person\ncar\n")
    return str(path)


def options(**more):
    chosen = {"source": ADDRESS, "model": str(DETECTOR), "frames_per_s": 240.0}
    return msgspec.convert(chosen | more, Options)


class Yard:
    """A camera that delivers the test's current scene every few milliseconds."""

    def __init__(self, *things):
        self.things = things
        self.is_dark = self.is_frozen = False
        self._frames = 0
        self._ended = threading.Event()
        self.source = Scripted(endless(self._look))

    def _look(self):
        self._ended.wait(0.004)
        picture = (scene if self.is_dark else lit_scene)(*self.things)
        self._frames += not self.is_frozen
        picture[0, 0] = [self._frames >> shift & 15 for shift in (0, 4, 8)]  # noise
        return picture

    def end(self):
        self._ended.set()


async def watch(sensor, story):
    """Run `story(next_where)`; `await next_where(condition)` returns the next observation that fits."""

    async with asyncio.timeout(DEADLINE_S), aclosing(sensor.observations()) as observations:

        async def next_where(condition):
            async for observation in observations:
                if condition(observation):
                    return observation
            raise AssertionError("the camera has ended")

        await story(next_where)


def seen(count):
    return lambda observation: len(observation.sightings) == count


async def test_standing_thing_is_an_obstacle_until_it_leaves(labels):
    yard = Yard((1, 0, RED))
    chosen = options(labels=labels, gone_ms=0, heights_m={"person": 1.8}, view_deg=90.0)
    sensor = CameraSensor(chosen, yard.source.open)

    async def story(next_where):
        observation = await next_where(seen(1))
        (person,) = observation.sightings
        assert (person.id, person.kind, person.approach) == ("seen-1", "person", "left")
        assert person.distance_m == pytest.approx(3.6, rel=0.01)  # a quarter of the picture
        assert observation.reading.standing == observation.reading.vehicles == (1, 0, 0)
        for _ in range(20):
            (again,) = (await next_where(lambda _: True)).sightings
            assert again == person
        yard.things = ((1, 0, RED), (3, 3, GREEN))
        two = (await next_where(seen(2))).sightings
        assert [(each.id, each.kind) for each in two] == [("seen-1", "person"), ("seen-2", "car")]
        yard.things = ((3, 3, GREEN),)
        (car,) = (await next_where(seen(1))).sightings
        assert (car.id, car.approach) == ("seen-2", "right")
        yard.things = ()
        assert (await next_where(seen(0))).reading.vehicles == (0, 0, 0)

    await watch(sensor, story)


def test_model_rests_on_a_floor_only_if_that_is_set():
    floor = [[0, 0, 0, 0], [1, 0, 4, 0], [1, 1, 4, 4], [0, 1, 0, 4]]
    assert options().rest_ns == 5_000_000_000
    assert options(floor=floor).rest_ns == 0
    assert options(floor=floor, rest_ms=200).rest_ns == 200_000_000


@pytest.mark.slow
async def test_model_rests_while_nothing_moves_and_nobody_is_forgotten():
    yard = Yard((1, 0, RED))
    sensor = CameraSensor(options(gone_ms=0, rest_ms=20_000), yard.source.open)

    async def story(next_where):
        await next_where(lambda _: sensor.report().counters["still"] > 20)
        decided = sensor.report().counters["decided"]
        for _ in range(20):
            assert [each.id for each in (await next_where(lambda _: True)).sightings] == ["seen-1"]
        assert sensor.report().counters["decided"] <= decided + 1
        yard.things = ()
        await next_where(seen(0))

    await watch(sensor, story)


@pytest.mark.slow_cases
@pytest.mark.parametrize("things", [(), ((1, 0, RED),)], ids=["ghost", "miss"])
async def test_one_wrong_result_is_not_repeated_while_nothing_moves(monkeypatch, things):
    yard = Yard(*things)
    sensor = CameraSensor(options(rest_ms=20_000), yard.source.open)
    read, wrong = DetectionModel.read, []
    monkeypatch.setattr(
        DetectionModel, "read", lambda *given: wrong.pop() if wrong else read(*given)
    )

    async def story(next_where):
        await next_where(lambda _: sensor.report().counters["still"] > 20)
        wrong.append([] if things else [Detection("ghost", 0.9, (0.1, 0.1, 0.5, 0.5))])
        yard.things = (*things, (3, 3, (0, 0, 60)))  # a shadow wakes the model
        await next_where(lambda _: not wrong)
        still = sensor.report().counters["still"]
        await next_where(lambda _: sensor.report().counters["still"] > still + 20)
        assert [track.missed for track in sensor._scene.objects] == [False] * len(things)

    await watch(sensor, story)


async def test_motion_behind_a_mask_does_not_wake_the_model():
    yard = Yard()
    masks = [[[0, 0], [0.5, 0], [0.5, 1], [0, 1]]]
    sensor = CameraSensor(options(masks=masks, rest_ms=20_000), yard.source.open)

    async def story(next_where):
        for number in range(10):
            yard.things = ((number % 4, 0, RED),)
            await next_where(lambda _: True)
        assert sensor.report().counters["decided"] <= 2

    await watch(sensor, story)


async def test_observations_use_newer_frames():
    sensor = CameraSensor(options(), Yard((0, 0, RED)).source.open)

    async def story(next_where):
        moments = [(await next_where(lambda _: True)).captured_ns for _ in range(10)]
        assert moments == sorted(set(moments))

    await watch(sensor, story)


async def test_things_keep_their_id_after_the_camera_was_unplugged():
    picture, pulled = scene((2, 2, RED)), threading.Event()

    def look():
        time.sleep(0.002)
        return picture

    def look_until_pulled():
        return OSError("no such device") if pulled.is_set() else look()

    gone = [OSError("no such device")] * 3
    source = Scripted(endless(look_until_pulled), *gone, endless(look))
    sensor = CameraSensor(options(frames_min=1), source.open)

    async def story(next_where):
        (before,) = (await next_where(seen(1))).sightings
        pulled.set()
        await until(lambda: source.opened == 5, "it is plugged in again")
        await until(lambda: sensor.report().state == "delivering", "it delivers")
        (after,) = (await next_where(seen(1))).sightings
        assert after.id == before.id
        assert sensor.report().counters["lost"] == 4

    await watch(sensor, story)


@pytest.mark.slow
async def test_model_runs_on_the_processor_while_the_edge_tpu_is_away(tpu, monkeypatch):
    """The thing in the picture keeps its id all the time."""
    monkeypatch.setattr(
        shared_worker, "EdgeTpuPreference", partial(EdgeTpuPreference, library=tpu.library)
    )
    chosen = options(edge_tpu_model=str(MODELS / "detector_edgetpu.tflite"), rest_ms=0)
    sensor = CameraSensor(chosen, Yard((1, 0, RED)).source.open)

    async def story(next_where):
        async def on(where):
            observation = await next_where(lambda _: sensor.report().runs_on.startswith(where))
            for _ in range(5):
                observation = await next_where(seen(1))
            assert [each.id for each in observation.sightings] == ["seen-1"]

        await next_where(seen(1))
        await on(tpu.library)
        tpu.unplug()
        await on("ai_edge_litert, no Edge TPU: ")
        tpu.plug_in()
        await on(tpu.library)
        assert sensor.report().counters["failed"] == 0

    await watch(sensor, story)


@pytest.mark.slow
async def test_doctor_leaves_the_edge_tpu_to_the_running_device(tpu, monkeypatch):
    monkeypatch.setattr(
        shared_worker, "EdgeTpuPreference", partial(EdgeTpuPreference, library=tpu.library)
    )
    chosen = options(edge_tpu_model=str(MODELS / "detector_edgetpu.tflite"))
    await CameraSensor(chosen, Scripted().open).check_model()
    assert not tpu.opens()


async def test_report_contains_no_secret(caplog):
    source = Scripted(OSError(ADDRESS), [scene()])
    sensor = CameraSensor(options(), source.open)
    reports = [sensor.report()]

    async def story(next_where):
        await next_where(lambda _: True)
        await until(lambda: sensor.report().last_problem == "it is unplugged", "it is away")
        reports.append(sensor.report())

    await watch(sensor, story)
    assert [report.state for report in reports] == ["starting", "away"]
    assert reports[1].source == "rtsp://192.0.2.40"
    assert reports[1].last_problem == "it is unplugged"
    assert reports[1].counters["decided"] >= 1
    assert SECRET not in json.dumps(reports) + caplog.text


async def test_camera_whose_model_decides_nothing_is_away(monkeypatch):
    monkeypatch.setattr("flockmq.features.cameras.sensor.BLIND_S", 0.2)
    yard = Yard()
    fill = CameraSensor._fill

    def fill_slowly(*arguments):
        time.sleep(0.01)  # so each picture is later than the deadline, whatever the machine
        return fill(*arguments)

    monkeypatch.setattr(CameraSensor, "_fill", fill_slowly)
    sensor = CameraSensor(options(deadline_ms=1), yard.source.open)

    async with aclosing(sensor.observations()) as observations:
        waiting = asyncio.ensure_future(anext(observations))
        await until(lambda: sensor.report().counters.get("frames"), "frames")
        await until(lambda: sensor.report().state == "away", "its state")
        assert sensor.report().last_problem
        waiting.cancel()
        await asyncio.gather(waiting, return_exceptions=True)


async def test_camera_waits_for_memory_for_its_model(monkeypatch):
    monkeypatch.setattr(shared_worker, "START_AGAIN_S", 0.01)
    nameless_file, asked = wire.nameless_file, []

    def full_at_first():
        asked.append(len(asked))
        if len(asked) == 3:  # those before are for tensors
            raise OSError(28, "No space left on device")
        return nameless_file()

    monkeypatch.setattr(wire, "nameless_file", full_at_first)
    yard = Yard()
    sensor = CameraSensor(options(), yard.source.open)

    async def story(next_where):
        await next_where(lambda _: True)
        yard.end()

    await watch(sensor, story)
    assert len(asked) == 5


async def test_camera_gives_a_late_model_more_time(monkeypatch):
    monkeypatch.setattr(shared_worker, "START_AGAIN_S", 0.01)
    prepare, tries = FailoverClient.prepare, []

    async def late(self, *given, late_tries):
        tries.append(late_tries)
        if len(tries) < 3:
            raise LoadTimeoutError("the worker sent no reply within 30 s")
        return await prepare(self, *given, late_tries=late_tries)

    monkeypatch.setattr(FailoverClient, "prepare", late)
    yard = Yard()

    async def story(next_where):
        await next_where(lambda _: True)
        yard.end()

    await watch(CameraSensor(options(), yard.source.open), story)
    assert tries == [0, 1, 2]


@pytest.mark.parametrize(
    ("model", "reason"),
    [("dense", "TFLite_Detection_PostProcess"), ("integers", "an SSD takes")],
)
async def test_model_that_is_not_a_detector_is_explained(model, reason):
    sensor = CameraSensor(options(model=str(MODELS / f"{model}.tflite")), Scripted().open)

    async def story(next_where):
        await next_where(lambda _: True)

    with pytest.raises(SensorError, match=reason):
        await watch(sensor, story)


@pytest.mark.parametrize(
    ("wrong", "reason"),
    [
        ({"model": "nowhere.tflite"}, r"the model nowhere\.tflite .* cannot be read"),
        ({"edge_tpu_model": "nowhere.tflite"}, r"the model nowhere\.tflite .* cannot be read"),
        ({"labels": "nowhere.txt"}, r"labels nowhere\.txt cannot be read"),
        ({"source": "nowhere.avi"}, r"there is no file nowhere\.avi"),
    ],
)
def test_missing_file_is_explained_before_the_start(wrong, reason):
    with pytest.raises(SensorError, match=reason):
        CameraSensor(options(**wrong), Scripted().open)


@pytest.mark.parametrize(
    "wrong",
    [
        {},
        {"source": 0},
        {"source": 0, "model": "m", "colour": True},
        {"source": -1, "model": "m"},
        {"source": 0, "model": "m", "rotate": 45},
        *(
            {"source": 0, "model": "m", name: value}
            for name in ("mean", "deviation")
            for value in (math.nan, math.inf, -math.inf, 1e300)
        ),
        {"source": 0, "model": "m", "deviation": 1e-300},
    ],
)
def test_invalid_camera_options_are_explained(wrong):
    with pytest.raises(SensorError, match=r"\[sensor\].*docs/reference/keys\.md"):
        make("lot-1", wrong)


def test_missing_opencv_is_explained(monkeypatch):
    monkeypatch.setitem(sys.modules, "cv2", None)
    monkeypatch.delitem(sys.modules, "flockmq.features.cameras.capture.opencv", raising=False)
    with pytest.raises(SensorError, match="pip install opencv-python-headless"):
        make("lot-1", {"source": 0, "model": str(DETECTOR)})


def shown(report):
    out = io.StringIO()
    render(msgspec.convert(report, DeviceReport), Console(file=out, width=300))
    return out.getvalue()


@pytest.mark.slow
async def test_device_publishes_what_its_camera_sees(tmp_path, monkeypatch, labels):
    yard = Yard((0, 3, GREEN))
    path = tmp_path / "device.toml"
    path.write_text('device = "lot-1"\n[broker]\nport = 0\n[sensor]\nfactory = "yard:make"\n')
    module = ModuleType("yard")
    module.make = lambda *_: CameraSensor(options(labels=labels), yard.source.open)
    monkeypatch.setitem(sys.modules, "yard", module)

    async with looking(path) as (device, heard):
        obstacle = json.loads(heard[OBSTACLE])
        assert (obstacle["kind"], obstacle["state"]) == ("car", "present")
        assert obstacle["approach"] == "right"
        assert obstacle["ttl_ms"] == 10_000
        assert json.loads(heard["flock/v1/home/sensor/lot-1/junction"])["vehicles"] == [0, 0, 1]
        assert device.report()["sensor"]["state"] == "delivering"
        text = shown(device.report())
        assert "sensor rtsp://192.0.2.40: delivering (frames " in text
        assert SECRET not in text
        yard.things = ()
        await until(lambda: json.loads(heard[OBSTACLE])["state"] == "gone", "it is gone")


def test_kinds_and_heights_ignore_case(labels):
    sensor = CameraSensor(options(labels=labels, kinds=["Person"], heights_m={"CAR": 1.4}), None)
    assert sensor._detector.model.kinds == {"person"}
    assert sensor._detector.model.heights_m == {"car": 1.4}


def test_height_of_an_unknown_kind_is_reported(labels, caplog):
    CameraSensor(options(labels=labels, heights_m={"cars": 1.4}), None)
    assert 'heights_m in [sensor]: no class is called "cars"' in caplog.text


def test_unknown_kind_is_an_error_unless_others_are_known(labels, caplog):
    with pytest.raises(SensorError, match='no class is called "cars"; did you mean "car"'):
        CameraSensor(options(labels=labels, kinds=["cars"]), None)
    with pytest.raises(SensorError, match="set labels to the file with the model's class names"):
        CameraSensor(options(kinds=["person"]), None)
    with pytest.raises(SensorError, match='no class is called "cars"; did you mean'):
        CameraSensor(options(labels=labels, kinds=["Person", "cars"]), None)
    sensor = CameraSensor(options(labels=labels, kinds=["person", "tram"]), None)
    assert sensor._detector.model.kinds == {"person"}
    assert 'no class is called "tram"' in caplog.text


@pytest.mark.slow
async def test_camera_whose_frames_stop_ends_its_coverage():
    stops, ends = threading.Event(), threading.Event()
    source = Scripted(endless(lambda: held(ends) if stops.wait(0.004) else noisy(hall(1))))
    sensor = CameraSensor(options(floor=FLOOR, frozen_ms=100), source.open)

    async def story(next_where):
        for _ in range(3):
            await next_where(lambda each: each.floor and each.floor.is_whole)
        stops.set()
        await next_where(lambda each: each.floor and not each.floor.is_whole)
        ends.set()

    await watch(sensor, story)


async def test_saved_calibration_and_delay_apply_and_a_dark_camera_claims_no_ground():
    yard = Yard()
    yard.is_dark = True
    sensor = CameraSensor(options(), yard.source.open)

    async def story(next_where):
        await next_where(seen(0))
        assert [each.level for each in sensor.find_problems()] == ["note"]
        sensor.override_options({"floor": FLOOR, "delay_ms": 50})
        observation = await next_where(lambda each: each.floor)
        assert (observation.reading, observation.floor.is_whole) == (None, False)
        assert sensor.report().state == "impaired"
        assert [each.what for each in sensor.find_problems()] == [
            "sensor is dark, so it watches no ground"
        ]
        await next_where(lambda each: time.monotonic_ns() - each.captured_ns >= 50_000_000)

    await watch(sensor, story)


async def test_dark_camera_counts_only_while_it_still_finds_something(labels):
    yard = Yard((1, 0, RED))
    yard.is_dark = True
    sensor = CameraSensor(options(labels=labels), yard.source.open)
    sensor.take_name("door")

    async def story(next_where):
        assert (await next_where(lambda each: each.reading)).reading == {"person": 1}
        yard.things = ()
        await next_where(lambda each: each.reading is None)
        for _ in range(20):
            assert (await next_where(lambda _: True)).reading is None
        yard.is_dark = False
        await next_where(lambda each: each.reading == {"person": 0})

    await watch(sensor, story)


@pytest.mark.parametrize("is_dark", [False, True])
async def test_frozen_camera_counts_nothing_but_keeps_its_obstacles(labels, is_dark):
    yard = Yard((1, 0, RED))
    yard.is_dark = is_dark
    sensor = CameraSensor(options(labels=labels, frozen_ms=100), yard.source.open)
    sensor.take_name("door")

    async def story(next_where):
        await next_where(lambda each: each.reading == {"person": 1})
        yard.is_frozen = True
        await next_where(lambda each: each.reading is None)
        for _ in range(20):
            observation = await next_where(lambda _: True)
            assert (observation.reading, len(observation.sightings)) == (None, 1)
        yard.is_frozen = False
        await next_where(lambda each: each.reading == {"person": 1})

    await watch(sensor, story)


@pytest.mark.slow
async def test_source_that_stays_open_but_sends_nothing_is_away(monkeypatch):
    monkeypatch.setattr("flockmq.features.cameras.sensor.SILENT_S", 0)
    sends = threading.Event()
    sends.set()

    def look():
        time.sleep(0.004)  # the camera's frame rate; without it, the reader would spin
        sends.wait()
        return noisy(hall(1))

    sensor = CameraSensor(options(), Scripted(endless(look)).open)

    async def story(next_where):
        await next_where(lambda _: True)
        sends.clear()
        try:
            await until(lambda: sensor.report().last_problem == "no frames are arriving", "silence")
            assert (sensor.report().state, sensor.report().counters["lost"]) == ("away", 0)
            assert not [each for each in sensor.find_problems() if "are arriving" in each.do]
        finally:
            sends.set()
        await until(lambda: sensor.report().state == "delivering", "its recovery")

    await watch(sensor, story)
