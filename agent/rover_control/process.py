"""What the threads of an agent share: the decision to exit, the output, and a way to wake each other."""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

TEXTS_MAX: Final = 256
"""How many printed texts are remembered. A healthy agent has fewer than ten."""


class Bell:
    """Wakes one thread. It resets itself, costs less than a `threading.Event`, and works in a signal handler."""

    def __init__(self) -> None:
        self._silence = threading.Lock()
        self._silence.acquire()

    def ring(self) -> None:
        """End the present or the next `wait`."""
        try:  # noqa: SIM105 - `suppress` would cost more than the rest
            self._silence.release()
        except RuntimeError:  # it is ringing already
            pass

    def wait(self, timeout_s: float = -1) -> None:
        """Wait for a ring, by default without a limit."""
        self._silence.acquire(timeout=timeout_s)


class Process:
    """An agent's process, as its threads see it.

    Attributes:
        ends: The errors that make the agent exit, and None for a signal.
        has_ended: Rings at each of those.
    """

    def __init__(self) -> None:
        self.ends: list[BaseException | None] = []
        self.has_ended = Bell()
        self._printed: set[str] = set()

    def end(self, error: BaseException | None = None) -> None:
        """Make the agent exit."""
        self.ends.append(error)
        self.has_ended.ring()

    def warn(self, text: str, about: str = "") -> None:
        """Print a text once per connection, or only the first one `about` something. The output may block."""
        if (key := about or text) not in self._printed:
            if len(self._printed) >= TEXTS_MAX:
                self.forget_warnings()
            self._printed.add(key)
            print(f"{text}\n", end="", flush=True)  # noqa: T201 - one write keeps the threads' lines apart

    def forget_warnings(self) -> None:
        """Let `warn` print each text again."""
        self._printed.clear()


def start_thread(function: Callable[..., None], *arguments: object) -> threading.Thread:
    """Start a daemon thread, so that hanging hardware cannot keep the agent from exiting."""
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread
