"""Runs models of the fleet by name, for sensors and Python programs of this device."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq_agent.contract.errors import NoAnswer
from flockmq_agent.core.interfaces.backend import is_finite
from flockmq_agent.inference.models.manifest import NOT_SHARED
from flockmq_agent.inference.offload.runner import Job
from flockmq_agent.inference.offload.serving.served_model import Refusal
from flockmq_agent.inference.offload.wire.tensors import Form, Packed

if TYPE_CHECKING:
    import numpy.typing as npt

    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.inference.models.manifest import Manifest
    from flockmq_agent.inference.offload.published_models import PublishedModels
    from flockmq_agent.inference.offload.runner import Runner

__all__ = ["Answered", "SharedModels"]

HEARD_S: Final = 10.0
"""So long after its start a device knows what the others share. They say so every 5 s, and a link takes a moment."""
POLL_S: Final = 0.05


class Answered(NamedTuple):
    """The answer of a model."""

    output: FloatArray
    device: str
    """The device that ran it."""


class SharedModels:
    """The models that this device and others share.

    Args:
        published: Knows their current versions.
        runner: Asks for answers.
    """

    def __init__(self, published: PublishedModels, runner: Runner) -> None:
        self._published = published
        self._runner = runner
        self._made_s = time.monotonic()
        self.asked: dict[str, None] = {}
        """The names of models that were asked for."""

    def manifest(self, name: str) -> Manifest | None:
        """Return the manifest of a model's current version; None if there is none."""
        return self._published.manifest(name)

    async def infer(self, name: str, values: npt.ArrayLike, *, deadline_ms: float) -> Answered:
        """Run a model on the device that answers soonest.

        Args:
            name: Its name.
            values: The input: numbers, or the integers that the model's file takes.
            deadline_ms: How long the answer may take.

        Raises:
            NoAnswer: Nobody answers in time, or the input does not fit.
        """
        due_s = time.monotonic() + deadline_ms / 1000
        await self._wait_for(name, due_s)
        manifest = self._published.manifest(name)
        if manifest is None:
            self.asked.pop(name, None)
            raise NoAnswer(f"no version of {name} is published; use `flockmq model publish`")
        if not manifest.plain:
            raise NoAnswer(f"{name} cannot be asked: {NOT_SHARED}")
        self.asked[name] = None
        form = Form.of(manifest.inputs[0])
        try:
            given = np.asarray(values)
            with np.errstate(over="ignore"):
                numbers = given.astype(np.float32)
        except (TypeError, ValueError, OverflowError) as error:
            raise NoAnswer(f"the input for {name} is no array of numbers: {error}") from None
        if given.shape != form.shape:
            raise NoAnswer(f"{name} takes a tensor of shape {form.shape}, not {given.shape}")
        if form.dtype != "float32" and given.dtype == form.dtype:
            packed = Packed(form, given.tobytes())
        else:
            if not is_finite(numbers):
                raise NoAnswer(f"the input for {name} contains NaN or infinity")
            packed = Packed(form, values=numbers)
        job = Job(packed, due_s, time.monotonic(), model=name)
        try:
            result = await self._runner.run(job)
            output = result.values(manifest.outputs[0].shape)
        except Refusal as refusal:
            raise NoAnswer(f"no answer from {name}: {refusal.reason}") from None
        return Answered(output, result.steps[-1].device)

    async def _wait_for(self, name: str, due_s: float) -> None:
        """If this device has just started, wait until one is known that runs a model.

        Raises:
            NoAnswer: None is known in time.
        """
        while time.monotonic() < self._made_s + HEARD_S and not self._is_clear(name):
            if time.monotonic() >= due_s:
                raise NoAnswer(
                    f"this device has just started, and knows none yet that runs {name}; ask again, or allow "
                    f"{HEARD_S:.0f} s"
                )
            await asyncio.sleep(POLL_S)

    def _is_clear(self, name: str) -> bool:
        """Return whether it is known that a model runs somewhere, or that nobody can answer."""
        manifest, served = self._published.manifest(name), self._runner.served(name)
        if manifest is None:
            return not self._published.joining
        runs_here = served is not None and bool(served.id)
        return runs_here or not manifest.plain or bool(self._runner.ranked(name, 0))
