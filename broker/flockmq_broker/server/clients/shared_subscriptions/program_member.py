"""A program of this process as a member of a shared subscription, beside the MQTT clients."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.server.clients.shared_subscriptions.shared_message import SharedMessage

__all__ = ["End", "ProgramMember"]

End: TypeAlias = "Callable[[bool], None]"
"""Called with True once the program is done with a message, or with False to hand it back."""


class ProgramMember:
    """Gives a program one message above QoS 0 each time that it asks, so that other members get the others.

    Args:
        deliver: Called with each message, and above QoS 0 with what ends it.
    """

    # What shared subscriptions read of a session.
    clean: Final = False  # the program may start again, and then gets what it has not done
    output: Final = "a program"
    access: Final = None
    is_removed: Final = True  # once it leaves, others get at once what it has not done

    def __init__(self, deliver: Callable[[SharedMessage, End | None], None]) -> None:
        self.deliver = deliver
        self.hand_out: Callable[[], None] = lambda: None
        """Hands out what waits; the shared subscription sets it."""
        self.takes_shared = False
        """Whether the program asks for another message."""

    def take_back_shared(self) -> None:
        """Note that the program leaves: other members get what it has not done."""
        self.takes_shared = False
