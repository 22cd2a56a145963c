"""`PendingChange`: makes a command say that the outcome is unknown if it fails after it has sent a change.

A device forwards a message before it stores and acknowledges it. So a missing acknowledgement, a full disk or a broken
connection does not mean that nothing has happened. Only an explicit refusal does.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Self

from flockmq_agent.contract.errors import NoDevice

if TYPE_CHECKING:
    from types import TracebackType


class OutcomeUnknown(NoDevice):
    """A change was sent, but not confirmed. It may have taken effect."""


class PendingChange:
    """A context manager that turns `NoDevice` into `OutcomeUnknown` once the change has been sent.

    It must enclose the connection, which raises `NoDevice` as it closes.

    Args:
        what: The change, as the subject of a sentence.
        advice: How to find out whether it has taken effect.

    Attributes:
        is_sent: Set this just before the change is sent.
    """

    def __init__(self, what: str, advice: str) -> None:
        self._what, self._advice = what, advice
        self.is_sent = False

    def unknown(self, why: object) -> OutcomeUnknown:
        """Return the error that says why the outcome is unknown."""
        return OutcomeUnknown(
            f"the outcome is unknown: {self._what} was sent and may have taken effect, but {why}; {self._advice}"
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if self.is_sent and isinstance(error, NoDevice) and not isinstance(error, OutcomeUnknown):
            raise self.unknown(error) from None
