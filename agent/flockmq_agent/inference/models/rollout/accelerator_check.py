"""Checks a version's file for the Edge TPU, once the accelerator has loaded it.

An Edge TPU rounds differently from the CPU, and a deep network amplifies that beyond the sample's tolerance. A fixed
wider tolerance would let the file of another version pass. So the check measures how much this model amplifies
rounding: it runs the sample again with inputs that are off by one quantisation step. The file is right if its distance
from the expected output is of the same order as that noise.
"""

from __future__ import annotations

import asyncio
import math
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq_agent.inference.models.rollout.trial import failed_case, run_sample, sample_features

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import FloatArray, TensorInfo
    from flockmq_agent.inference.engine.inference_client import InferenceClient
    from flockmq_agent.inference.engine.results import ModelInfo
    from flockmq_agent.inference.models.manifest import Draft, Sample

NOISE_RUNS: Final = 4
"""Number of inferences that measure the noise; the largest result counts."""
NOISE_FACTOR: Final = 3.0
"""How far an Edge TPU's output may be from the expected one, as a multiple of the model's rounding noise.

Measured with ten image models on five samples each: two CPU runtimes differ by up to 1.5 times the noise, and files
with other weights by at least 5 times.
"""
INPUT_STEPS: Final = 255
"""Steps in the range of an 8-bit input."""


async def check_accelerator(manifest: Draft, client: InferenceClient, info: ModelInfo) -> str:
    """Describe why the file that an accelerator has loaded is not the manifest's model; empty if it is.

    Raises:
        InferenceError: An inference failed.
    """
    wrong = await _sample_mismatch(client, manifest.sample, info)
    return wrong or await failed_case(client, info, manifest.cases)


async def _sample_mismatch(client: InferenceClient, sample: Sample, info: ModelInfo) -> str:
    checked = sample.checked_positions()

    async def run(features: FloatArray) -> FloatArray:
        return (await run_sample(client, features, info))[:: sample.stride]

    features = await asyncio.to_thread(sample_features, sample, info.input.shape)
    output = await run(features)
    if sample.agrees(output.tolist()):
        return ""
    output = output[checked]
    if not np.array_equal(
        (await run(features))[checked], output
    ):  # such errors would count as noise
        return "the sample gives a different output each time, which does not match the output in the manifest"
    noise = 0.0
    for seed in range(NOISE_RUNS):
        nudged = await asyncio.to_thread(_nudged, features, sample, info, seed)
        noise = max(noise, _distance((await run(nudged))[checked], output))
    expected = np.array(sample.expected, np.float32)[checked]
    if _distance(output, expected) <= NOISE_FACTOR * noise:
        return ""
    off = float(np.abs(output - expected).max())
    return (
        f"the sample's output is off by {off:.3g}, which is more than rounding explains; compile this version's own "
        f"TFLite file or, if you already did, pack with --tolerance {1.2 * off:.2g}"
    )


def _nudged(features: FloatArray, sample: Sample, info: ModelInfo, seed: int) -> FloatArray:
    """Return the flattened inputs with each value changed at random by up to one quantisation step."""
    steps = np.concatenate(
        [
            np.full(math.prod(tensor.shape), _step(tensor, sample), np.float32)
            for tensor in info.inputs
        ]
    )
    steps *= np.random.default_rng(seed).integers(-1, 2, steps.size, np.int8)
    nudged: FloatArray = features + steps.reshape(features.shape)
    return np.clip(nudged, sample.low, sample.high, out=nudged)


def _step(tensor: TensorInfo, sample: Sample) -> float:
    """Return the smallest change of an input that reaches the quantised model."""
    if not tensor.is_float:
        return 1.0
    return tensor.scale or (sample.high - sample.low) / INPUT_STEPS


def _distance(one: FloatArray, other: FloatArray) -> float:
    """Return the root mean square of the differences."""
    return math.sqrt(np.mean(np.square(one - other, dtype=np.float64)))
