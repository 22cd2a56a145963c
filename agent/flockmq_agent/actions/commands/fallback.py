"""The value that a command has without evidence. This module does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flockmq_agent.core.config.tables.commands import ModelCommandConfig

__all__ = ["Fallback"]


class Fallback:
    """The configured fallback; with `safe`, the safer of that and what is still known.

    Args:
        config: The command's table.

    Attributes:
        value: The fallback at present.
        safest: The fallback when nothing is known: after a start, and in the will.
        is_starting: Whether no result has had all its evidence yet. What held the robot before the start is unknown.
    """

    def __init__(self, config: ModelCommandConfig) -> None:
        self._direction, self._configured = config.safe, config.fallback
        end = {"low": config.min, "high": config.max}.get(config.safe or "")
        self.value = self.safest = self._safer(config.fallback, end or 0.0)
        self.is_starting = True
        self._newest = config.fallback
        """The fallback that the newest inference alone would give."""

    def on_result(self, value: float, *, is_proven: bool, is_informed: bool) -> None:
        """Note a result within its limits.

        Args:
            value: The result.
            is_proven: Whether it has all the evidence that the command requires.
            is_informed: Whether it accounts for everything that earlier results did, such as lost objects. Any other
                result can only make the fallback safer.
        """
        self.is_starting &= not is_proven
        self._newest = self._safer(self._configured, value)
        may_relax = is_proven or (is_informed and not self.is_starting)
        self.value = self._newest if may_relax else self._safer(self.value, value)

    def on_failure(self) -> None:
        """Note an inference without a result. The value stays."""
        self._newest = self._configured

    def release(self) -> None:
        """Forget all but the newest inference."""
        self.value, self.is_starting = self._newest, False

    def _safer(self, fallback: float, known: float) -> float:
        match self._direction:
            case "low":
                return min(fallback, known)
            case "high":
                return max(fallback, known)
            case "zero":  # a fallback must not reverse the motion either
                return sorted((0.0, fallback, known))[1]
            case None:
                return fallback
