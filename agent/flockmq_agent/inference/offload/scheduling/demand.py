"""What a device asks others for, and why nobody helps; for `flockmq status`."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flockmq_agent.core.reports.fields import WantedStatus
from flockmq_agent.inference.models.manifest import NOT_SHARED, status_name

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.core.config.tables.offload import AskConfig
    from flockmq_agent.inference.models.manifest import Manifest
    from flockmq_agent.inference.offload.scheduling.remote_workers import Helper

__all__ = ["Wanted", "describe", "wanted_by"]


class Wanted(NamedTuple):
    """A model or a stage that a device asks others for."""

    name: str
    """As in offers."""
    id: str
    """Under which it asks: an id, or the name for any version."""
    devices: int = 1
    """How many other devices must share it."""
    own_ms: float | None = None
    """How long this device's own model takes, if that matters."""
    dtype: str = ""
    """The type of the tensors that leave this device for it; empty if unknown."""
    why_not: str = ""
    """Why this device cannot ask others for it, whoever they are; empty if it can."""


def wanted_by(ask: AskConfig, manifest: Manifest | None, own_ms: float) -> list[Wanted]:
    """Return what a device asks others for.

    Args:
        ask: `[ask]`.
        manifest: The manifest of the version that the device runs; None if none runs.
        own_ms: How long that usually takes.
    """
    if manifest is not None and not manifest.plain:
        return [Wanted(manifest.name, "", why_not=NOT_SHARED)]
    dtype = manifest.inputs[0].dtype if manifest is not None else ""
    if ask.teacher is not None:
        return [Wanted(ask.teacher, ask.teacher, dtype=dtype)]
    if ask.experts:
        return [Wanted(name, name, dtype=dtype) for name in ask.experts]
    if manifest is None:
        return []
    if ask.stages:
        if not manifest.stages:
            return [
                Wanted(manifest.name, "", why_not="this version has no stages; pack it with --cut")
            ]
        first = manifest.stages[0].name
        if first not in ask.stages:
            why_not = f"stages in [ask] must name {first}, the first stage of this version"
            return [Wanted(manifest.name, "", why_not=why_not)]
        elsewhere = [stage for stage in manifest.stages if stage.name not in ask.stages]
        return [
            # Only the first of them gets its input from here.
            Wanted(status_name(manifest.name, stage.name), stage.id, dtype=elsewhere[0].input.dtype)
            for stage in elsewhere
        ]
    version = manifest.variants[0].content.sha256
    if ask.voters > 1:
        return [Wanted(manifest.name, version, devices=2, dtype=dtype)]
    return [Wanted(manifest.name, version, own_ms=own_ms, dtype=dtype)]


def describe(wanted: Wanted, ranked: Callable[[str], list[Helper]]) -> WantedStatus:
    """Return which devices could help, in how many milliseconds, and why they do not.

    Args:
        wanted: What is asked for.
        ranked: Returns the devices that offer an id or a name, soonest answer first.
    """
    if wanted.why_not:
        return WantedStatus(devices={}, why_not=wanted.why_not)
    helpers = ranked(wanted.id)
    why_not = ""
    if len(helpers) < wanted.devices:
        other_versions = len(ranked(wanted.name)) >= wanted.devices
        few = (
            "one other device shares it, and two are needed"
            if helpers
            else "no device that answers shares it"
        )
        why_not = "others run another version" if other_versions else few
    elif wanted.own_ms is not None and helpers[0].expected_ms >= wanted.own_ms:
        first = helpers[0]
        why_not = f"this device needs {wanted.own_ms:.1f} ms, and {first.device} {first.expected_ms:.1f} ms"
    devices = {helper.device: round(helper.expected_ms, 2) for helper in helpers}
    return WantedStatus(devices=devices, why_not=why_not)
