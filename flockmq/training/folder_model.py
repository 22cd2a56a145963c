"""A version of a folder's model, packed and loaded as a device would run it."""

from __future__ import annotations

import io
import math
from contextlib import redirect_stdout
from typing import TYPE_CHECKING, Any

import numpy as np
from gymnasium import spaces

from flockmq.cli.commands.model.swarm_packing import pack_version
from flockmq.models.packing.builder import load
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.paths import temporary_folder
from flockmq_agent.core.interfaces.backend import flattened_info
from flockmq_agent.engine.model_kinds import SOURCE_KINDS
from flockmq_agent.engine.results import ModelInfo
from flockmq_agent.engine.tensors.ranges import clip_to_bounds
from flockmq_agent.models.packages.package import read_package

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from flockmq.cli.apps.swarm.models import FolderModels, Version
    from flockmq_agent.core.interfaces.backend import Array, Backend, TensorInfo


class FolderModel:
    """A version of a folder's model, packed with its options and ready to load.

    Raises:
        AgentError: It cannot be packed, or has inputs or outputs that are not numbers.
    """

    def __init__(self, models: FolderModels, version: Version) -> None:
        with temporary_folder() as directory, redirect_stdout(io.StringIO()):
            pack_version(models, version, directory / "package")
            package = read_package(directory / "package")
            self._kind = next(kind for kind in SOURCE_KINDS if package.draft.variant(kind))
            self._file = package.read(self._kind)
        self.name, self._options = version.stem, package.draft.options
        backend, options = self.load(), self._options
        inputs, outputs = tuple(backend.inputs), options.describe_outputs(backend.outputs)
        if any(tensor.is_text for tensor in (*inputs, *outputs)):
            raise ConfigError(f"{self.name} takes or gives text, but training needs numbers")
        self.info = ModelInfo(
            "", len(self._file), flattened_info(inputs), flattened_info(outputs), self._kind,
            inputs=inputs, outputs=outputs, is_single_tensor=backend.plain, state=options.state_of(backend.state),
        )  # fmt: skip

    def load(self) -> Backend:
        """Return a new instance of the model, with a state of its own."""
        return load(self._file, self.name, self._kind, self._options)

    def outputs_of(self, action: Mapping[str, Any]) -> dict[str, Array]:
        """Return an action as the model would give it: in its shapes and types, and within its ranges.

        Raises:
            ValueError: The action does not fit the model's outputs.
        """
        tensors = self.info.outputs
        if not hasattr(action, "keys") or action.keys() != {tensor.name for tensor in tensors}:
            shapes = ", ".join(f"{tensor.name} {tensor.shape}" for tensor in tensors)
            raise ValueError(f"an action is a dictionary of {shapes}, but this is {action!r:.200}")
        return {tensor.name: _output(action[tensor.name], tensor) for tensor in tensors}


def space_of(tensors: Sequence[TensorInfo]) -> spaces.Dict:
    """Return the space of a model's inputs or outputs, in the model's order."""
    return spaces.Dict([(tensor.name, _box(tensor)) for tensor in tensors])


def _type_of(tensor: TensorInfo) -> Any:
    """Return the type in which a device passes a tensor. Quantised values travel as floats."""
    return np.dtype(np.float32 if tensor.is_float else tensor.dtype)


def _box(tensor: TensorInfo) -> spaces.Box:
    kind = _type_of(tensor)
    if tensor.bounds:
        low, high = (
            np.broadcast_to(side, tensor.shape) for side in np.array(tensor.bounds, kind).T
        )
        return spaces.Box(low, high, tensor.shape, kind)
    if kind.kind in "bu":
        return spaces.Box(0, 1 if kind.kind == "b" else np.iinfo(kind).max, tensor.shape, kind)
    return spaces.Box(-np.inf, np.inf, tensor.shape, kind)


def _output(values: Any, tensor: TensorInfo) -> Array:
    numbers, kind = np.asarray(values, np.float64), _type_of(tensor)
    if numbers.size != math.prod(tensor.shape) or not np.isfinite(numbers).all():
        raise ValueError(
            f"{tensor.name} of an action takes finite numbers of shape {tensor.shape}, but is {values!r:.200}"
        )
    if kind.kind != "f" and (numbers % 1).any():
        raise ValueError(f"{tensor.name} of an action takes whole numbers, but is {values!r:.200}")
    return clip_to_bounds(numbers.reshape(tensor.shape), tensor.bounds).astype(kind)
