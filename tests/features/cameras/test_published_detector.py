"""A camera whose own device runs a published detector."""

import asyncio
import json

import numpy as np
import pytest

from flockmq.features.cameras import sensor
from flockmq.features.cameras.detection.formats import JOINED
from flockmq.features.cameras.detection.model import (
    DetectionModel,
    ModelDescription,
    ModelSettings,
)
from flockmq.features.cameras.frames import Frame, FrameSize, ImageFit
from flockmq.features.cameras.sight.repeats import Repeats
from flockmq.testing import LocalFleet
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.interfaces.backend import InvokeFailed
from flockmq_agent.models.label_files.label_notations import Labels
from flockmq_agent.models.manifest import Detection
from tests.agent.engine import tiny_models
from tests.agent.inference.workbench import Running, Workbench
from tests.features.cameras.detection_graphs import GRAPHS, THINGS
from tests.features.cameras.scripted import DETECTOR, RED, film, scene
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

DRIVER = '[model]\nname = "drive"\ninputs.x = "sensor/pi/s/x"\n'
NAMES = ["person", "car"]


def camera(keys="", name="front"):
    return (
        f'[[sensor]]\nname = "{name}"\nsource = "film.avi"\ndetector = "m"\n'
        f"frames_per_s = 20\nrest_ms = 0\nframes_min = 1\ndeadline_ms = 60000\n{keys}\n"
    )


@pytest.fixture
def workbench(tmp_path, call, monkeypatch):
    monkeypatch.setattr(sensor, "NO_DETECTOR_S", 0)
    film(tmp_path / "film.avi", [np.repeat(scene((1, 1, RED)), 2, axis=1)] * 200, 20)
    return Workbench(tmp_path, call)


def ssd(workbench, labels=NAMES, options=""):
    return workbench.version(DETECTOR.read_bytes(), f"--format ssd {options}", labels)


def yolo(workbench, format_="yolo"):
    return workbench.version(GRAPHS[format_](), f"--format {format_}", [*NAMES, "dog"])


def sensor_of(pi, name="front"):
    return pi.device._context.sensors[name]


async def sees(pi, *kinds, name="front"):
    """Wait for a new frame that shows just these kinds."""
    newest = sensor_of(pi, name).newest_boxes
    before = newest()
    await until(
        lambda: newest() is not before and {each.kind for each in newest().detections} == {*kinds},
        str(kinds),
    )


async def output(workbench, pi, *words):
    _, *printed = await asyncio.to_thread(
        workbench.call, *words, "--port", str(pi.device.node.port)
    )
    return " ".join("".join(printed).split())


async def status_with(workbench, pi, text):
    """Return the status as soon as it has a text; a device renews its report once a second."""
    async with asyncio.timeout(DEADLINE_S):
        while text not in (status := await output(workbench, pi, "status")):
            pass
    return status


async def problem(pi, what):
    def found():
        return [each for each in pi.device.report()["problems"] if what in each["what"]]

    await until(found, what)
    return found()[0]


@pytest.mark.long
async def test_device_with_only_a_camera_gets_versions_and_rolls_back(workbench):
    first, second = ssd(workbench), yolo(workbench)
    async with workbench.device(camera("unsigned = true") + camera(name="rear")) as pi:
        await workbench.upload(first, pi)
        await sees(pi, "person")
        await sees(pi, "person", name="rear")
        (client,) = pi.device._inference.models.clients
        assert len(client.pids) == 1
        await workbench.upload(second, pi, "--wait-for 1")
        await sees(pi, "person", "car", "dog")
        await status_with(workbench, pi, "model m: version 2 on the CPU")
        await workbench.upload(first, pi, "--wait-for 1")
        await sees(pi, "person")
    async with workbench.device(camera("unsigned = true")) as pi:
        await sees(pi, "person")


@pytest.mark.parametrize("format_", ["yolo", "yolox"])
async def test_other_size_and_format_cost_no_frame_and_move_no_box(workbench, format_):
    first, second = ssd(workbench), yolo(workbench, format_)
    async with workbench.device(DRIVER + camera()) as pi:
        front, frames = sensor_of(pi), []
        front.watcher = lambda frame, *_: frames.append((frame.picture.shape, front.newest_boxes()))
        assert not await pi.publish(first)
        await sees(pi, "person")
        capture = front._capture
        assert not await pi.publish(second)
        await until(lambda: frames[-1][0] == (80, 160, 3), "frames of the new size")
        assert front._capture is capture and not front.report().counters["failed"]
    left, top, right, bottom = THINGS[0].box
    for _, boxes in frames:
        expected = (
            (0.25, 0.25, 0.5, 0.5) if len(boxes.detections) == 1 else (top, left, bottom, right)
        )
        assert boxes.detections[0].box == pytest.approx(expected, abs=0.01)


