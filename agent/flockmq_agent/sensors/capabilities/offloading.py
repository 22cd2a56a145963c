"""Sensors that use models of the fleet."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol, runtime_checkable

if TYPE_CHECKING:
    from flockmq_agent.inference.offload.fleet_models import SharedModels

__all__ = ["AsksOthers"]


@runtime_checkable
class AsksOthers(Protocol):
    """A sensor that uses models of the fleet. Optional."""

    def use(self, models: SharedModels) -> None:
        """Take what runs them. Called once before `observations`, if device.toml has [ask] or [share]."""
