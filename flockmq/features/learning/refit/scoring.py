"""Measures how well a model's probabilities match the wanted ones. Both have a row for each example."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import Array

STEP: Final = 1 / 256
"""Added to each probability, since an 8-bit output rounds smaller ones to 0."""
SMOOTHINGS: Final = np.linspace(0, 1, 11)
"""The fractions of the uniform distribution that calibration tries to mix in."""
TAIL: Final = 0.025
"""The probability on each side of a confidence interval."""
FRACTIONS: Final = (np.arange(10_000) + 0.5) / 10_000
"""The fractions over which a distribution is summed."""


def right_answers(predictions: Array, targets: Array) -> int:
    """Return the number of examples for which the model names the best class."""
    return int(
        np.count_nonzero(
            (predictions.argmax(axis=1) == targets.argmax(axis=1)) & predictions.any(axis=1)
        )
    )


def cross_entropy(predictions: Array, targets: Array) -> float:
    """Return the mean cross-entropy."""
    logarithms = np.log((predictions.clip(0, 1) + STEP) / (1 + STEP))
    return abs(float(np.mean(np.sum(targets * logarithms, axis=1))))


def calibrated_error(predictions: Array, targets: Array) -> float:
    """Return the lowest cross-entropy that the model could reach by being less sure of the same answers.

    A new version must beat this. Fitting on random labels also lowers the plain cross-entropy, by making the model
    unsure of everything: that passed five times in six, and cost 24 points of accuracy (measured).
    """
    uniform = 1 / predictions.shape[1]
    return min(
        cross_entropy((1 - fraction) * predictions + fraction * uniform, targets)
        for fraction in SMOOTHINGS
    )


def likely_range(fraction: float, trials: float) -> tuple[float, float]:
    """Return the 95 % confidence interval of a fraction that was seen in independent trials.

    It is that of Clopper and Pearson (1934). Narrower ones miss too often if there are only a few trials.
    """
    right, wrong = fraction * trials, (1 - fraction) * trials
    low = _beta_quantile(right, wrong + 1, TAIL) if right else 0.0
    high = _beta_quantile(right + 1, wrong, 1 - TAIL) if wrong else 1.0
    return min(low, fraction), max(high, fraction)


def _beta_quantile(alpha: float, beta: float, probability: float) -> float:
    logarithms = (alpha - 1) * np.log(FRACTIONS) + (beta - 1) * np.log1p(-FRACTIONS)
    sums = np.cumsum(np.exp(logarithms - logarithms.max()))
    return float(FRACTIONS[np.searchsorted(sums, probability * sums[-1])])
