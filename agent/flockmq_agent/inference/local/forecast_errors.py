"""Measures the forecast error of each version of a model.

While a new version is monitored, the previous version runs in shadow mode: in its own worker and on the same inputs.
Its forecasts are only compared, never used. `rollout/error_comparison.py` decides whether the new version is worse.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq_agent.core.interfaces.backend import InferenceError
from flockmq_agent.core.interfaces.features import Judge
from flockmq_agent.engine.results import Stream
from flockmq_agent.engine.tensors.recorded_inputs import copy_input, restore_input

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.models.manifest import Variant
    from flockmq_agent.models.rollout.follower import ModelFollower

ERROR_MAX: Final = 1e30
"""Errors from this size on are ignored: a sensor without a value may report the largest possible number."""
VERSIONS_MAX: Final = 4
"""Number of versions tracked: the running version, its predecessor, and two that were rolled back."""


class _Version:
    """The forecasts of one version, and their errors so far."""

    def __init__(self, horizon_s: float) -> None:
        self.files: Sequence[Variant] = ()
        self.judge = Judge(horizon_s)
        self.stream = Stream()
        """The sequence of shadow inferences, across which a streaming model keeps its state."""
        self.error = 0.0
        self.values = 0


class _ShadowInput(NamedTuple):
    """An input of the new version that is waiting for a shadow run."""

    at_s: float
    now: Sequence[float]
    """The measured values at the time of the forecast."""
    model_input: Any
    """The model's input array, or its named inputs."""
    others: tuple[str, ...]
    """The versions that must also run on this input."""


class VersionErrors:
    """The forecast errors of one model's versions on this device.

    Args:
        horizon_s: How far ahead the model forecasts.
        by_name: Whether the model has named inputs.
        follower: Switches between the versions.
    """

    def __init__(self, horizon_s: float, *, by_name: bool, follower: ModelFollower) -> None:
        self._horizon_s = horizon_s
        self._by_name = by_name
        self._follower = follower
        self._versions: dict[str, _Version] = {}
        """Versions by name, ordered from least to most recently used."""
        self._model_input: Any = None
        self._next: _ShadowInput | None = None
        self._arrived = asyncio.Event()

    def save_input(self, model_input: Any) -> None:
        """Save a copy of the next input, if the previous version must also run on it."""
        if self._follower.compared is None:
            self._model_input = None
        else:
            self._model_input = copy_input(model_input)

    def add_forecast(
        self,
        version: str,
        at_s: float,
        now: Sequence[float],
        forecast: Sequence[float],
        *,
        on_edge_tpu: bool,
    ) -> None:
        """Add a forecast that was made at second `at_s`, when the measured values were `now`.

        An Edge TPU has larger rounding errors than the CPU, on which the previous version runs. For a fair comparison,
        a forecast from the Edge TPU is therefore recomputed on the CPU.
        """
        self._discard_if_files_changed(version)
        compared = self._follower.compared
        others: tuple[str, ...] = ()
        if self._model_input is not None and compared is not None and compared.version == version:
            others = (compared.previous, version) if on_edge_tpu else (compared.previous,)
            self._next = _ShadowInput(at_s, now, self._model_input, others)
            self._arrived.set()
        if version not in others:
            self._add(version, at_s, now, forecast)

    def came(self, at_s: float, truth: Sequence[float]) -> None:
        """Score the forecasts for second `at_s` against the measured values."""
        errors: dict[str, tuple[float, float]] = {}
        for name, version in self._versions.items():
            score = version.judge.came(at_s, truth)
            if score is None or not score.values or not score.error < ERROR_MAX:
                continue
            version.error += score.error
            version.values += score.values
            errors[name] = version.judge.due_s, score.error / score.values
        compared = self._follower.compared
        if compared is None or not {compared.version, compared.previous} <= errors.keys():
            return
        new_due_s, new = errors[compared.version]
        previous_due_s, previous = errors[compared.previous]
        if new_due_s == previous_due_s:
            compared.errors.add(at_s, self._horizon_s, new, previous)

    def means(self) -> dict[str, float]:
        """Return the mean absolute error of each version since the device started."""
        return {
            name: float(f"{version.error / version.values:.3g}")
            for name, version in self._versions.items()
            if version.values
        }

    async def run(self) -> None:
        """Run the previous version on the same inputs as the new version, until cancelled.

        Inputs are skipped if the shadow runs cannot keep up with the readings.
        """
        while True:
            await self._arrived.wait()
            self._arrived.clear()
            pending, compared = self._next, self._follower.compared
            if pending is None or compared is None:
                continue
            for version in pending.others:
                client = compared.clients.get(version)
                if client is None:
                    continue  # another version was published
                infer: Any = client.infer_named if self._by_name else client.infer_filled
                entry = self._versions.get(version)
                if entry is not None and client.streams:
                    infer = partial(infer, stream=entry.stream)
                try:
                    _, result = await infer(partial(restore_input, pending.model_input))
                except InferenceError:
                    continue  # shadow results are only compared, so a failure is harmless
                self._add(version, pending.at_s, pending.now, result.output.ravel().tolist())

    def _discard_if_files_changed(self, version: str) -> None:
        """Discard the errors of an earlier version that had the same name but different files."""
        active, entry = self._follower.active, self._versions.get(version)
        if active is None or entry is None or active.manifest.version != version:
            return
        if entry.files and entry.files != active.manifest.variants:
            del self._versions[version]
        else:
            entry.files = active.manifest.variants

    def _add(
        self, version: str, at_s: float, now: Sequence[float], forecast: Sequence[float]
    ) -> None:
        entry = self._versions.pop(version, None) or _Version(self._horizon_s)
        self._versions[version] = entry
        for oldest in [*self._versions][:-VERSIONS_MAX]:
            del self._versions[oldest]
        entry.judge.forecast(at_s, now, forecast)
