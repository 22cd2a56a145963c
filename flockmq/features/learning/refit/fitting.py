"""The mathematics of a refit: a device's update of the last layer, and the combination of updates. It does no I/O.

A device minimises the cross-entropy of its examples plus a proximal term, as in FedProx (Li et al. 2020): a quadratic
*pull* towards the weights with which the round began. Updates are aggregated by the coordinate-wise trimmed mean (Yin
et al. 2018).

A quantised file cuts its logits off at a ceiling, and classes that reach it tie. So the fit cuts them off, too. An
example can lower a logit that is above the ceiling, but does not push it higher.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.features.learning.refit.limits import ROUNDS

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import Array

STIFFNESS: Final = 0.2
"""The pull over all rounds and devices, as a multiple of the mean squared length of the features, so that their scale
does not matter. Half or twice as much changed the accuracy by about a point at most (measured with three models)."""
BIAS_FRACTION: Final = 0.25
"""The bias counts as a constant feature, whose length is this fraction of that of the others."""
STEPS: Final = 60
"""Steps of accelerated descent in each round."""
CURVATURE_MAX: Final = 0.5
"""Bounds the Hessian of the cross-entropy (Boehning 1992), so that each step descends without a learning rate."""


class TrainingSet:
    """The examples on which a device fits.

    Args:
        features: The layer's input, with a row for each example.
        targets: The probability of each class, with a row for each example.
        weights: The published weights, with a row for each class and the bias as the last column.
        logit_max: The ceiling of the file's logits.
        has_bias: Whether the bias may change.
    """

    def __init__(
        self, features: Array, targets: Array, weights: Array, logit_max: float, *, has_bias: bool
    ) -> None:
        self._rows = np.c_[features, np.ones(len(features))]
        self._logits, self._logit_max = self._rows @ weights.T, logit_max
        self._all_targets = targets
        self._mean_square = float(np.mean(np.sum(np.square(self._rows[:, :-1]), axis=1))) or 1.0
        scales = np.ones(self._rows.shape[1])
        scales[-1] = BIAS_FRACTION * self._mean_square**0.5 if has_bias else 0.0
        # In the basis of the singular vectors, the bound is diagonal, and has at most one entry for each example.
        left, self._singular, right = np.linalg.svd(self._rows * scales, full_matrices=False)
        self._coordinates, self._basis = left * self._singular, right * scales

    def update(self, classes: Array, change: Array, devices: int) -> Array:
        """Return what this device would add to a change of the weights.

        Args:
            classes: The classes that may change.
            change: The change so far, with a row for each of those.
            devices: The number of devices whose updates are averaged. Together they have the pull of one.
        """
        logits = self._logits[:, classes] + self._rows @ change.T
        # All other classes form one last column.
        unchanged = np.delete(self._logits, classes, axis=1).clip(max=self._logit_max)
        others, targets = np.logaddexp.reduce(unchanged, axis=1), self._all_targets[:, classes]
        pull = STIFFNESS * self._mean_square * ROUNDS / devices
        step_sizes = 1 / (CURVATURE_MAX * self._singular[:, None] ** 2 + pull)
        solution = ahead = np.zeros((len(self._singular), len(classes) + 1))
        for step in range(STEPS):
            changed = logits + self._coordinates @ _relative_to_last(ahead)
            scores = softmax(np.c_[changed.clip(max=self._logit_max), others])
            errors = targets - scores[:, :-1]
            errors[(changed > self._logit_max) & (errors > 0)] = 0
            gradient = self._coordinates.T @ np.c_[errors, -errors.sum(axis=1)] - pull * ahead
            solution, before = ahead + step_sizes * gradient, solution
            ahead = solution + step / (step + 3) * (solution - before)
        update: Array = _relative_to_last(solution).T @ self._basis
        return update


def _relative_to_last(columns: Array) -> Array:
    """Subtract the last column from the rest. A softmax ignores that, so the other classes can keep their weights."""
    relative: Array = columns[:, :-1] - columns[:, -1:]
    return relative


def softmax(logits: Array) -> Array:
    """Return the probabilities for each row of logits."""
    powers = np.exp(logits - logits.max(axis=-1, keepdims=True))
    probabilities: Array = powers / powers.sum(axis=-1, keepdims=True)
    return probabilities


def trimmed_mean(updates: Sequence[Array]) -> Array:
    """Return the mean of each value without its extremes. Less than a third of the updates cannot push it outside."""
    trimmed = (len(updates) - 1) // 3
    mean: Array = np.sort(updates, axis=0)[trimmed : len(updates) - trimmed].mean(axis=0)
    return mean
