"""The base of the backends that change some of a model's outputs, as its package asks.

This happens in the worker, so that results, test cases, helpers and programs all see the same numbers.
"""

from __future__ import annotations

from abc import abstractmethod
from typing import TYPE_CHECKING

from flockmq_agent.core.interfaces.backend import Backend

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from flockmq_agent.core.interfaces.backend import Array, FloatArray, InputArray, TensorInfo


def find_output(backend: Backend, position: int, graph_name: str) -> int:
    """Return the position of an output. Its name in the graph wins, since a compiler may reorder outputs."""
    names = [output.graph_name or output.name for output in backend.outputs]
    return names.index(graph_name) if graph_name in names else position


class ConvertingBackend(Backend):
    """Wraps a backend, and converts the outputs at some positions after each inference."""

    def __init__(self, backend: Backend, positions: Collection[int]) -> None:
        self._backend, self._positions = backend, positions
        self.inputs, self.plain, self.state = backend.inputs, backend.plain, backend.state
        self.outputs, self.feeds_back = self._describe_outputs(), backend.feeds_back

    def tensor_names(self) -> list[tuple[str, str]]:
        """Return the (input, output) name pairs of the wrapped model."""
        return self._backend.tensor_names()

    def invoke(self, features: InputArray) -> FloatArray:
        """Run one inference on the flattened input, and return the flattened output after its conversion."""
        if not self.plain:
            return super().invoke(features)
        return self._converted([self._backend.invoke(features)])[0]

    def run(self, arrays: Sequence[Array]) -> list[Array]:
        """Run one inference from the model's initial state, and convert the outputs."""
        return self._converted(self._backend.run(arrays))

    def step(self, arrays: Sequence[Array]) -> list[Array]:
        """Run one inference from the state that the previous one left, and convert the outputs."""
        return self._converted(self._backend.step(arrays))

    def peek(self, arrays: Sequence[Array]) -> list[Array]:
        """Run one inference that leaves the state as it is, and convert the outputs."""
        return self._converted(self._backend.peek(arrays))

    @abstractmethod
    def _convert(self, at: int, values: Array) -> Array:
        """Return the converted values of the output at a position. Raises InvokeFailed."""

    @abstractmethod
    def _describe(self, output: TensorInfo) -> TensorInfo:
        """Return an output as it is after its conversion."""

    def _converted(self, results: list[Array]) -> list[Array]:
        self.outputs = self._describe_outputs()  # the first inference reveals open shapes
        for at in self._positions:
            results[at] = self._convert(at, results[at])
        return results

    def _describe_outputs(self) -> tuple[TensorInfo, ...]:
        return tuple(
            self._describe(output) if at in self._positions else output
            for at, output in enumerate(self._backend.outputs)
        )
