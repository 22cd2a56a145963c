"""`PendingOperation`: an agent's operation that has been accepted, but ends in a later turn."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable


class PendingOperation:
    """Tells the sender of an operation when it has ended, and how.

    Unlike the callbacks of a future, the listeners run during `end`. So a session's record of a QoS 2 message is in the
    same commit as the operation's effect, and a kill cannot make an addition count twice.
    """

    def __init__(self, *, is_held: bool) -> None:
        self.is_held = is_held
        """Whether the operation has yet to begin. If so, the sender's other messages may overtake it."""
        self.listeners: list[Callable[[], None]] = []
        self.error: Exception | None = None
        """Why the operation has failed: `Rejected` if it is invalid, and another error if it may be repeated."""
        self._has_ended = False

    def end(self, error: Exception | None = None) -> None:
        """Record the outcome, and call the listeners in order."""
        self.error, self._has_ended = error, True
        listeners, self.listeners = self.listeners, []
        for listener in listeners:
            listener()

    async def wait(self) -> None:
        """Return once the operation has ended, or raise its error."""
        if not self._has_ended:
            ended = asyncio.Event()
            self.listeners.append(ended.set)
            await ended.wait()
        if self.error is not None:
            raise self.error
