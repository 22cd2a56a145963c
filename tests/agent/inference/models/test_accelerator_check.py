"""The check of a file for the Edge TPU allows for rounding, but not for other weights."""

from types import SimpleNamespace

import numpy as np
import pytest

from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.inference.engine.results import ModelInfo
from flockmq_agent.inference.models.manifest import Sample
from flockmq_agent.inference.models.rollout.accelerator_check import check_accelerator
from flockmq_agent.inference.models.rollout.trial import sample_features

STEP = 1 / 255
INPUT = TensorInfo((1, 256), "uint8", STEP)
INFO = ModelInfo("", 0, INPUT, INPUT, inputs=(INPUT,), outputs=(INPUT,))


def network(gain, *, rounding=np.rint, change=0.0):
    """Return a model that quantises its input and amplifies it. `change` moves its weights, as training does."""
    weights, other = np.random.default_rng(1).normal(0, gain / 16, (2, 256, 64))
    return lambda x: np.float32(
        rounding((x - 0.5) / STEP * 1.1) * STEP @ (weights + change * other)
    )


async def check(reference, on_tpu):
    sample = Sample(low=0.0, high=1.0, expected=(), tolerance=3 * STEP)
    expected = reference(sample_features(sample, INPUT.shape)).ravel()
    sample = Sample(low=0.0, high=1.0, expected=tuple(expected), tolerance=3 * STEP)

    async def infer(features):
        return SimpleNamespace(output=on_tpu(features))

    assert not sample.agrees(on_tpu(sample_features(sample, INPUT.shape)).ravel())
    manifest = SimpleNamespace(sample=sample, cases=(), tensors=None)
    return await check_accelerator(manifest, SimpleNamespace(infer=infer), INFO)


async def test_model_that_amplifies_rounding_passes():
    assert await check(network(10), network(10, rounding=np.floor)) == ""


@pytest.mark.parametrize("gain", [1, 10])
async def test_retrained_model_fails(gain):
    assert "--tolerance" in await check(network(gain), network(gain, change=0.1))


async def test_random_outputs_do_not_count_as_rounding():
    random = np.random.default_rng(2)
    assert "a different output each time" in await check(network(1), lambda _: random.random(64))
