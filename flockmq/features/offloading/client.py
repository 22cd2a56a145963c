"""Inference client that offloads the device's model. The inference loop uses it like `FailoverClient`."""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import numpy as np

from flockmq.features.offloading.query import OffloadQuery
from flockmq.features.offloading.scheduling.latency_estimate import LatencyEstimate
from flockmq.features.offloading.wire.messages import DelegatedDecision
from flockmq_agent.core.interfaces.backend import flatten_outputs, is_finite
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.engine.tensors.named_arrays import NamedInputs, arrays_of
from flockmq_agent.engine.tensors.outputs import split_outputs
from flockmq_agent.engine.tensors.ranges import clip_to_bounds

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

    from flockmq.features.offloading.strategies.base import OffloadPlan
    from flockmq_agent.core.interfaces.backend import FloatArray, InputArray
    from flockmq_agent.core.interfaces.features import InputOrigin
    from flockmq_agent.engine.failover_client import FailoverClient
    from flockmq_agent.engine.results import InferenceResult
    from flockmq_agent.engine.tensors.picture_tensor import PictureAtSize
    from flockmq_agent.models.manifest import Manifest

M = TypeVar("M")


class OffloadingClient:
    """Answers inferences with an offloading plan, which combines remote workers and the device's own model.

    Args:
        own: Runs this device's own model.
        manifest: Returns the manifest of the running version; None if no version runs.
        plan: The offloading plan.
        deadline_ms: How long an answer may take.
        origin: Returns the capture time and age of an input, given the result of `fill`.
        decide_at: The device that runs the last stage and publishes the decision; None for this device.
        picture: Returns the picture behind the input that was just filled, if it is one.
    """

    def __init__(
        self,
        own: FailoverClient,
        manifest: Callable[[], Manifest | None],
        plan: OffloadPlan,
        deadline_ms: int,
        origin: Callable[[Any], InputOrigin],
        decide_at: str | None = None,
        picture: Callable[[], PictureAtSize | None] = lambda: None,
    ) -> None:
        self._own = own
        self._manifest = manifest
        self._plan = plan
        self._deadline_s = deadline_ms / 1000
        self._origin = origin
        self._decide_at = decide_at
        self._picture = picture
        self._usual = LatencyEstimate()
        self._probe: asyncio.Future[InferenceResult] | None = None
        """The last probe: a run of the local model that only measures its current latency."""

    @property
    def own_ms(self) -> float:
        """Typical run time of the device's own model."""
        return self._usual.ms(time.monotonic())

    async def infer_filled(self, fill: Callable[[InputArray], M]) -> tuple[M, InferenceResult]:
        """See `InferenceClient.infer_filled`."""
        manifest, info = self._manifest(), self._own.in_use
        if manifest is None or info is None or info.streams:
            return await self._own.infer_filled(fill)
        values = np.empty(info.without_joined().input.shape, np.float32)
        filled = fill(values)
        if not is_finite(values):
            raise InputRefused("the features contain NaN or infinity")
        origin = self._origin(filled)
        purpose = None
        if self._decide_at is not None:
            purpose = DelegatedDecision(
                at=self._decide_at,
                tick_s=origin.tick_s,
                horizon_s=origin.horizon_s,
                state_age_ms=origin.state_age_ns / 1e6,
            )
        now_s = time.monotonic()
        query = OffloadQuery(
            manifest,
            info,
            values,
            partial(self._run, values),
            self.own_ms,
            origin.captured_ns / 1e9,
            now_s + self._deadline_s,
            purpose,
            self._picture(),
        )
        too_slow = not info.joined and query.own_ms > self._deadline_s * 1000
        probing = self._probe is not None and not self._probe.done()
        if too_slow and self._usual.is_old(now_s) and not probing:
            self._probe = query.own()  # a slow model rarely runs otherwise, and may have recovered
        result = await self._plan.answer(query)
        has_ranges = any(tensor.bounds for tensor in info.outputs)
        return filled, _within_ranges(result) if has_ranges else result

    async def infer_named(self, fill: Callable[[dict[str, Any]], M]) -> tuple[M, InferenceResult]:
        """See `InferenceClient.infer_named`. Batches cannot be offloaded."""
        info = self._own.in_use
        if self._manifest() is None or info is None or info.streams:
            return await self._own.infer_named(fill)
        tensors = info.without_joined().inputs

        def fill_row(into: InputArray) -> M:
            named_inputs = NamedInputs(tensors)
            filled = fill(named_inputs)
            (array,) = arrays_of(named_inputs, tensors)
            if array.shape != into.shape:
                raise InputRefused(
                    "other devices take one row at a time; give one, or remove [ask]"
                )
            np.copyto(into, array)
            return filled

        return await self.infer_filled(fill_row)

    async def _run(self, values: FloatArray) -> InferenceResult:
        """Run this device's own model."""

        def fill(into: InputArray) -> None:
            if into.shape != values.shape:  # the version has changed since the input was filled
                raise InputRefused(f"the model now takes {into.shape}, not {values.shape}")
            np.copyto(into, values)

        begun_s = time.monotonic()
        _, result = await self._own.infer_filled(fill)
        now_s = time.monotonic()
        self._usual.add((now_s - begun_s) * 1000, now_s)
        return result


def _within_ranges(result: InferenceResult) -> InferenceResult:
    """Return an answer that is clipped to the ranges of this device's version.

    A helper may run the same file in a version with other ranges or none, and so may a teacher or an expert.
    """
    if result.provenance is None:  # this device's worker has clipped it
        return result
    tensors = result.model.outputs
    arrays = split_outputs(result.output, tensors)
    clipped = {each.name: clip_to_bounds(arrays[each.name], each.bounds) for each in tensors}
    return result._replace(
        output=flatten_outputs(list(clipped.values()), tensors),
        arrays=None if result.arrays is None else clipped,
    )
