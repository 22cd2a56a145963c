"""A camera in a model's `inputs` takes the same keys as a detector's, and gets the same advice."""

from contextlib import closing

import numpy as np
import pytest

from flockmq.features.cameras.capture import advice
from flockmq.features.cameras.capture.libraries import opener_for
from flockmq.features.cameras.capture.opening import camera_opener, checked_source
from flockmq.features.cameras.capture.source import source_of
from flockmq.features.cameras.model_pictures.region import MaskedRegion
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.tables.inputs import CameraInput
from flockmq_agent.inference.local import field_inputs
from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import MODEL, Workbench
from tests.features.cameras.scripted import DETECTOR, RED, scene
from tests.support.waiting import until

cv2 = pytest.importorskip("cv2")
pytest.importorskip("onnx")

MEANS = kinds.colour_means([1, 64, 64, 3], [1, 2])
UPRIGHT = scene((1, 0, RED))
RED_CELL = (0, 0.25, 0.25, 0.5)


@pytest.fixture
def workbench(tmp_path, call):
    return Workbench(tmp_path, call)


@pytest.mark.parametrize("degrees", [0, 90, 180, 270])
@pytest.mark.parametrize("where", ["picamera", "photo.png"])
def test_crop_refers_to_the_turned_image(bench, tmp_path, monkeypatch, where, degrees):
    monkeypatch.chdir(tmp_path)
    bench.cameras[0] = np.rot90(UPRIGHT, degrees // 90)
    cv2.imwrite("photo.png", bench.cameras[0][..., ::-1])
    keys, source = CameraInput(camera=where, rotate=degrees), source_of(where)
    opener = camera_opener(opener_for(source.kind), source, keys, crop=RED_CELL)
    with closing(opener(8, 6)) as opened:
        assert opened.grab()
        assert np.array_equal(opened.picture(), np.full((6, 8, 3), RED))


def test_resolution_is_for_the_usb_camera_and_not_for_its_film(tmp_path, monkeypatch):
    def resolution():
        source = source_of(checked_source(0, keys.film, keys, "r1"))
        return camera_opener(lambda *_, **more: more, source, keys)(8, 6).get("resolution")

    (tmp_path / "r1.mp4").touch()
    keys = CameraInput(camera=0, resolution=(1280, 720), film=str(tmp_path / "r1.mp4"))
    assert resolution() == (1280, 720)
    monkeypatch.setenv("FLOCKMQ_PRETEND", "1")
    assert resolution() is None


def test_masks_refer_to_the_whole_image_and_hide_it_from_other_models():
    keys = CameraInput(camera=0, crop=1.0, masks=(((0, 0), (0.375, 0), (0.375, 1), (0, 1)),))
    picture = MaskedRegion(keys, aspect=2).cut_from(np.full((8, 16, 3), 9, np.uint8), (4, 4))
    assert picture[..., 0].tolist() == [[0, 9, 9, 9]] * 4


@pytest.mark.slow
async def test_model_gets_a_turned_cropped_and_masked_image(workbench):
    cv2.imwrite(str(workbench.folder / "photo.png"), UPRIGHT[::-1, ::-1, ::-1])
    keys = f'camera = "photo.png", rotate = 180, crop = {list(RED_CELL)}, delay_ms = 50'
    keys += ", masks = [[[0, 0], [0.125, 0], [0.125, 1], [0, 1]]]"
    async with workbench.device(f"{MODEL}inputs.input = {{ {keys} }}") as pi:
        await pi.publish(workbench.version(MEANS, "--deviation 1"))
        (result,) = await pi.results(1)
    assert next(iter(result["outputs"].values()))[0] == pytest.approx([127.5, 0, 0])


@pytest.mark.parametrize(
    ("table", "message"),
    [
        ({"film": "r1.mp4"}, 'the key "camera" is missing'),
        ({"source": 0}, 'the key "camera" is missing'),
        ({"Camera": 0}, 'the key "camera" is missing'),
        ({"cam": 0}, "{ camera = 0 }"),
        ({"camera": 0, "rotate": 45}, "must be one of 0, 90, 180, 270"),
        ({"camera": 0, "rotation": 90}, 'did you mean "rotate"'),
    ],
)
def test_wrong_key_is_explained(table, message):
    with pytest.raises(ConfigError, match=message):
        field_inputs.make("r1", {"inputs": {"image": table}})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ('camera = "picamera", resolution = [640, 480]', "resolution is only for USB cameras"),
        ("camera = 0, masks = [[[0, 0], [640, 0], [0, 480]]]", "masks.1 has the point"),
    ],
)
async def test_key_that_cannot_be_used_is_refused(workbench, keys, message):
    with pytest.raises(ConfigError, match=f"inputs.input: {message}"):
        async with workbench.device(f"{MODEL}inputs.input = {{ {keys} }}"):
            pass


@pytest.mark.slow
@pytest.mark.parametrize("key", ["camera", "source"])
@pytest.mark.parametrize("name", ["unicam-image", "rp1-cfe-csi2_ch0", "HD Webcam"])
async def test_number_of_a_ribbon_camera_is_told_to_be_picamera(workbench, monkeypatch, key, name):
    def remedies():
        problems = pi.device.report()["problems"]
        return [each["do"] for each in problems if each["what"].endswith("is silent")]

    (workbench.folder / "video250").mkdir()
    (workbench.folder / "video250/name").write_text(f"{name}\n")
    monkeypatch.setattr(advice, "VIDEO_DEVICES", workbench.folder)
    tables = {
        "camera": f"{MODEL}inputs.input = {{ camera = 250 }}",
        "source": f'[[sensor]]\nname = "front"\nsource = 250\nmodel = "{DETECTOR}"',
    }
    async with workbench.device(tables[key]) as pi:
        if key == "camera":
            await pi.publish(workbench.version(MEANS, "--deviation 1"))
        await until(remedies, "the problem")
        (remedy,) = remedies()
    assert ("power, cable" if name == "HD Webcam" else f'write {key} = "picamera"') in remedy
