"""Caches a model's last result, and repeats it instead of running the model while the inputs do not change.

The inputs are still filled, so a repeated result obeys the same limits on their age as any other. Another version, or a
failed inference, empties the cache. A result that another device has published is not kept: only that device can
repeat it, and it may have inputs of its own.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from flockmq_agent.engine.results import Provenance
from flockmq_agent.engine.tensors.named_arrays import NamedInputs

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.engine.loop_client import LoopClient
    from flockmq_agent.engine.results import InferenceResult, ModelInfo
    from flockmq_agent.models.rollout.follower import ModelFollower


class _Cached(NamedTuple):
    revision: int
    manifest: object
    result: InferenceResult


class ResultCache:
    """Wraps the client of an inference loop whose readings are `Trigger`s, and whose inputs have names.

    Args:
        client: Runs the model.
        device: This device's id.
        follower: Knows the running version.
        in_use: Returns the inputs that this device fills.
    """

    def __init__(
        self,
        client: LoopClient,
        device: str,
        follower: ModelFollower,
        in_use: Callable[[], ModelInfo | None],
    ) -> None:
        self._client, self._device, self._follower, self._in_use = client, device, follower, in_use
        self._cached: _Cached | None = None
        self.hits = 0

    async def infer_filled(self, fill: Callable[[Any], Any]) -> tuple[Any, InferenceResult]:
        """Return the cached result if the inputs are unchanged. Otherwise run the model, which calls `fill` again."""
        cached, self._cached = self._cached, None
        active, info = self._follower.active, self._in_use()
        if cached is not None and info is not None and cached.manifest is active:
            filled = fill(NamedInputs(info.inputs))
            if filled[0].revision == cached.revision:
                self._cached, self.hits = cached, self.hits + 1
                return filled, cached.result
        filled, result = await self._client.infer_filled(fill)
        is_published = result.provenance is not None and result.provenance.published
        if active is not None and filled[0].revision and not is_published:
            source = result.provenance or Provenance(self._device, active.manifest.version, "full")
            repeated = result._replace(provenance=source._replace(kind="cached"), invoke_ns=0)
            self._cached = _Cached(filled[0].revision, active, repeated)
        return filled, result
