"""Notices when a quantised model may be given integers in place of real numbers, or the reverse.

Unscaled bytes or raw samples nearly all exceed the quantised range, so that the model sees, for example, a white
picture. These inputs are not refused, since a real anomaly may also lie far outside the range.

The distances that flockmq itself supplies are left out. They are in metres, and the one for "nothing near" is meant to
saturate.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.engine.tensors.named_arrays import (
    describe_saturation,
    match_keras_name,
)

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from flockmq_agent.core.interfaces.backend import Array
    from flockmq_agent.engine.results import ModelInfo

LASTING_S: Final = 5.0
"""Time for which inputs must saturate before that is a problem. An estimate."""


def _without(array: Array, values: Sequence[float]) -> Array:
    """Return an array without one occurrence of each of some values."""
    for value, times in Counter(values).items():
        array = np.delete(array, np.flatnonzero(array == value)[:times])
    return array


class SaturationCheck:
    """Checks whether a model's inputs exceed their quantised range. It samples one inference per status report."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._finding = ""
        self.is_due = True

    def examine(
        self, model_input: Any, model: ModelInfo, own_distances: Mapping[str, Sequence[float]]
    ) -> None:
        """Check named inputs or a flat array for saturation. Raises ValueError or TypeError for non-numeric data."""
        self.is_due, self._finding = False, ""
        tensors = model.inputs if isinstance(model_input, dict) else (model.input,)
        named = (
            match_keras_name(model_input, tensors)
            if isinstance(model_input, dict)
            else {model.input.name: model_input}
        )
        for tensor in tensors:
            if tensor.scale and tensor.name in named:
                array = _without(np.asarray(named[tensor.name]), own_distances.get(tensor.name, ()))
                if (saturation := describe_saturation(array, tensor)) and not (array % 1).any():
                    self._finding = f"inputs.{tensor.name} {saturation}"

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield a problem if the last examined input has saturated, and have the next one examined."""
        self.is_due = True
        if self._finding:
            yield ProblemFinding(
                "model", f"the inputs of model {self._name} are far outside its range", self._finding,
                "scale them as in its training, or limit them to that range", about="range", after_s=LASTING_S,
            )  # fmt: skip
