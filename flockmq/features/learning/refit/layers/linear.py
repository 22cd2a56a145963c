"""A classifier's last linear layer, as arrays that are views of the file's bytes.

The layer is rewritten in place. The file keeps its size, and the classes that do not change keep their bytes, so the
delta between two versions is small.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import numpy as np

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import Array


class NoLinearLayerError(ValueError):
    """A file has no last layer that can be refitted. The text is a clause that begins with "it" or "its"."""


class StoredTensor(NamedTuple):
    """Weights or biases, with a row for each class. The real numbers are `(values - zero_points) * scales`."""

    values: Array
    """A writable view of the file."""
    scales: Array | None = None
    """A column with one scale, or one for each class; None if the values are floats."""
    zero_points: Array | int = 0

    def read(self) -> Array:
        """Return the real numbers."""
        values = self.values.astype(np.float64)
        return values if self.scales is None else (values - self.zero_points) * self.scales

    def write(self, real: Array, rows: Array) -> None:
        """Store some rows of the real numbers. Those beyond the range of the integers saturate."""
        if self.scales is not None:
            real = (np.rint(real / self.scales) + self.zero_points).clip(*self._bounds())
        self.values[rows] = real[rows]

    def growth_for(self, real: Array) -> Array:
        """Return the factor, at least 1, by which each row's scale must grow so that nothing saturates."""
        assert self.scales is not None, "floats do not saturate"
        low, high = self._bounds()
        steps = real / self.scales
        above = steps / np.maximum(high - self.zero_points, 1)
        below = steps / np.minimum(low - self.zero_points, -1)
        growth: Array = np.maximum(above, below).max(axis=1, keepdims=True, initial=1.0)
        return growth

    def _bounds(self) -> tuple[float, float]:
        bounds = np.iinfo(self.values.dtype)
        # TFLite's kernels assume that signed weights are symmetric, from -127 to 127.
        return float(bounds.min + 1 if bounds.min else 0), float(bounds.max)


class LinearLayer(NamedTuple):
    """The layer that computes the logits: `features @ weights.T + bias`."""

    data: bytearray
    """The whole file."""
    weights: StoredTensor
    bias: StoredTensor | None
    is_bias_scaled_like_weights: bool
    """Whether the bias's scale must remain the product of the scales of features and weights."""
    gives_probabilities: bool
    """Whether the file applies a softmax to the logits."""
    logit_max: float
    """The largest logit that a quantised file can give; infinity if the file has no such ceiling, or it is unknown."""
    features_model: bytes
    """A model file whose output number `features_output` is the layer's input."""
    features_output: int

    @property
    def classes(self) -> int:
        """The number of classes."""
        return len(self.weights.values)

    @property
    def features(self) -> int:
        """The number of the layer's inputs."""
        return int(self.weights.values.shape[1])

    def matrix(self) -> Array:
        """Return the real weights with a row for each class, and the bias as the last column."""
        bias = np.zeros((self.classes, 1)) if self.bias is None else self.bias.read()
        return np.hstack([self.weights.read(), bias])

    def add(self, classes: Array, change: Array) -> None:
        """Add a change to the rows of some classes in `data`. Its columns are those of `matrix`."""
        matrix = self.matrix()
        matrix[classes] += change
        self._widen(matrix[:, :-1], classes)
        self.weights.write(matrix[:, :-1], classes)
        if self.bias is not None:
            self.bias.write(matrix[:, -1:], classes)

    def _widen(self, weights: Array, classes: Array) -> None:
        """Make room for larger weights in each scale that only changed classes use."""
        scales = self.weights.scales
        bias_scales = self.bias.scales if self.bias and self.is_bias_scaled_like_weights else None
        if scales is None:
            return
        growth = np.ones((self.classes, 1))
        growth[classes] = self.weights.growth_for(weights)[classes]
        if len(scales) == 1:
            if len(classes) < self.classes:
                return
            growth = growth.max(keepdims=True)
        scales *= growth
        if bias_scales is not None:
            bias_scales *= growth
