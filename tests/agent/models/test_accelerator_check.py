"""The check of a file for the Edge TPU allows for rounding, but not for other weights or classes."""

from types import SimpleNamespace

import numpy as np
import pytest

from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.engine.results import ModelInfo
from flockmq_agent.models.manifest import Sample
from flockmq_agent.models.rollout.accelerator_check import check_accelerator

STEP = 1 / 255
ROW = TensorInfo((1, 256), "uint8", STEP)
PICTURE = TensorInfo((1, 16, 16, 1), "uint8", STEP)
REFUSED = "its file for the Edge TPU is refused: "


class Client:
    """Runs a function in place of a model's file."""

    def __init__(self, model):
        self.model = model

    async def infer(self, features):
        return SimpleNamespace(output=self.model(features.reshape(1, -1)))

    async def infer_filled(self, fill, pixels_for):
        picture, (mean, deviation) = np.zeros(PICTURE.shape, np.uint8), pixels_for(None)
        fill(picture)
        return None, await self.infer((np.float32(picture) - mean) / deviation)


def network(gain, *, rounding=np.rint, change=0.0):
    """Return a model that quantises its input and amplifies it. `change` moves its weights, as training does."""
    weights, other = np.random.default_rng(1).normal(0, gain / 16, (2, 256, 64))
    return lambda x: np.float32(
        rounding((x - 0.5) / STEP * 1.1) * STEP @ (weights + change * other)
    )


def detector(*, classes=4, shift=0, columns=(4, 5), **how):
    """Return a model that lists its 20 best of 64 boxes. `columns` are those of class and score."""
    logits = network(1, **how)

    def detect(x):
        scores = 1 / (1 + np.exp(-4 * logits(x).ravel()))
        best, rows = np.argsort(-scores)[:20], np.zeros((1, 20, 6), np.float32)
        rows[0, :, :4] = np.tile(np.transpose(np.divmod(best, 8)) / 8, 2)
        rows[0, :, columns[0]], rows[0, :, columns[1]] = best % classes + shift, scores[best]
        return rows

    return detect


async def check(on_cpu, on_tpu, tensor=ROW, tolerance=3 * STEP):
    """Check a file. The manifest expects outputs that neither file gives, as if another processor had packed it."""
    output = TensorInfo(on_cpu(np.zeros(ROW.shape)).shape, "float32")
    expected = (99.0,) * np.prod(output.shape)
    sample = Sample(low=0.0, high=1.0, expected=expected, tolerance=tolerance)
    info = ModelInfo("", 0, tensor, output, inputs=(tensor,), outputs=(output,))
    manifest = SimpleNamespace(sample=sample, cases=())
    return await check_accelerator(manifest, Client(on_cpu), Client(on_tpu), info)


@pytest.mark.parametrize("tensor", [ROW, PICTURE])
async def test_model_that_amplifies_rounding_passes(tensor):
    assert await check(network(10), network(10, rounding=np.floor), tensor) == ""


@pytest.mark.parametrize("tensor", [ROW, PICTURE])
@pytest.mark.parametrize("gain", [1, 10])
async def test_retrained_model_fails_unless_the_tolerance_covers_it(gain, tensor):
    files = network(gain), network(gain, change=0.2)
    refusal = await check(*files, tensor)
    assert refusal.startswith(REFUSED)
    assert "--tolerance" in refusal
    assert await check(*files, tensor, tolerance=gain) == ""


async def test_random_outputs_do_not_count_as_rounding():
    random = np.random.default_rng(2)
    assert "a different output each time" in await check(network(1), lambda _: random.random(64))


async def test_classifier_that_differs_only_on_pictures_fails():
    def other(x):
        is_noise = np.abs(np.diff(x)).mean() > 0.2
        return network(1)(x) if is_noise else np.roll(network(1)(x), 1)

    assert "on test images" in await check(network(1), other, PICTURE)


@pytest.mark.parametrize("classes", [1, 4])
@pytest.mark.parametrize("columns", [(4, 5), (5, 4)], ids=["ssd", "yolo"])
async def test_detector_may_round_but_not_have_other_classes_whatever_the_tolerance(
    columns, classes
):
    kind = {"columns": columns, "classes": classes}
    assert await check(detector(**kind), detector(**kind, rounding=np.floor), PICTURE) == ""
    refusal = await check(detector(**kind), detector(**kind, shift=1), PICTURE, tolerance=100)
    assert refusal.startswith(f"{REFUSED}on test images")
