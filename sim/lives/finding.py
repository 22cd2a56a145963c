"""What a checker has found to be wrong."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from sim.lives.board import Board
    from sim.lives.view import Key
    from sim.lives.write import Write

__all__ = ["Finding"]


class Finding(NamedTuple):
    """Something that is wrong at this moment."""

    verdict: str
    key: Key
    boards: list[Board]
    """The boards that show it."""
    text: str
    write: Write | None = None
    """The write that these boards should show."""
    shown: Write | None = None
    """The write that they show instead."""
    age_error_s: float = 0
    """By how much a reading looks too old; negative if it looks too young."""

    @property
    def check(self) -> str:
        """The name of the check that has failed, such as `count-lost`."""
        return f"{self.key.kind}-{self.verdict}"
