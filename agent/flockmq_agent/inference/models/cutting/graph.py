"""Finds the tensors at which a model can be cut in two, whatever its file format.

A cut is possible where one tensor alone leads from the operators before it to those after it. Operators that do not
depend on the input, such as those that unpack weights, do not count: each stage gets those that it needs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

__all__ = ["Graph", "Key", "Operator"]

Key: TypeAlias = int | str
"""Identifies a tensor: its index in a TFLite file, its name in an ONNX file."""


class Operator(NamedTuple):
    """An operator of a model."""

    inputs: tuple[Key, ...]
    """The tensors that it reads, weights included."""
    outputs: tuple[Key, ...]
    work: float = 0.0
    """Multiplications, roughly."""


class Graph:
    """The operators of a model, in an order in which they can run.

    Args:
        operators: All operators.
        source: The model's input.
        results: The model's outputs.
    """

    def __init__(self, operators: Sequence[Operator], source: Key, results: Sequence[Key]) -> None:
        self._operators = operators
        self._source = source
        self._results = results
        self._row = self._find_row()
        """The operators that lead from the input to an output."""
        self._crossing = self._find_crossing()

    @property
    def cuts(self) -> list[Key]:
        """The tensors at which the model can be cut, in the order in which they are computed."""
        return [key for key, crossing in self._crossing.items() if crossing == {key}]

    def crossing(self, key: Key) -> set[Key] | None:
        """Return the tensors that a cut at this one would divide; None if it does not depend on the input."""
        return self._crossing.get(key)

    def between(self, taken: Key, given: Sequence[Key]) -> list[int]:
        """Return the numbers of the operators that compute some tensors from another one."""
        wanted, found = set(given), []
        for number in range(len(self._operators) - 1, -1, -1):
            operator = self._operators[number]
            if wanted.intersection(operator.outputs):
                found.append(number)
                wanted.update(operator.inputs)
                wanted.discard(taken)
        return found[::-1]

    def work(self, numbers: Iterable[int]) -> float:
        """Return the work of some operators."""
        return sum(self._operators[number].work for number in numbers)

    def _find_row(self) -> list[int]:
        moving = {self._source}
        for operator in self._operators:
            if moving.intersection(operator.inputs):
                moving.update(operator.outputs)
        return [
            number
            for number in self.between(self._source, self._results)
            if moving.intersection(self._operators[number].inputs)
        ]

    def _find_crossing(self) -> dict[Key, set[Key]]:
        """Return, for each tensor in the row, those that exist when it was computed and are needed later."""
        last_use: dict[Key, int] = {}
        for place, number in enumerate(self._row):
            last_use.update(dict.fromkeys(self._operators[number].inputs, place))
        last_use.update(dict.fromkeys(self._results, len(self._row)))
        live, crossing = {self._source}, {}
        for place, number in enumerate(self._row[:-1]):
            outputs = self._operators[number].outputs
            live = {key for key in live.union(outputs) if last_use.get(key, -1) > place}
            crossing.update(dict.fromkeys(outputs, live))
        return crossing
