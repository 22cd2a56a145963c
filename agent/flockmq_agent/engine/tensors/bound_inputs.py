"""Fills a model's *bound* inputs: those that its package sets to a constant, or feeds with the last run's output.

Callers see neither these inputs nor the outputs that are fed back. Fed-back state begins as zeros.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import numpy as np

from flockmq_agent.core.interfaces.backend import Backend, InvokeFailed, ModelRejected, StateKind
from flockmq_agent.engine.tensors.ranges import ClippingBackend
from flockmq_agent.engine.tensors.softmax import SoftmaxBackend

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from flockmq_agent.core.interfaces.backend import Array, Bounds, TensorInfo


class FeedbackMismatchError(InvokeFailed):
    """An output does not have the shape or type of the input into which it is fed back."""


def bind(
    backend: Backend,
    feedback: Mapping[str, str],
    constants: Mapping[str, float],
    shapes: Mapping[str, Sequence[int]],
    softmax: tuple[int, str] | None = None,
    integers: Sequence[str] = (),
    ranges: Sequence[tuple[int, str, Bounds]] = (),
) -> Backend:
    """Wrap a backend to apply a package's settings: fed-back and constant inputs, softmax, integers and ranges.

    Args:
        backend: The model as its file declares it.
        feedback: By input: the output that is fed back into it.
        constants: By input: the value of all its elements.
        shapes: By input: a fixed shape in place of an open one.
        softmax: The output that needs one; see `SoftmaxBackend`.
        integers: The tensors that the package declares as integers. If one of them has a scale, the package is of a
            release up to 0.8.0, which applied only the scales of 8-bit tensors. Its users rely on that.
        ranges: The outputs that are clipped, after any softmax; see `ClippingBackend`.

    Raises:
        ModelRejected: The model has no tensor of one of these names, or no other one.
    """
    tensors = *backend.inputs, *backend.outputs
    if any(tensor.is_wide_quantised and tensor.name in integers for tensor in tensors):
        backend.ignore_wide_scales()
    if feedback or constants or shapes:
        backend = _BoundBackend(backend, feedback, constants, shapes)
    if softmax is not None:
        backend = SoftmaxBackend(backend, *softmax)
    return ClippingBackend(backend, ranges) if ranges else backend


class _BoundBackend(Backend):
    def __init__(
        self,
        backend: Backend,
        feedback: Mapping[str, str],
        constants: Mapping[str, float],
        shapes: Mapping[str, Sequence[int]],
    ) -> None:
        inputs = [
            tensor._replace(shape=tuple(shapes[tensor.name]), open=())
            if tensor.name in shapes
            else tensor
            for tensor in backend.inputs
        ]
        self._backend = backend
        self._feedback = feedback
        self.inputs = _without("input", inputs, [*feedback, *constants])
        self.outputs = _without("output", backend.outputs, feedback.values())
        self.plain = False
        self.state = StateKind.KEPT if feedback else backend.state
        self.feeds_back = bool(feedback)
        self._initial = {
            tensor.name: _filled(tensor, constants.get(tensor.name, 0))
            for tensor in inputs
            if tensor not in self.inputs
        }
        self._bound = dict(self._initial)

    def tensor_names(self) -> list[tuple[str, str]]:
        return [(self.inputs[0].name, self.outputs[0].name)]

    def run(self, arrays: Sequence[Array]) -> list[Array]:
        self._bound = dict(self._initial)
        results = self._backend.run(self._all_inputs(arrays))
        self.outputs = _without("output", self._backend.outputs, self._feedback.values())
        return self._feed_back(results)

    def step(self, arrays: Sequence[Array]) -> list[Array]:
        return self._feed_back(self._backend.step(self._all_inputs(arrays)))

    def peek(self, arrays: Sequence[Array]) -> list[Array]:
        before = dict(self._bound)
        results = self.step(arrays)
        self._bound = before
        return results

    def _all_inputs(self, arrays: Sequence[Array]) -> list[Array]:
        unbound, bound = iter(arrays), self._bound
        return [
            bound[tensor.name] if tensor.name in bound else next(unbound)
            for tensor in self._backend.inputs
        ]

    def _feed_back(self, results: Sequence[Array]) -> list[Array]:
        """Keep the state for the next step, and return the other outputs. Raises FeedbackMismatchError."""
        named = {
            tensor.name: array for tensor, array in zip(self._backend.outputs, results, strict=True)
        }
        for name, output in self._feedback.items():
            before, after = self._bound[name], named[output]
            if (after.shape, after.dtype) != (before.shape, before.dtype):
                raise FeedbackMismatchError(
                    f"the output {output} is {after.shape} {after.dtype}, so it cannot be fed back into the input "
                    f"{name}, which is {before.shape} {before.dtype}"
                )
            self._bound[name] = after
        return [named[tensor.name] for tensor in self.outputs]


def _without(
    kind: str, tensors: Sequence[TensorInfo], names: Iterable[str]
) -> tuple[TensorInfo, ...]:
    """Return the tensors that have none of these names. Raises ModelRejected."""
    bound, numeric_names = set(names), [tensor.name for tensor in tensors if not tensor.is_text]
    if unknown := bound.difference(numeric_names):
        raise ModelRejected(
            f"has no numeric {kind} named {min(unknown)}, only {', '.join(numeric_names)}"
        )
    if len(bound) == len(tensors):
        raise ModelRejected(f"would have no {kind} left")
    return tuple(tensor for tensor in tensors if tensor.name not in bound)


def _filled(tensor: TensorInfo, value: float) -> Array:
    """Return an input whose elements all have one value. Raises ModelRejected."""
    with np.errstate(invalid="ignore", over="ignore"):
        array = np.full(tensor.shape, value).astype(np.float32 if tensor.is_float else tensor.dtype)
    if array.dtype.kind != "f" and array.flat[0] != value:
        raise ModelRejected(
            f"has the input {tensor.name} of type {tensor.dtype}, which cannot hold {value:g}"
        )
    return array
