"""A camera whose pictures are examined by another device."""

import asyncio
import json
from contextlib import aclosing
from types import SimpleNamespace

import msgspec
import numpy as np
import pytest

from flockmq.features.cameras.detection import shared_worker
from flockmq.features.cameras.sensor import CameraSensor, Options
from flockmq.features.offloading.fleet_models import SharedModels
from flockmq.features.offloading.runner import JobResult
from flockmq.features.offloading.wire.messages import StageReport
from flockmq.features.offloading.wire.model_interface import ModelInterface
from flockmq.features.offloading.wire.tensors import PackedTensor, WireTensorInfo
from flockmq.models.packing.builder import VersionDescription, load, pack
from flockmq_agent.contract.errors import NoAnswer, SensorError
from flockmq_agent.core.config.device_config import SensorConfig
from flockmq_agent.core.interfaces.backend import RuntimeUnavailable
from flockmq_agent.core.optional_names.offloading import AskConfig, ShareConfig
from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.models.packages.package import read_package
from tests.features.cameras.detection_graphs import GRAPHS
from tests.features.cameras.scripted import (
    DETECTOR,
    GREEN,
    RED,
    SIDE,
    Scripted,
    endless,
    scene,
)
from tests.features.offloading.fleet import devices, offered
from tests.support.program import output_of
from tests.support.waiting import DEADLINE_S, until

SOURCE = "rtsp://192.0.2.40/stream"


def picture():
    return scene((0, 3, GREEN))


def camera(**options):
    """Return a camera that sees one object."""
    chosen = {"source": SOURCE, "frames_per_s": 240.0, "detector": "objects"} | options
    return CameraSensor(
        msgspec.convert(chosen, Options), Scripted(endless(picture), period_s=0.01).open
    )


def make(device, options):
    return camera()


@pytest.mark.long
def test_neighbour_detects_and_its_failure_is_no_empty_street(tmp_path):
    sensor = SensorConfig(factory="tests.features.cameras.test_shared_detector:make", options={})
    tables = {
        "gateway": {"model": None, "share": ShareConfig(models=("objects",), unsigned=True)},
        "yard": {"model": None, "sensor": sensor, "ask": AskConfig()},
    }
    package = tmp_path / "objects"
    described = ("--name", "objects", "--version", "1", "--task", "objects", "-o", package)
    assert "output: (1, 10, 6) float32" in output_of("model", "pack", DETECTOR, *described)
    seen = []

    async def story():
        async with devices(tmp_path, **tables) as fleet:
            gateway, yard = fleet.values()
            yard.node.subscribe(
                lambda batch: seen.extend(
                    json.loads(each.payload) for each in batch if "/sensor/yard/" in each.topic
                )
            )
            await asyncio.to_thread(output_of, "model", "publish", package, "-p", gateway.node.port)
            await offered(yard, "objects", "gateway")
            await until(lambda: yard.world.snapshot().obstacles, "an obstacle")
            assert yard.report()["sensor"]["runs_on"] == "gateway"

            gateway._inference.calls.serve("infer", lambda _: 1 / 0, binary=True)
            failed = yard.report()["sensor"]["counters"]["failed"]
            await until(
                lambda: yard.report()["sensor"]["counters"]["failed"] > failed + 5, "failures"
            )
            assert yard.world.snapshot().obstacles

    asyncio.run(story())
    assert {tuple(reading["vehicles"]) for reading in seen} == {(0, 0, 1)}


def helper(published, invoke, running=None, answering=None):
    """Return shared models whose only helper offers the version `running`, and says that `answering` has answered."""
    running = running or published

    async def describe(*_, **__):
        return ModelInterface.of(running)

    async def run(job):
        job = await job.adapter.for_helper(job, None)
        output = np.float32(invoke(job.packed.values()))
        step = StageReport("gateway", "objects", (answering or running).version, 0, 0)
        return JobResult(PackedTensor(WireTensorInfo(output.shape), values=output), (step,), "full")

    published = SimpleNamespace(manifest=lambda _, draft=published: draft)
    runner = SimpleNamespace(run=run, served=lambda _: None, ranked=lambda *_: ["gateway"])
    return SharedModels(published, runner, SimpleNamespace(of=describe))


