"""Finds the tensors at which a model's graph can be cut in two, whatever its file format.

A cut is possible where a single tensor connects all earlier operators to all later ones. Operators that do not depend
on the input, such as those that unpack weights, are ignored: each stage gets a copy of those that it needs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

TensorKey: TypeAlias = int | str
"""Identifies a tensor: its index in a TFLite file, its name in an ONNX file."""


class Operator(NamedTuple):
    """An operator of a model."""

    inputs: tuple[TensorKey, ...]
    """The tensors that the operator reads, weights included."""
    outputs: tuple[TensorKey, ...]
    work: float = 0.0
    """Approximate number of multiplications."""


class Graph:
    """The operators of a model, in topological order.

    Args:
        operators: All operators.
        source: The model's input.
        results: The model's outputs.
    """

    def __init__(
        self, operators: Sequence[Operator], source: TensorKey, results: Sequence[TensorKey]
    ) -> None:
        self._operators = operators
        self._source = source
        self._results = results
        self._path = self._find_path()
        """Indices of the operators on a path from the input to an output."""
        self._crossing = self._find_crossing()

    @property
    def cuts(self) -> list[TensorKey]:
        """The tensors at which the model can be cut, in the order in which they are computed."""
        return [key for key, crossing in self._crossing.items() if crossing == {key}]

    def crossing(self, key: TensorKey) -> set[TensorKey] | None:
        """Return the tensors that would cross a cut at `key`; None if `key` does not depend on the input."""
        return self._crossing.get(key)

    def between(self, taken: TensorKey, ends: Sequence[TensorKey]) -> list[int]:
        """Return the indices of the operators that compute the tensors `ends` from the tensor `taken`."""
        needed_tensors, indices = set(ends), []
        for number in range(len(self._operators) - 1, -1, -1):
            operator = self._operators[number]
            if needed_tensors.intersection(operator.outputs):
                indices.append(number)
                needed_tensors.update(operator.inputs)
                needed_tensors.discard(taken)
        return indices[::-1]

    def reads(self, taken: TensorKey, ends: Sequence[TensorKey]) -> set[TensorKey]:
        """Return all tensors that the operators between `taken` and `ends` read."""
        return {key for at in self.between(taken, ends) for key in self._operators[at].inputs}

    def work(self, numbers: Iterable[int]) -> float:
        """Return the total work of the operators with these indices."""
        return sum(self._operators[number].work for number in numbers)

    def _find_path(self) -> list[int]:
        dependent = {self._source}
        for operator in self._operators:
            if dependent.intersection(operator.inputs):
                dependent.update(operator.outputs)
        return [
            number
            for number in self.between(self._source, self._results)
            if dependent.intersection(self._operators[number].inputs)
        ]

    def _find_crossing(self) -> dict[TensorKey, set[TensorKey]]:
        """Liveness analysis: return, for each tensor on the path, the tensors that are live once it is computed."""
        last_use: dict[TensorKey, int] = {}
        for position, number in enumerate(self._path):
            last_use.update(dict.fromkeys(self._operators[number].inputs, position))
        last_use.update(dict.fromkeys(self._results, len(self._path)))
        live, crossing = {self._source}, {}
        for position, number in enumerate(self._path[:-1]):
            outputs = self._operators[number].outputs
            live = {key for key in live.union(outputs) if last_use.get(key, -1) > position}
            crossing.update(dict.fromkeys(outputs, live))
        return crossing
