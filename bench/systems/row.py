"""The interface of the systems that `chain` compares: a row of three with a publisher and a reducer at its ends."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from pathlib import Path

    from bench.common.processes import Processes, RoleProcess

__all__ = ["Row", "System"]


@dataclass(frozen=True, slots=True)
class Row:
    """A row that is ready."""

    near: RoleProcess
    """The publisher's process, with the methods of `PublisherRole`."""
    far: RoleProcess
    """The reducer's process, with the methods of `ReducerRole`."""


class System(Protocol):
    """A system under comparison."""

    name: str

    def missing(self) -> str | None:
        """Return why it cannot take part, or None."""

    async def start(self, processes: Processes, timestamps: Path) -> Row:
        """Start a row of three and return when messages can pass it."""
