"""A detector and a classifier on a device with one Edge TPU."""

import asyncio
from functools import partial

import pytest

from flockmq.features.cameras.detection import shared_worker
from flockmq_agent.engine.edge_tpu import runner
from flockmq_agent.engine.edge_tpu.runner import EdgeTpuPreference
from tests.agent.engine import make_tiny_models, tiny_models
from tests.agent.inference.workbench import MODEL, Workbench
from tests.features.cameras.scripted import DETECTOR, RED, film, scene
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
def workbench(tmp_path, call, tpu, monkeypatch):
    monkeypatch.setattr(
        shared_worker, "EdgeTpuPreference", partial(EdgeTpuPreference, library=tpu.library)
    )
    monkeypatch.setattr(runner, "LOST_S", 0)
    film(tmp_path / "film.avi", [scene((1, 1, RED))] * 5)
    (tmp_path / "compiled.tflite").write_bytes(make_tiny_models.detector(compiled=True))
    (tmp_path / "m_edgetpu.tflite").write_bytes(tiny_models.read("unknown_operator"))
    return Workbench(tmp_path, call)


def device(workbench, tpu, keys=""):
    return workbench.device(
        f'{MODEL}inputs.x = "sensor/pi/s/x"\nedge_tpu_library = "{tpu.library}"\n{keys}\n'
        f'[sensor]\nsource = "film.avi"\nmodel = "{DETECTOR}"\nedge_tpu_model = "compiled.tflite"\n'
    )


async def status_with(workbench, pi, *sentences):
    """Return the status as soon as it has some sentences."""
    words = "status", "--port", str(pi.device.node.port)
    async with asyncio.timeout(60):
        while True:
            status = " ".join((await asyncio.to_thread(workbench.call, *words))[1].split())
            if all(each in status for each in sentences):
                return status


def doubling(workbench, *, compiled):
    """Pack a model that doubles its input on the CPU, as the stand-in does."""
    graph = make_tiny_models.Builder()
    x, y = (graph.tensor(name, (1, 4), "float32") for name in "xy")
    graph.operator(make_tiny_models.schema.BuiltinOperator.ADD, [x, x], [y])
    return workbench.version(
        graph.finish([x], [y]), f"{workbench.folder}/m_edgetpu.tflite" if compiled else ""
    )


@pytest.mark.parametrize("compiled", [True, False])
async def test_status_names_the_detector_that_has_the_edge_tpu(workbench, tpu, compiled):
    draft = doubling(workbench, compiled=compiled)
    async with device(workbench, tpu) as pi:
        assert not await pi.publish(draft)
        has_it = "Edge TPU USB 2-1: runs the detector detector.tflite"
        status = await status_with(workbench, pi, has_it, "m has no Edge TPU: ")
    assert "instead of the Edge TPU" not in status


async def test_detector_that_edge_tpu_has_displaced_is_a_problem(workbench, tpu):
    draft = doubling(workbench, compiled=True)
    async with device(workbench, tpu, 'edge_tpu = "usb"') as pi:
        assert not await pi.publish(draft)
        await status_with(
            workbench,
            pi,
            "Edge TPU USB 2-1: runs [model]",
            "the detector detector.tflite runs on the CPU instead of the Edge TPU",
            "remove edge_tpu from [model]",
        )


async def test_compiled_file_of_another_detector_is_not_used(workbench, tpu, monkeypatch):
    monkeypatch.setattr(make_tiny_models, "DETECTOR_COLOURS", tiny_models.DETECTOR_COLOURS[::-1])
    (workbench.folder / "compiled.tflite").write_bytes(make_tiny_models.detector(compiled=True))
    async with device(workbench, tpu) as pi:
        status = await status_with(
            workbench,
            pi,
            "instead of the Edge TPU",
            "edge_tpu_model is refused, because its results differ",
        )
        await until(lambda: pi.device.report()["sensor"]["counters"]["decided"], "a detection")
    assert "Edge TPU USB 2-1: runs" not in status


async def test_status_says_why_the_compiled_file_of_a_published_detector_is_refused(
    workbench, tpu, monkeypatch
):
    draft = doubling(workbench, compiled=False)
    monkeypatch.setattr(make_tiny_models, "DETECTOR_COLOURS", tiny_models.DETECTOR_COLOURS[::-1])
    (workbench.folder / "compiled.tflite").write_bytes(make_tiny_models.detector(compiled=True))
    detector = workbench.version(
        DETECTOR.read_bytes(),
        f"{workbench.folder}/compiled.tflite --format ssd --name detect",
        ["person", "car"],
    )
    async with workbench.device(
        f'{MODEL}inputs.x = "sensor/pi/s/x"\nedge_tpu_library = "{tpu.library}"\n'
        '[sensor]\nsource = "film.avi"\ndetector = "detect"\n'
    ) as pi:
        assert not await pi.publish(draft)
        assert not await pi.publish(detector)
        await status_with(
            workbench,
            pi,
            "model detect: version 2 on the CPU",
            "the detector detect runs on the CPU instead of the Edge TPU",
            "its file for the Edge TPU is refused: on test images, it differs from the CPU's",
            "m has no Edge TPU: the version has no file",
        )


@pytest.mark.long_cases
@pytest.mark.parametrize("is_detector_first", [True, False])
async def test_published_detector_gets_the_edge_tpu_whichever_comes_first(
    workbench, tpu, is_detector_first
):
    driver = doubling(workbench, compiled=True)
    detector = workbench.version(
        DETECTOR.read_bytes(),
        f"{workbench.folder}/compiled.tflite --format ssd --name detect",
        ["person", "car"],
    )
    first, second = (detector, driver) if is_detector_first else (driver, detector)
    async with workbench.device(
        f'{MODEL}inputs.x = "sensor/pi/s/x"\nedge_tpu_library = "{tpu.library}"\n'
        '[sensor]\nsource = "film.avi"\ndetector = "detect"\nrest_ms = 0\n'
    ) as pi:
        assert not await pi.publish(first)
        await status_with(workbench, pi, f"version {first.version} on the Edge TPU")
        assert not await pi.publish(second)
        await status_with(
            workbench,
            pi,
            "model detect: version 2 on the Edge TPU",
            "model m: version 1 on the CPU",
            "m has no Edge TPU: the detector detect has priority",
        )
        camera = pi.device._context.sensors[""]
        before = camera.count_results()
        await until(lambda: camera.count_results() > before + 1, "a frame on the Edge TPU")
        assert [each.kind for each in camera.newest_boxes().detections] == ["person"]
