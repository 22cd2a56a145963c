"""Pictures as bytes: a model gets the same input as from float32."""

import asyncio

import numpy as np
import pytest

from flockmq_agent.core.interfaces.backend import Backend, TensorInfo
from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.engine.runtimes.tflite import find_runtime
from flockmq_agent.engine.tensors.image_input import ImageBackend, PixelConverter, Pixels
from tests.agent.engine import tiny_models
from tests.support.waiting import DEADLINE_S

PIXELS = Pixels(mean=120.0, deviation=61.0)
MODELS = ["dense", "dense_int8", "dense_uint8"]
PICTURES = [(0, 255, 120, 60), (255, 0, 1, 254), (119, 121, 0, 200)]


def normalised(picture):
    return (picture.astype(np.float32) - PIXELS.mean) / np.float32(PIXELS.deviation)


@pytest.mark.parametrize("name", MODELS)
def test_picture_gives_the_same_result_as_its_float32_values(name):
    model = tiny_models.read(name)
    plain = find_runtime().load(model, 1)
    for pixels in PICTURES:
        picture = np.array([pixels], np.uint8)
        backend = ImageBackend(find_runtime().load(model, 1), PIXELS)
        expected = plain.invoke(normalised(picture))
        assert expected.any()
        np.testing.assert_array_equal(backend.invoke(picture), expected)


@pytest.mark.parametrize("dtype", ["int8", "uint8"])
def test_each_pixel_value_maps_to_the_nearest_integer_without_overflow(dtype):
    """This holds within and beyond the tensor's range. (No value is half way between two steps, since 61 is odd.)"""

    class Seeing(Backend):
        inputs = outputs = (TensorInfo((1, 16, 16, 1), dtype, 1 / 200, 3),)
        plain = True

        def invoke(self, features):
            self.seen = features.copy()
            return features

    seeing, picture = Seeing(), np.arange(256, dtype=np.uint8).reshape(1, 16, 16, 1)
    ImageBackend(seeing, PIXELS).invoke(picture)
    bounds = np.iinfo(dtype)
    steps = np.rint((np.arange(256) - PIXELS.mean) / PIXELS.deviation * 200).astype(int) + 3
    assert steps.min() < bounds.min
    assert steps.max() > bounds.max
    assert seeing.seen.dtype == dtype
    np.testing.assert_array_equal(seeing.seen.ravel(), np.clip(steps, bounds.min, bounds.max))


@pytest.mark.parametrize("shape", [(1, 2, 2, 3), (1, 3, 2, 2)])
def test_channels_of_a_quantised_model_may_have_their_own_scaling(shape):
    converter = PixelConverter(TensorInfo(shape, "uint8", 0.5, 100), Pixels((10, 20, 30), (2,)))
    values = converter.convert(np.full(shape, 20, np.uint8))
    assert values.dtype == np.uint8
    assert (np.moveaxis(values, shape.index(3), -1) == (110, 100, 90)).all()


async def test_client_for_pictures_accepts_only_uint8():
    model, picture = tiny_models.read("dense_uint8"), np.array([PICTURES[0]], np.uint8)
    async with InferenceClient(pixels=PIXELS) as client, asyncio.timeout(DEADLINE_S):
        await client.load(model, tiny_models.sha256(model))
        reported = (await client.infer(picture)).output
        with pytest.raises(InputRefused, match="the features are float32, but pixels are uint8"):
            await client.infer(normalised(picture))
        assert (await client.infer(picture)).output.tolist() == reported.tolist()
        assert client.statistics().workers_lost == 0
    async with InferenceClient() as client, asyncio.timeout(DEADLINE_S):
        await client.load(model, tiny_models.sha256(model))
        assert (await client.infer(normalised(picture))).output.tolist() == reported.tolist()
