"""The protocol for sensors that offload inference to other devices."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol, runtime_checkable

if TYPE_CHECKING:
    from flockmq_agent.inference.offload.fleet_models import SharedModels

__all__ = ["AsksOthers"]


@runtime_checkable
class AsksOthers(Protocol):
    """A sensor that uses the fleet's shared models. Optional."""

    def use(self, models: SharedModels) -> None:
        """Receive the shared models' client. Called once before `observations`, if device.toml has [ask] or [share]."""
