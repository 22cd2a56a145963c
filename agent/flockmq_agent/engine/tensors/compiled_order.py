"""Matches the inputs and outputs of a file for the Edge TPU with those of the CPU's file of the same version.

Callers see only the names, order and shapes of the CPU's file, wherever the model runs. `edgetpu_compiler` drops the
signature that names the tensors of a Keras model, but it keeps their names in the graph. Tensors are therefore matched
by those names, or by position if the files name them differently.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flockmq_agent.core.interfaces.backend import ModelRejected
from flockmq_agent.engine.results import InputRefused

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import Array, TensorInfo
    from flockmq_agent.engine.results import ModelInfo


class InterfaceMismatchError(ModelRejected):
    """The two files of a version have different inputs or outputs."""


class ShapeNotCompiledError(InputRefused):
    """The input suits the CPU's file but not the compiled one, whose shapes are fixed. A batch is an example."""


class CompiledOrder(NamedTuple):
    """The positions that the tensors of the CPU's file have in the compiled file."""

    inputs: tuple[int, ...]
    outputs: tuple[int, ...]

    def arrange_inputs(self, arrays: Sequence[Array], model: ModelInfo) -> list[Array]:
        """Return the callers' inputs in the compiled file's order. Raises ShapeNotCompiledError."""
        for array, tensor in zip(arrays, model.inputs, strict=True):
            if array.shape != tensor.shape:
                raise ShapeNotCompiledError(
                    f"{tensor.name} was compiled for the shape {tensor.shape}, not {array.shape}"
                )
        return [arrays[self.inputs.index(at)] for at in range(len(arrays))]

    def arrange_outputs(self, arrays: Sequence[Array]) -> list[Array]:
        """Return the compiled file's outputs in the callers' order."""
        return [arrays[at] for at in self.outputs]


def match_tensors(compiled: ModelInfo, reference: ModelInfo) -> CompiledOrder:
    """Match the tensors of a compiled file with those of the CPU's file. Raises InterfaceMismatchError."""
    order = CompiledOrder(
        _match("takes", compiled.inputs, reference.inputs),
        _match("gives", compiled.outputs, reference.outputs),
    )
    if reference.is_single_tensor and not compiled.is_single_tensor:
        raise InterfaceMismatchError(
            "its file for the Edge TPU has dynamic dimensions; compile it with fixed shapes"
        )
    return order


def _match(
    verb: str, compiled: Sequence[TensorInfo], reference: Sequence[TensorInfo]
) -> tuple[int, ...]:
    """Return the position in `compiled` of each tensor of `reference`. Raises InterfaceMismatchError."""
    names, reference_names = (
        [tensor.graph_name or tensor.name for tensor in tensors]
        for tensors in (compiled, reference)
    )
    order = tuple(range(len(compiled)))
    if sorted(names) == sorted(reference_names) and len(set(names)) == len(names):
        order = tuple(map(names.index, reference_names))
    theirs, ours = _forms([compiled[at] for at in order]), _forms(reference)
    if theirs != ours:
        raise InterfaceMismatchError(
            f"its file for the Edge TPU {verb} {theirs}, but the CPU's file {verb} {ours}; compile that file"
        )
    return order


def _forms(tensors: Sequence[TensorInfo]) -> str:
    """Describe tensors as callers see them, for whom quantised tensors are float32."""
    return ", ".join(
        f"{tensor.shape}" if tensor.is_float else f"{tensor.shape} of {tensor.dtype}"
        for tensor in tensors
    )
