"""Offloading diagnostics for `flockmq status`: which models a device wants to offload, and why it does not."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flockmq_agent.core.interfaces.backend import StateKind
from flockmq_agent.core.reports.fields import OffloadedModelStatus
from flockmq_agent.models.manifest import status_name

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from flockmq.features.offloading.scheduling.missed_answers import Miss
    from flockmq.features.offloading.scheduling.worker_selection import RemoteWorker
    from flockmq_agent.core.optional_names.offloading import AskConfig
    from flockmq_agent.models.manifest import Manifest


class OffloadTarget(NamedTuple):
    """A model or stage that this device wants to offload."""

    name: str
    """The name, as it appears in offers."""
    id: str
    """The key under which the target is requested: an id, or the name if any version will do."""
    devices: int = 1
    """Number of remote workers that are needed."""
    own_ms: float | None = None
    """Run time of the device's own model, if the plan offloads only to faster workers."""
    dtype: str = ""
    """The type of the tensors that this device sends for the target; empty if unknown."""
    why_not: str = ""
    """Why the target cannot be offloaded to any device; empty if it can."""


def offload_targets(
    ask: AskConfig, manifest: Manifest | None, own_ms: float
) -> list[OffloadTarget]:
    """Return the models and stages that `[ask]` offloads.

    Args:
        ask: `[ask]` of device.toml.
        manifest: The manifest of the version that the device runs; None if none runs.
        own_ms: Typical run time of that version on this device.
    """
    if manifest is not None and manifest.why_not_shared and not (ask.stages and manifest.stages):
        return [OffloadTarget(manifest.name, "", why_not=manifest.why_not_shared)]
    if manifest is not None and manifest.options.state is StateKind.KEPT:
        return [OffloadTarget(manifest.name, "", why_not="only this device has the model's state")]
    dtype = manifest.inputs[0].dtype if manifest is not None and manifest.is_single_tensor else ""
    if ask.teacher is not None:
        return [OffloadTarget(ask.teacher, ask.teacher, dtype=dtype)]
    if ask.experts:
        return [OffloadTarget(name, name, dtype=dtype) for name in ask.experts]
    if manifest is None:
        return []
    if ask.stages:
        if not manifest.stages:
            return [
                OffloadTarget(
                    manifest.name, "", why_not="this version has no stages; pack it with --cut"
                )
            ]
        first = manifest.stages[0].name
        if first not in ask.stages:
            why_not = f"stages in [ask] must list {first}, the first stage of this version"
            return [OffloadTarget(manifest.name, "", why_not=why_not)]
        remote_stages = [stage for stage in manifest.stages if stage.name not in ask.stages]
        return [
            # Only the first remote stage gets its input from this device.
            OffloadTarget(
                status_name(manifest.name, stage.name), stage.id, dtype=remote_stages[0].input.dtype
            )
            for stage in remote_stages
        ]
    version = manifest.variants[0].content.sha256
    if ask.voters > 1:
        return [OffloadTarget(manifest.name, version, devices=2, dtype=dtype)]
    return [OffloadTarget(manifest.name, version, own_ms=own_ms, dtype=dtype)]


def describe(
    target: OffloadTarget, ranked: Callable[[str], list[RemoteWorker]], misses: Sequence[Miss] = ()
) -> OffloadedModelStatus:
    """Return a target's remote workers with their expected latencies, and the reason if none is used.

    Args:
        target: The model or stage.
        ranked: Returns the remote workers that offer an id or a name, lowest expected latency first.
        misses: The workers whose recent answers were all unusable or late.
    """
    if target.why_not:
        return OffloadedModelStatus(devices={}, why_not=target.why_not)
    failing = {miss.device: miss.reason for miss in misses if miss.model == target.name}
    workers = [worker for worker in ranked(target.id) if worker.device not in failing]
    why_not = ""
    if failing and len(workers) < target.devices:
        why_not = "; ".join(f"{device}: {reason}" for device, reason in failing.items())
    elif len(workers) < target.devices:
        other_versions = len(ranked(target.name)) >= target.devices
        few = (
            "only one other device shares it, and two are needed"
            if workers
            else "no reachable device shares it"
        )
        why_not = "others run another version" if other_versions else few
    elif target.own_ms is not None and workers[0].expected_ms >= target.own_ms:
        first = workers[0]
        why_not = f"this device needs {target.own_ms:.1f} ms, and {first.device} {first.expected_ms:.1f} ms"
    devices = {worker.device: round(worker.expected_ms, 2) for worker in workers}
    return OffloadedModelStatus(devices=devices, why_not=why_not)