@pytest.mark.slow
@pytest.mark.parametrize("format_", ["yolo", "dfine", "detr"])
def test_shared_detector_needs_no_settings(tmp_path, format_):
    """The package has the format and the labels, and one output for all of them."""
    (tmp_path / "model.onnx").write_bytes(GRAPHS[format_]())
    (tmp_path / "labels.txt").write_text("person\ncar\ndog")
    package = tmp_path / "objects"
    described = ("--name", "objects", "--version", "1", "--task", "objects", "-o", package)
    labels = ("--format", format_, "--labels", tmp_path / "labels.txt")
    output_of("model", "pack", tmp_path / "model.onnx", *described, *labels)
    manifest = read_package(package).draft
    backend = load(read_package(package).read(Kind.ONNX), "it", Kind.ONNX)
    sensor = camera(frames_min=1, kinds=["Person", "dog"])

    sensor.use(helper(manifest, backend.invoke))

    async def story():
        async with asyncio.timeout(DEADLINE_S), aclosing(sensor.observations()) as observations:
            observation = await anext(observations)
            assert [each.kind for each in observation.sightings] == ["person", "dog"]

    asyncio.run(story())


def yolo_version(folder, version, labels, *options):
    """Pack a YOLO that is surest of its first and its third class. Return its draft, and its `invoke`."""
    (folder / "model.onnx").write_bytes(GRAPHS["yolo"]())
    (folder / "packed.txt").write_text("\n".join(labels.split()))
    package = folder / f"objects-{version}"
    described = ("--name", "objects", "--version", version, "--task", "objects", "-o", package)
    labelled = ("--format", "yolo", "--labels", folder / "packed.txt")
    output_of("model", "pack", folder / "model.onnx", *described, *labelled, *options)
    loaded = read_package(package)
    return loaded.draft, load(loaded.read(Kind.ONNX), "it", Kind.ONNX).invoke


def first_sightings(sensor):
    async def story():
        async with asyncio.timeout(DEADLINE_S), aclosing(sensor.observations()) as observations:
            return [each.kind for each in (await anext(observations)).sightings]

    return asyncio.run(story())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("of_camera", "running", "kinds"),
    [
        ("dog car person", "person car dog", ["person", "dog"]),
        ("person car", "person car dog", ["person", "dog"]),
        ("mensch car hund", "person car dog", ["mensch", "hund"]),
        ("", "dog person car", ["dog", "car"]),
    ],
    ids=["another order", "fewer classes", "renamed", "helper runs another version"],
)
def test_package_of_the_answering_version_names_the_classes(tmp_path, of_camera, running, kinds):
    published, run = yolo_version(tmp_path, "2", "person car dog")
    answering, _ = yolo_version(tmp_path, "1", running)
    (tmp_path / "own.txt").write_text("\n".join(of_camera.split()))
    sensor = camera(frames_min=1, labels=str(tmp_path / "own.txt") if of_camera else "")

    sensor.use(helper(published, run, answering))
    assert first_sightings(sensor)[:2] == kinds
    is_named = any("labels in [sensor] is not used" in each.what for each in sensor.find_problems())
    assert is_named == (of_camera == "dog car person")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("own_keys", "kinds", "notes"), [((), ["a", "c"], 1), (("format", "labels"), ["x", "z"], 0)]
)
def test_camera_does_not_rename_labels_that_are_the_versions_own(tmp_path, own_keys, kinds, notes):
    published, run = yolo_version(tmp_path, "2", "x y z")
    (tmp_path / "own.txt").write_text("a\nb\nc")
    sensor = camera(frames_min=1, labels=str(tmp_path / "own.txt"), format="yolox")

    sensor.use(helper(msgspec.structs.replace(published, own_keys=own_keys), run))
    assert first_sightings(sensor)[:2] == kinds
    assert sum("camera's format" in each.what for each in sensor.find_problems()) == notes


@pytest.mark.slow
@pytest.mark.parametrize("is_published", [True, False])
def test_frames_are_prepared_by_the_package_that_the_helper_runs(tmp_path, is_published):
    running, run = yolo_version(tmp_path, "1", "a b c", "--mean", "10,20,30", "--deviation", "2")
    later, _ = yolo_version(tmp_path, "2", "x y z")
    larger = msgspec.structs.replace(later.inputs[0], shape=(1, 3, 96, 96))
    later = msgspec.structs.replace(later, inputs=(larger,))
    sensor, darkest = camera(frames_min=1), []

    def invoke(values):
        assert values.shape == running.inputs[0].shape != larger.shape
        darkest.append(values.min(axis=(0, 2, 3)).tolist())
        return run(values)

    sensor.use(helper(running if is_published else later, invoke, running))
    assert first_sightings(sensor)[:2] == ["a", "c"]
    assert darkest[0] == [-5, -10, -15]


