"""Makes a program of this process a member of a shared subscription, beside the MQTT clients."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.server.clients.shared_subscriptions.shared_message import SharedMessage

CompletionCallback: TypeAlias = "Callable[[bool], None]"
"""Completion callback: called with True once the program is done with a message, or with False to hand it back."""


class ProgramMember:
    """Delivers QoS 1 and 2 messages to a program one at a time, on request, so that other members get the rest.

    Args:
        deliver: Called with each message and, above QoS 0, its completion callback.
    """

    # The attributes of `Session` that shared subscriptions read.
    client_id: Final = ""
    clean: Final = False  # the program may restart, and then gets its unfinished messages
    output: Final = "a program"
    access: Final = None
    is_removed: Final = True  # once it leaves, others get its unfinished messages at once

    def __init__(self, deliver: Callable[[SharedMessage, CompletionCallback | None], None]) -> None:
        self.deliver = deliver
        self.hand_out: Callable[[], None] = lambda: None
        """The function that hands out waiting messages. The shared subscription sets it."""
        self.takes_shared = False
        """Whether the program has requested another message."""

    def take_back_shared(self) -> None:
        """Record that the program leaves. Other members get its unfinished messages."""
        self.takes_shared = False
