"""Finds out whether a classifier's scores are probabilities, by running it on random inputs.

One input may give logits that happen to lie between 0 and 1, so the inputs have several sizes and both signs.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq_agent.core.interfaces.backend import InferenceError, split_flattened, with_categories
from flockmq_agent.engine.tensors.softmax import row_length

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import Backend

INPUT_RANGES: Final = ((0, 1), (-1, 0), (-3, 3), (0, 255), (-255, 0))
"""The ranges of the random test inputs: typical normalised and raw values, with both signs."""
ROUNDING: Final = 0.01
"""By how much a quantised probability may lie outside 0 to 1: two steps of 8 bits."""


class ScoreRange(NamedTuple):
    """The range of the scores that an output has produced on random inputs."""

    low: float
    high: float
    sums_to_one: bool
    """Whether every row of scores summed to 1, as after a softmax."""

    @property
    def are_probabilities(self) -> bool:
        """Whether all scores lay between 0 and 1."""
        return self.low >= -ROUNDING and self.high <= 1 + ROUNDING


def probe_scores(backend: Backend, position: int) -> ScoreRange | None:
    """Return the range of the output at a position; None if the model has run on none of the inputs."""
    random, length, batches = (
        np.random.default_rng(0),
        row_length(backend.outputs[position].shape),
        [],
    )
    for low, high in INPUT_RANGES:
        features = random.uniform(low, high, backend.input.shape).astype(np.float32)
        with suppress(InferenceError), np.errstate(all="ignore"):
            inputs = split_flattened(with_categories(features, backend.inputs), backend.inputs)
            scores = backend.run(inputs)[position].astype(np.float32)
            if scores.size and not scores.size % length and np.isfinite(scores).all():
                batches.append(scores.reshape(-1, length))
    if not batches:
        return None
    rows = np.concatenate(batches)
    sums_to_one = np.allclose(
        rows.sum(axis=1), 1, atol=ROUNDING + length * backend.outputs[position].scale / 2
    )
    return ScoreRange(float(rows.min()), float(rows.max()), bool(sums_to_one))
