"""Checks a version's file for the Edge TPU against its file for the CPU, once the accelerator has loaded it.

Both files run on this device. The output in the manifest is not used, because it has the rounding of the processor that
packed the version. The files are compared on drawn pictures if the model takes one (`picture_check.py`), and on the
sample's input. Then the Edge TPU must pass the version's cases.

A detector is compared on pictures alone, and without the sample's tolerance: it finds next to nothing in the sample's
noise, and no single tolerance suits its boxes, classes and scores.
"""

from __future__ import annotations

import asyncio
import math
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq_agent.core.interfaces.backend import with_categories
from flockmq_agent.engine.edge_tpu.picture_check import (
    NOISE_FACTOR,
    agree_on_pictures,
    distance,
)
from flockmq_agent.engine.tensors.image_input import Pixels, picture_layout
from flockmq_agent.models.rollout.trial import failed_case, sample_features

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import FloatArray, TensorInfo
    from flockmq_agent.engine.inference_client import InferenceClient
    from flockmq_agent.engine.results import ModelInfo
    from flockmq_agent.models.manifest import Draft, Sample

NOISE_RUNS: Final = 4
"""Number of inferences that measure the noise for the sample; the largest result counts."""
INPUT_STEPS: Final = 255
"""Steps in the range of an 8-bit input."""
SIDE_MIN: Final = 16
"""An input with a shorter side is no picture, but a table such as a keyword spotter's spectrogram."""
DETECTIONS_RANK: Final = 3
"""The rank of a detector's output: batch, boxes, and the values of a box."""
REMEDY: Final = "compile this version's own TFLite file"


async def check_accelerator(
    manifest: Draft, cpu: InferenceClient, compiled: InferenceClient, info: ModelInfo
) -> str:
    """Describe why the file that an accelerator has loaded is refused; empty if it is the model that the CPU runs.

    Raises:
        InferenceError: An inference failed.
    """
    wrong = await _output_mismatch(cpu, compiled, manifest.sample, info)
    wrong = wrong or await failed_case(compiled, info, manifest.cases)
    return wrong and f"its file for the Edge TPU is refused: {wrong}"


async def _output_mismatch(
    cpu: InferenceClient, compiled: InferenceClient, sample: Sample, info: ModelInfo
) -> str:
    layout = picture_layout(info.input)
    if layout is None or min(layout.height, layout.width) < SIDE_MIN or sample.random_spans:
        return await _sample_mismatch(cpu, compiled, sample, info)
    is_detector = any(len(output.shape) == DETECTIONS_RANK for output in info.outputs)
    if not is_detector and (wrong := await _sample_mismatch(cpu, compiled, sample, info)):
        return wrong
    tolerance = 0.0 if is_detector else sample.tolerance
    if await agree_on_pictures(cpu, compiled, info, _pixels(info.input, sample), tolerance):
        return ""
    return (
        f"on test images, it differs from the CPU's file by more than rounding explains; {REMEDY}"
    )


async def _sample_mismatch(
    cpu: InferenceClient, compiled: InferenceClient, sample: Sample, info: ModelInfo
) -> str:
    checked = sample.checked_positions()

    async def run(client: InferenceClient, features: FloatArray) -> FloatArray:
        # From the initial state, since the CPU's worker serves readings in between.
        result = await client.infer(with_categories(features, info.inputs))
        return result.output.ravel()[:: sample.stride][checked]

    features = await asyncio.to_thread(sample_features, sample, info.input.shape)
    output, expected = await run(compiled, features), await run(cpu, features)
    off = float(np.abs(output - expected).max(initial=0.0))
    if off <= sample.tolerance:
        return ""
    # Such errors would count as noise.
    if not np.array_equal(await run(compiled, features), output):
        return "the sample gives a different output each time"
    noise = 0.0
    for seed in range(NOISE_RUNS):
        nudged = await asyncio.to_thread(_nudged, features, sample, info, seed)
        noise = max(noise, distance(await run(compiled, nudged), output))
    if distance(output, expected) <= NOISE_FACTOR * noise:
        return ""
    return (
        f"the sample's output is {off:.3g} off the CPU's, more than rounding explains; {REMEDY}, or else pack with "
        f"--tolerance {1.2 * off:.2g}"
    )


def _pixels(tensor: TensorInfo, sample: Sample) -> Pixels:
    """Return the package's normalisation of pixels, or one that spans the input's integers or the sample's range."""
    if tensor.pixels:
        return Pixels(*tensor.pixels)
    if tensor.scale and not tensor.is_wide_quantised:
        return Pixels(tensor.zero_point - int(np.iinfo(tensor.dtype).min), 1 / tensor.scale)
    deviation = INPUT_STEPS / (sample.high - sample.low or 1.0)
    return Pixels(-sample.low * deviation, deviation)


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