@pytest.mark.parametrize(("pictures", "pause_ms"), [(1, 19), (4, 16), (20, 0)])
def test_frozen_camera_does_not_thaw_when_its_frames_change_their_size(pictures, pause_ms):
    repeats = Repeats()
    for number, side in enumerate([32] * 10 + [64] * 10):
        picture = np.full((side, side, 3), number % pictures, np.uint8)
        paused_ms = repeats.pause_ms(
            Frame(picture, number * 10**6, size=FrameSize(side, side, ImageFit.STRETCHED))
        )
    assert paused_ms == pause_ms


BROKEN = {
    "no detector": (
        "",
        lambda bench: bench.version(tiny_models.read("dense")),
        "not a usable detector",
    ),
    "no format": ("", lambda bench: bench.version(GRAPHS["yolo"]()), "not a usable detector"),
    "no labels": ("", lambda bench: ssd(bench, []), 'is missing the class "person"'),
    "lacks a kind": (
        'kinds = ["Person", "car"]',
        lambda bench: ssd(bench, ["human", "car"]),
        '"Person"',
    ),
}


@pytest.mark.long_cases
@pytest.mark.parametrize(("keys", "make", "reason"), BROKEN.values(), ids=BROKEN)
async def test_unusable_version_fails_and_the_old_one_goes_on(workbench, keys, make, reason):
    first, second = ssd(workbench), make(workbench)
    async with workbench.device(DRIVER + camera(keys)) as pi:
        assert not await pi.publish(first)
        assert reason in await pi.publish(second)
        await sees(pi, "person")
        assert not sensor_of(pi).report().counters["failed"]
    async with workbench.device(DRIVER + camera(keys)) as pi:
        await sees(pi, "person")
        await problem(pi, "m version 2 has failed, and it still runs 1")


async def test_package_names_the_classes_and_scales_the_pixels(workbench):
    first, renamed = ssd(workbench), ssd(workbench, ["human", "car"])
    faint = ssd(workbench, ["human", "car"], "--mean 127.5 --deviation 12750")
    (workbench.folder / "own.txt").write_text("mensch\ncar")
    async with workbench.device(DRIVER + camera('labels = "own.txt"\nformat = "yolo"')) as pi:
        assert not await pi.publish(first)
        await sees(pi, "person")
        noted = await problem(pi, "does not use the camera's labels and format")
        assert "under a new number" in noted["do"]
        assert not await pi.publish(renamed, ignores_readers=True)
        await sees(pi, "human")
        assert not await pi.publish(faint)
        await sees(pi)


async def test_same_file_sees_other_colours_with_another_channel_order(workbench):
    rgb, bgr = ssd(workbench), ssd(workbench, options="--channels bgr")
    async with workbench.device(DRIVER + camera()) as pi:
        for version, kinds in (rgb, ["person"]), (bgr, []), (rgb, ["person"]):
            assert not await pi.publish(version)
            await sees(pi, *kinds)  # it finds only what is red


@pytest.mark.parametrize(
    ("format_", "order", "packed", "first"),
    [
        ("yolo", "rgb", None, 255),
        ("yolo", "bgr", "bgr", 0),
        ("yolox", "bgr", "bgr", 0),
        ("yolox", "rgb", "rgb", 255),
    ],
)
def test_channel_order_replaces_that_of_the_format(workbench, format_, order, packed, first):
    draft = workbench.version(GRAPHS[format_](), f"--format {format_} --channels {order}")
    model = DetectionModel(ModelDescription.of_version(draft), ModelSettings(format_))
    pixels = np.empty(draft.inputs[0].shape, np.uint8)
    model.fill(np.full((*pixels.shape[2:], 3), RED, np.uint8), pixels)
    assert (draft.options.channels, pixels[0, :, 0, 0].tolist()) == (
        packed,
        [first, 0, 255 - first],
    )


async def test_camera_goes_back_to_a_version_that_lacks_one_of_its_kinds(workbench):
    first, second = ssd(workbench), yolo(workbench)
    async with workbench.device(camera("unsigned = true")) as pi:
        await workbench.upload(first, pi, "--wait-for 1")
        await workbench.upload(second, pi, "--wait-for 1")
    async with workbench.device(camera('unsigned = true\nkinds = ["person", "dog"]')) as pi:
        await sees(pi, "person", "dog")
        await workbench.upload(first, pi, "--wait-for 1")
        await sees(pi, "person")
        await problem(pi, "is missing a class from kinds")


@pytest.mark.parametrize(
    ("keys", "own_keys", "overruled"),
    [
        ({"labels": Labels({0: "person", 1: "car", 2: "dog"}), "format": "yolo", "size": (160, 80)}, (), []),
        ({"labels": Labels({0: "car", 1: "person", 2: "dog"})}, (), ["labels"]),
        ({"labels": Labels({0: "person"}), "format": "yolox", "size": (80, 160)}, (), ["labels", "format", "size"]),
        ({"labels": Labels({0: "person"}), "format": "yolox"}, ("labels",), ["format"]),
    ],
)  # fmt: skip
def test_camera_notes_the_keys_that_a_version_does_not_use(keys, own_keys, overruled):
    packed = Detection(format="yolo", labels=(*NAMES, "dog"))
    description = ModelDescription(
        "m", (1, 3, 80, 160), ((JOINED, (1, 7, 100)),), packed=packed, own_keys=own_keys
    )
    model = DetectionModel(description, ModelSettings(**{"format": "ssd"} | keys))
    assert model.overruled_keys == overruled


