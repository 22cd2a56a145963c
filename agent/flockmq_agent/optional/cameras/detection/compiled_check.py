"""Tries a camera's `edge_tpu_model` against its `model`, once the accelerator has loaded it.

The rule is that for a package (`inference/models/rollout/accelerator_check.py`): the two files may differ as much as
rounding explains. A camera has no manifest with a sample, so both files run on the same drawn pictures.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq_agent.inference.engine.tensors.detection_outputs import BOX, COLUMNS, KIND, SCORE
from flockmq_agent.inference.engine.tensors.image_input import picture_layout
from flockmq_agent.inference.models.rollout.accelerator_check import NOISE_FACTOR
from flockmq_agent.optional.cameras.detection.formats import Format
from flockmq_agent.optional.cameras.detection.letterbox import resized

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import Array, TensorInfo
    from flockmq_agent.inference.engine.inference_client import InferenceClient
    from flockmq_agent.inference.engine.results import ModelInfo

GRIDS: Final = (2, 4, 8, 16)
"""Each picture has so many rows and columns of coloured blocks. A detector finds more in those than in noise."""
GRAIN: Final = 16
"""Pixels vary by up to this much within a block. Equal pixels would all be rounded the same way."""
ROUNDING_FRACTION: Final = 0.1
"""The outputs may also differ by this fraction of what distinguishes the pictures, since a model that is sure of its
results may show no noise at all. An estimate."""
QUANTISING_FRACTION: Final = 1.0
"""Replaces `ROUNDING_FRACTION` if `model` is not quantised, since compiling has then rounded its weights too. Beyond
the noise, a quantised YOLOX-Nano differed from its source by a fraction of 0.1, and the file of another training by 2.3
(measured on a CPU)."""
ROW_COLUMNS: Final = {Format.SSD: (KIND, SCORE), Format.YOLO_END2END: (5, 4)}
"""The columns of class and score, for the formats whose output is a list of the best detections."""
CELLS: Final = 3
"""Rows and columns of the cells by which listed detections are compared."""
CLASSES_MAX: Final = 2_048
"""Higher class numbers are compared as one. LVIS has 1,203."""


async def check_compiled(
    cpu: InferenceClient, format_: Format, compiled: InferenceClient, info: ModelInfo
) -> str:
    """Describe why the file that an accelerator has loaded is not the CPU's model; empty if it is.

    Raises:
        InferenceError: An inference failed.
    """

    async def run(client: InferenceClient, pictures: Sequence[Array]) -> Array:
        return np.array(
            [_comparable((await client.infer(picture)).output, format_) for picture in pictures]
        )

    if picture_layout(info.input) is None or cpu.model is None:
        return ""  # the camera refuses this model, or has stopped
    is_quantised, random = bool(cpu.model.input.scale), np.random.default_rng(1)
    pictures = [_picture(info.input, grid, random) for grid in GRIDS]
    expected, actual = await run(cpu, pictures), await run(compiled, pictures)
    nudged = await run(compiled, [_with_grain(picture, 1, random) for picture in pictures])
    fraction = ROUNDING_FRACTION if is_quantised else QUANTISING_FRACTION
    allowed = NOISE_FACTOR * _size(nudged - actual) + fraction * _size(
        expected - expected.mean(axis=0)
    )
    if _size(actual - expected) <= allowed:
        return ""
    return (
        "edge_tpu_model gives other results than model, by more than rounding explains; compile the file that model "
        "names"
    )


def _picture(tensor: TensorInfo, grid: int, random: np.random.Generator) -> Array:
    """Return pixels in the shape of an input."""
    layout = picture_layout(tensor)
    assert layout is not None
    blocks = random.integers(0, 256, (grid, grid, layout.channels), np.uint8)
    picture = _with_grain(resized(blocks, (layout.height, layout.width)), GRAIN, random)
    return (picture.transpose(2, 0, 1) if layout.channels_first else picture).reshape(tensor.shape)


def _with_grain(picture: Array, levels: int, random: np.random.Generator) -> Array:
    grain = random.integers(-levels, levels + 1, picture.shape, np.int16)
    grainy: Array = np.clip(picture + grain, 0, 255).astype(np.uint8)
    return grainy


def _comparable(output: Array, format_: Format) -> Array:
    """Return an output as numbers that rounding moves only a little.

    In a list of detections, rounding changes the order, and which of the weakest are listed. So a list becomes its
    lowest score, and by how much the best score of each class in each cell of the picture exceeds that.
    """
    if format_ not in ROW_COLUMNS or output.shape[-1] != COLUMNS:
        return output.astype(np.float64).ravel()
    kinds, scores = (output[..., column].ravel() for column in ROW_COLUMNS[format_])
    boxes = output[..., BOX].reshape(-1, 2, 2)
    cells = (CELLS * boxes.mean(axis=1)).clip(0, CELLS - 1).astype(int)
    best = np.zeros((CLASSES_MAX, CELLS, CELLS))
    np.maximum.at(
        best, (kinds.clip(0, CLASSES_MAX - 1).astype(int), *cells.T), scores - scores.min()
    )
    return np.append(best, scores.min())


def _size(differences: Array) -> float:
    """Return the root mean square."""
    return math.sqrt(np.mean(np.square(differences)))
