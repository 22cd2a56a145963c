"""Checks whether a version of a device's own model fits that device's inputs, and what reads its results."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from flockmq_agent.models.rollout.input_fit import FITS, InputFit

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.engine.failover_client import FailoverClient
    from flockmq_agent.engine.results import ModelInfo
    from flockmq_agent.inference.consumers import Consumers
    from flockmq_agent.inference.local.input_adapter import InputAdapter


class VersionChecks:
    """Compares a new version with the one that `client` runs, with the `inputs` and with the results' `consumers`."""

    def __init__(self, client: FailoverClient, inputs: InputAdapter, consumers: Consumers) -> None:
        self._client, self._inputs, self._consumers = client, inputs, consumers
        self.is_split = False
        """Whether the model runs in stages, so that another device fills the inputs of the last one."""
        self.describe_output_mismatch: Callable[[Sequence[TensorInfo]], str] = lambda _: ""
        """Returns why the device cannot use a model with these outputs; empty if it can."""

    @property
    def in_use(self) -> ModelInfo | None:
        """The running version, with the inputs that this device fills."""
        info = self._client.in_use
        return None if info is None else self._filled_here(info)

    def describe_mismatch(self, info: ModelInfo, *, is_first: bool) -> str:
        """Return why this device cannot use a model; empty if it can."""
        running, info = self.in_use, self._filled_here(info)
        if self._takes_the_same(info, running):
            return ""
        mismatch = self._inputs.describe_mismatch(info, running, is_first=is_first)
        named = ", ".join(f"{tensor.name} {tensor.shape}" for tensor in info.inputs)
        takes = named if len(info.inputs) > 1 else info.input.shape
        return mismatch and f"it takes {takes}: {mismatch}"

    def describe_silenced(self, info: ModelInfo, running: ModelInfo | None) -> str:
        """Describe a rule, command or input that would lose its value if `info` replaced the model; else empty."""
        mismatch = self.describe_output_mismatch(outputs_of(info))
        if mismatch or running is None:
            return mismatch
        consumers = self._consumers.with_inputs(self._inputs.paths_of(info))
        return consumers.describe_silenced(outputs_of(running), outputs_of(info))

    def compare(self, info: ModelInfo, replaced: ModelInfo | None) -> InputFit:
        """Return how the present inputs fit a model, compared with the one that it replaces."""
        info, replaced = (
            self._filled_here(info),
            None if replaced is None else self._filled_here(replaced),
        )
        return (
            FITS if self._takes_the_same(info, replaced) else self._inputs.compare(info, replaced)
        )

    def on_switch(self) -> None:
        """Let the inputs follow the version that has just taken over."""
        if (info := self.in_use) is not None:
            self._inputs.use(info)

    def _filled_here(self, info: ModelInfo) -> ModelInfo:
        return info.without_joined() if self.is_split else info

    def _takes_the_same(self, info: ModelInfo, other: ModelInfo | None) -> bool:
        signature = partial(_input_signature, by_name=self._inputs.by_name)
        return other is not None and signature(other) == signature(info)


def outputs_of(info: ModelInfo) -> Sequence[TensorInfo]:
    """Return a model's outputs. Of a model that runs on another device, only the flattened one is known."""
    return info.outputs or (info.output,)


def _input_signature(info: ModelInfo, *, by_name: bool) -> object:
    """Return what features must fit: one shape, or each input's name, shape, type and scaling of pictures."""
    if info.is_single_tensor and not by_name:
        return info.input.shape
    return [(tensor.name, tensor.shape, tensor.dtype, tensor.pixels) for tensor in info.inputs]
