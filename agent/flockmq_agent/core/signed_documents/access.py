"""Interfaces through which an operator's program reaches the fleet, as an MQTT client or inside a device."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from contextlib import AbstractAsyncContextManager, AbstractContextManager
    from pathlib import Path


class ReceivedMessage(Protocol):
    """A message that a connection has received."""

    @property
    def topic(self) -> str:
        """The message's topic."""

    @property
    def payload(self) -> bytes:
        """The message's payload."""


class Connection(Protocol):
    """A connection to a broker that can subscribe, and publish at QoS 1."""

    @property
    def messages(self) -> AsyncIterator[ReceivedMessage]:
        """The messages of all subscriptions."""

    async def subscribe(self, *topic_filters: str) -> None:
        """Subscribe; retained values arrive first."""

    async def publish(
        self, topic: str, payload: bytes, *, retained: bool = False, timeout_s: float | None = None
    ) -> None:
        """Publish a message, and wait until the device has acknowledged it."""


class FleetAccess(Protocol):
    """Opens connections to a device of the fleet. `str()` returns the device's name or address."""

    @property
    def identity(self) -> Path | None:
        """The operator's identity folder; None in a fleet without identities."""

    def connect(self) -> AbstractAsyncContextManager[Connection]:
        """Connect, or raise `NoDevice`."""

    def progress(
        self, describe: Callable[[], tuple[str, float | None]]
    ) -> AbstractContextManager[None]:
        """Show a progress indicator. `describe` returns a text and the fraction done (0 to 1, None if unknown)."""