@pytest.mark.slow
@pytest.mark.parametrize(("of_helper", "of_fleet", "red"), [("bgr", "rgb", 2), ("rgb", "bgr", 0)])
def test_frames_have_the_channel_order_of_the_helpers_version(tmp_path, of_helper, of_fleet, red):
    running, run = yolo_version(tmp_path, "1", "a b c", "--channels", of_helper)
    published, _ = yolo_version(tmp_path, "2", "a b c", "--channels", of_fleet)
    options = {"source": SOURCE, "frames_per_s": 240.0, "detector": "objects", "frames_min": 1}
    source = Scripted(endless(lambda: scene((0, 3, RED))), period_s=0.01)
    sensor, brightest = CameraSensor(msgspec.convert(options, Options), source.open), []

    def invoke(values):
        brightest.append(values.max(axis=(0, 2, 3)).argmax())
        return run(values)

    sensor.use(helper(published, invoke, running))
    first_sightings(sensor)
    assert brightest[0] == red


@pytest.mark.slow
def test_answer_of_a_helper_that_has_just_changed_its_version_is_not_misread(tmp_path):
    offered, run = yolo_version(tmp_path, "1", "a b c")
    renamed, _ = yolo_version(tmp_path, "2", "x y z")
    rescaled, _ = yolo_version(tmp_path, "3", "a b c", "--deviation", "2")
    sensor = camera(frames_min=1)
    sensor.use(helper(renamed, run, offered, renamed))
    assert first_sightings(sensor)[:2] == ["x", "z"]

    def prepare(version):
        shape = version.input.shape
        return PackedTensor(WireTensorInfo(shape), values=np.zeros(shape, np.float32))

    models = helper(rescaled, run, offered, rescaled)
    with pytest.raises(NoAnswer, match="just changed"):
        asyncio.run(models.detect(rescaled, prepare, deadline_ms=60_000))


async def test_own_model_answers_if_nobody_else_does():
    sensor = camera(model=str(DETECTOR))
    sensor.use(SimpleNamespace(manifest=lambda _: None))

    async with asyncio.timeout(DEADLINE_S), aclosing(sensor.observations()) as observations:
        observation = await anext(observations)
        assert observation.reading.vehicles == (0, 0, 1)
        assert sensor.report().runs_on.startswith("ai_edge_litert")


@pytest.mark.slow
async def test_others_are_asked_while_the_own_model_cannot_start(monkeypatch, caplog):
    described = VersionDescription("objects", "1", "a test", RolloutPolicy(), 0.0, 1.0, 1, None)
    published, _ = pack(described, [("detector.tflite", DETECTOR.read_bytes())])

    tries = []

    async def unavailable(_):
        tries.append(1)
        raise RuntimeUnavailable("no TFLite runtime works here")

    monkeypatch.setattr(FailoverClient, "start", unavailable)
    monkeypatch.setattr(shared_worker, "START_AGAIN_S", 0.001)
    sensor = camera(model=str(DETECTOR))
    sensor.use(SimpleNamespace(manifest=lambda _: published))

    async with asyncio.timeout(DEADLINE_S):
        assert await sensor._detector.start() == (SIDE, SIDE)
        await until(lambda: len(tries) > 5, "more tries")
        await sensor._detector.stop()
    assert len(asyncio.all_tasks()) == 1
    assert caplog.text.count("inference is unavailable for now") == 1


@pytest.mark.slow
async def test_failure_of_the_own_model_is_logged_while_others_answer(monkeypatch, caplog):
    described = VersionDescription("objects", "1", "a test", RolloutPolicy(), 0.0, 1.0, 1, None)
    published, _ = pack(described, [("detector.tflite", DETECTOR.read_bytes())])
    sensor = camera(model=str(DETECTOR))
    sensor.use(SimpleNamespace(manifest=lambda _: published))
    own = sensor._detector.file

    fails = asyncio.Event()

    async def start():
        own.runner.problem = "no memory"
        await fails.wait()
        raise SensorError("the model cannot be used")

    monkeypatch.setattr(own.runner, "start", start)
    assert await sensor._detector.start() == (SIDE, SIDE)
    fails.set()
    await until(lambda: "the model cannot be used" in caplog.text, "a line in the log")
    await sensor._detector.stop()


async def test_device_that_asks_nobody_is_told_what_to_add():
    async def story():
        await anext(camera().observations())

    with pytest.raises(SensorError, match=r"add \[ask\]"):
        await story()


def test_picture_of_another_size_is_resized():
    into = np.empty((1, 32, 128, 3), np.uint8)
    camera()._fill(SimpleNamespace(picture=picture(), captured_ns=0), into)
    assert (into[0, :8, 96:] == GREEN).all()
    assert into.sum() == 8 * 32 * sum(GREEN)