@pytest.mark.long
async def test_version_that_fails_on_its_canary_costs_no_frame_and_reaches_nobody_else(workbench):
    first, second = ssd(workbench), yolo(workbench)

    async def fail(*_):
        raise InvokeFailed("it is broken")

    async with (
        workbench.device(camera("unsigned = true")) as pi,
        workbench.device(camera("unsigned = true"), "other", pi) as other,
    ):

        def in_state(state):
            return [
                each
                for each in (pi, other)
                if each.device.report()["models"]["m"]["state"] == state
            ]

        await workbench.upload(first, pi, "--wait-for 2")
        await until(lambda: len(in_state("active")) == 2, "the first version")
        await workbench.upload(second, pi, "--canary-share 0.5 --health-window 600")
        await until(lambda: in_state("watched"), "a canary")
        (canary,) = in_state("watched")
        await sees(canary, "person", "car", "dog")
        canary.device._inference.models.clients[0]._serving.client.infer_filled = fail
        await until(lambda: in_state("rolled-back") and in_state("held"), "the rollout's end")
        for each in pi, other:
            await sees(each, "person")
            assert not sensor_of(each).report().counters["failed"]


async def test_helper_gets_no_frame_without_ask(workbench):
    first = ssd(workbench)
    async with (
        workbench.device('[share]\nmodels = ["m"]', "helper") as helper,
        workbench.device(DRIVER + camera(), beside=helper) as pi,
    ):
        await workbench.upload(first, pi, "--wait-for 2")
        await sees(pi, "person")
        assert helper.device.report()["together"]["serves"]["m"]["served"] == 0
        await until(lambda: "m" in used_by(helper, "pi"), "the detector in the resources")


def used_by(reader, device):
    resources = reader.device.world.resources(device)
    return [each.name for each in resources.other_models if each.runtime] if resources else []


async def test_share_still_offloads_and_says_so(workbench):
    first = ssd(workbench)
    async with workbench.device(DRIVER + '[share]\nmodels = ["m"]\n' + camera()) as pi:
        assert not await pi.publish(first)
        await sees(pi, "person")
        assert sensor_of(pi).report().runs_on == "pi"
        await problem(pi, "frames may leave this device")


async def test_unsigned_version_needs_consent(workbench):
    first = ssd(workbench)
    async with workbench.device(camera()) as pi:
        assert "unsigned" in await output(
            workbench, pi, "model", "publish", f"{workbench.folder}/m-{first.version}"
        )
        await problem(pi, "front has no detector")


async def test_local_fleet_accepts_unsigned_detectors_in_place_of_an_identity(workbench):
    first, path = ssd(workbench), workbench.folder / "device.toml"
    path.write_text(f'device = "pi"\n[tls]\nidentity = "identity"\n{camera()}')
    async with LocalFleet() as fleet:
        pi = Running(await fleet.add_device(path))
        await workbench.upload(first, pi)
        await sees(pi, "person")


@pytest.mark.parametrize("tables", ["", "[ask]\n"])
async def test_camera_without_a_version_says_to_publish_one(workbench, monkeypatch, tables):
    monkeypatch.setattr(sensor, "BLIND_S", 0)
    async with workbench.device(tables + camera()) as pi:
        found = await problem(pi, "front has no detector")
        assert (
            found["why"] == "no version of m is published" and "publish the detector" in found["do"]
        )
        assert "cable" not in json.dumps(pi.device.report()["problems"])


async def test_stored_version_that_lacks_an_edited_kind_is_named(workbench):
    first, second = ssd(workbench), yolo(workbench)
    async with workbench.device(DRIVER + camera()) as pi:
        assert not await pi.publish(first)
    async with workbench.device(DRIVER + camera('kinds = ["dog"]')) as pi:
        await until(
            lambda: 'no class is called "dog"' in sensor_of(pi).report().last_problem, "the reason"
        )
        await workbench.upload(second, pi)
        await sees(pi, "dog")
        assert not sensor_of(pi)._detector.problem


@pytest.mark.parametrize("has_camera", [True, False])
async def test_ask_for_a_detector_wants_no_help_with_the_driver(workbench, has_camera):
    driver = workbench.version(tiny_models.read("dense"))
    sensors = camera().replace('"m"', '"detect"') if has_camera else ""
    async with workbench.device(DRIVER.replace("drive", "m") + "[ask]\n" + sensors) as pi:
        assert not await pi.publish(driver)
        status = await status_with(workbench, pi, "model m: version 1")
        assert ("no other device helps with m" in status) != has_camera


async def test_detector_cannot_be_the_devices_own_model(workbench):
    with pytest.raises(ConfigError, match="a name of its own"):
        async with workbench.device(DRIVER.replace("drive", "m") + camera()):
            pass
