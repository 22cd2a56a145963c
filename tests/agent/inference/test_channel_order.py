"""Models that take their images as BGR, and the refusal of --mean without --deviation."""

import numpy as np
import pytest

from flockmq_agent.engine.model_options import ModelOptions
from flockmq_agent.models.packages.package import read_package
from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import MODEL

PHOTOS = MODEL + 'inputs.input = { pictures = "local/photo" }'
MEANS = kinds.colour_means([1, 4, 6, 3], [1, 2])
RED, GREEN, BLUE = 200, 100, 50


def photo(red=RED, green=GREEN, blue=BLUE):
    cv2 = pytest.importorskip("cv2")
    return cv2.imencode(".png", np.full((20, 30, 3), (blue, green, red), np.uint8))[1].tobytes()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("model", "scaling", "rgb", "bgr"),
    [
        (MEANS, "--deviation 1", [RED, GREEN, BLUE], [BLUE, GREEN, RED]),
        (
            kinds.colour_means([1, 3, 4, 6], [2, 3]),
            "--mean 10,20,30 --deviation 1,2,10",
            [190, 40, 2],
            [40, 40, 17],
        ),
        (kinds.tflite_colour_means(), "", [0.5625, -0.219, -0.609], [-0.609, -0.219, 0.5625]),
    ],
    ids=["channels last", "scaled in the model's order", "bytes"],
)
async def test_device_follows_the_order_of_each_version(workbench, model, scaling, rgb, bgr):
    async with workbench.device(PHOTOS) as pi:
        for option, expected in ("", rgb), ("--channels BGR", bgr), ("", rgb):
            draft = workbench.version(model, f"{scaling} {option}")
            assert not await pi.publish(draft)
            await pi.device.node.publish("local/photo", photo())
            while (result := (await pi.results(1))[0])["version"] != draft.version:
                pass
            assert result["outputs"]["scores"] == [pytest.approx(expected, abs=0.01)]


def test_rgb_is_packed_like_no_option(workbench):
    for scaling in "", "--deviation 255":
        plain, named = (
            workbench.version(MEANS, f"{scaling} {option}") for option in ("", "--channels rgb")
        )
        assert named.declared == plain.declared
    assert plain.declared == ModelOptions(pixels=((0,), (255,)))


@pytest.mark.parametrize(
    ("shape", "order", "reason"),
    [
        ([1, 4, 6, 3], "grb", "write rgb or bgr"),
        ([1, 4, 6, 1], "bgr", "is for colour images"),
        ([1, 4, 6, 2], "bgr", "is for colour images"),
    ],
)
def test_order_that_cannot_apply_is_refused(workbench, shape, order, reason):
    draft, printed = workbench.pack(kinds.colour_means(shape, [1, 2]), f"--channels {order}")
    assert draft is None
    assert reason in printed


@pytest.mark.slow
def test_examples_are_read_in_the_models_order(workbench):
    def labels(order, red, blue):
        for name, image in ("a", photo(red, GREEN, blue)), ("b", photo(0, 200, 0)):
            (folder := workbench.folder / "examples" / name).mkdir(parents=True, exist_ok=True)
            (folder / "1.png").write_bytes(image)
        draft = workbench.version(MEANS, f"--channels {order} --examples {folder.parent}")
        return read_package(workbench.folder / f"m-{draft.version}").draft.labels

    assert labels("bgr", RED, BLUE) == labels("rgb", BLUE, RED) != labels("rgb", RED, BLUE)


@pytest.mark.parametrize(
    ("options", "is_refused"),
    [("--mean 0", True), ("--mean 0 --deviation 1", False), ("--deviation 255", False)],
)
def test_mean_without_deviation_is_refused(workbench, options, is_refused):
    draft, printed = workbench.pack(MEANS, options)
    assert (draft is None, "without --deviation" in printed) == (is_refused, is_refused)
