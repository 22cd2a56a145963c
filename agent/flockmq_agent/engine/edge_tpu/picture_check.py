"""Compares a model's file for the Edge TPU with its file for the CPU, on one device and the same drawn pictures.

An Edge TPU rounds differently from the CPU, and a deep network amplifies that. So the check measures how much: it runs
the pictures again with pixels that are off by one. The two files may differ by a multiple of that noise. Published
versions and a camera's `edge_tpu_model` both pass this check.
"""

from __future__ import annotations

import asyncio
import math
from functools import partial
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq_agent.engine.detection_outputs import BOX, COLUMNS, KIND, SCORE
from flockmq_agent.engine.tensors.image_input import picture_layout

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import Array, TensorInfo
    from flockmq_agent.engine.inference_client import InferenceClient
    from flockmq_agent.engine.results import ModelInfo
    from flockmq_agent.engine.tensors.image_input import Pixels

NOISE_FACTOR: Final = 3.0
"""How far an Edge TPU's output may be from the CPU's, as a multiple of the model's rounding noise.

Measured with ten image models on five samples each: two CPU runtimes differ by up to 1.5 times the noise, and files
with other weights by at least 5 times.
"""
GRIDS: Final = (2, 4, 8, 16)
"""Each picture has so many rows and columns of coloured blocks. A detector finds more in those than in noise."""
GRAIN: Final = 16
"""Pixels vary by up to this much within a block. Equal pixels would all be rounded the same way."""
ROUNDING_FRACTION: Final = 0.1
"""The outputs may also differ by this fraction of what distinguishes the pictures, since a model that is sure of its
results may show no noise at all. An estimate."""
QUANTISING_FRACTION: Final = 1.0
"""Replaces `ROUNDING_FRACTION` if the CPU's file is not quantised, since compiling has then rounded its weights too.
Beyond the noise, a quantised YOLOX-Nano differed from its source by a fraction of 0.1, and the file of another training
by 2.3 (measured on a CPU)."""
CELLS: Final = 3
"""Rows and columns of the cells by which listed detections are compared."""
CLASSES_MAX: Final = 2_048
"""Higher class numbers are compared as one. LVIS has 1,203."""


async def agree_on_pictures(
    cpu: InferenceClient,
    compiled: InferenceClient,
    info: ModelInfo,
    pixels: Pixels,
    tolerance: float = 0.0,
) -> bool:
    """Return whether two files of a model differ by no more than rounding explains; True if it takes no picture.

    Args:
        cpu: Runs the CPU's file.
        compiled: Runs the file for the Edge TPU.
        info: Describes the model.
        pixels: How the model's pixels are normalised.
        tolerance: Outputs that all differ by at most this much agree, too.

    Raises:
        InferenceError: An inference failed.
    """
    if picture_layout(info.input) is None:
        return True

    async def run(client: InferenceClient, pictures: Sequence[Array]) -> Array:
        outputs = []
        for picture in pictures:
            fill = partial(np.copyto, src=picture)
            _, result = await client.infer_filled(fill, pixels_for=lambda _: pixels)
            outputs.append(result.output)
        return np.array(outputs, np.float64)

    pictures, nudged_pictures = await asyncio.to_thread(_draw_pictures, info.input)
    actual, nudged = await run(compiled, pictures), await run(compiled, nudged_pictures)
    expected = await run(cpu, pictures)
    fraction = ROUNDING_FRACTION if info.input.scale else QUANTISING_FRACTION
    return await asyncio.to_thread(_agree, expected, actual, nudged, fraction, tolerance)


def _agree(
    expected: Array, actual: Array, nudged: Array, fraction: float, tolerance: float
) -> bool:
    if np.abs(actual - expected).max() <= tolerance:
        return True
    if columns := _listed_columns(expected):
        expected, actual, nudged = (
            np.array([_summary(rows, *columns) for rows in outputs])
            for outputs in (expected, actual, nudged)
        )
    noise, variety = distance(nudged, actual), distance(expected, expected.mean(axis=0))
    return distance(actual, expected) <= NOISE_FACTOR * noise + fraction * variety


def distance(one: Array, other: Array) -> float:
    """Return the root mean square of the differences."""
    return math.sqrt(np.mean(np.square(one - other, dtype=np.float64)))


def _draw_pictures(tensor: TensorInfo) -> tuple[list[Array], list[Array]]:
    """Return pictures in the shape of an input, and the same with pixels that are off by up to one."""
    layout, random = picture_layout(tensor), np.random.default_rng(1)
    assert layout is not None, "the caller has checked it"

    def with_grain(picture: Array, levels: int) -> Array:
        grain = random.integers(-levels, levels + 1, picture.shape, np.int16)
        grainy: Array = np.clip(picture + grain, 0, 255).astype(np.uint8)
        return grainy

    def draw(grid: int) -> Array:
        blocks = random.integers(0, 256, (grid, grid, layout.channels), np.uint8)
        rows, columns = (np.arange(side) * grid // side for side in (layout.height, layout.width))
        picture = with_grain(blocks[np.ix_(rows, columns)], GRAIN)
        return picture.transpose(2, 0, 1) if layout.channels_first else picture

    pictures = [draw(grid).reshape(tensor.shape) for grid in GRIDS]
    return pictures, [with_grain(picture, 1) for picture in pictures]


def _listed_columns(outputs: Array) -> tuple[int, int] | None:
    """Return the columns of class and score if the outputs are lists of the best detections; otherwise None.

    An SSD has the class before the score, and a YOLO after it. The scores are those that descend. If there is only one
    class, its number seems to do so too, but it varies less.
    """
    if outputs.ndim != 4 or outputs.shape[-1] != COLUMNS:
        return None
    orders = [
        (kind, score)
        for kind, score in ((KIND, SCORE), (SCORE, KIND))
        if outputs[..., score].max() <= 1 and np.all(np.diff(outputs[..., score]) <= 0)
    ]
    return max(orders, key=lambda order: len(np.unique(outputs[..., order[1]])), default=None)


def _summary(rows: Array, kind_column: int, score_column: int) -> Array:
    """Return a list of detections as numbers that rounding moves only a little.

    Rounding changes the order, and which of the weakest are listed. So a list becomes its lowest score, and by how much
    the best score of each class in each cell of the picture exceeds that.
    """
    kinds, scores = rows[..., kind_column].ravel(), rows[..., score_column].ravel()
    centres = rows[..., BOX].reshape(-1, 2, 2).mean(axis=1)
    cells = (CELLS * centres).clip(0, CELLS - 1).astype(int)
    best = np.zeros((CLASSES_MAX, CELLS, CELLS))
    np.maximum.at(
        best, (kinds.clip(0, CLASSES_MAX - 1).astype(int), *cells.T), scores - scores.min()
    )
    return np.append(best, scores.min())
