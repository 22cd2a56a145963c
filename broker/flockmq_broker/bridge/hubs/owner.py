"""What a hub needs of the device that uses it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from flockmq_broker.server.ingress import Pipe

__all__ = ["HubOwner"]


class HubOwner(Protocol):
    """What a hub needs of the device's links."""

    def __contains__(self, peer: str) -> bool:
        """Return whether there is a link to a device."""

    def wants_link(self, peer: str) -> bool:
        """Return whether there is no link to the peer, and room for one."""

    def link_at_hub(self, peer: str, pipe: Pipe, rank: int) -> None:
        """Take a session that has been established."""

    def link_frame(self, peer: str, pipe: Pipe, frame: bytes) -> None:
        """Handle a frame from the peer."""

    def link_detached(self, peer: str, pipe: Pipe) -> None:
        """Remove a session that has ended."""

    def request_flush(self) -> None:
        """Continue to send, since the pipes have room again."""
