"""Known bugs that can be injected into whole devices. For each check there is one that it must find."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from sim.faults.plants import PlantedBug

__all__ = ["PLANTS"]

PLANTS: Final[dict[str, PlantedBug]] = {}
