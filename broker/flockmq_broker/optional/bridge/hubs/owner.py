"""The interface through which a hub talks to the device's links."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from flockmq_broker.server.ingress import Pipe


class HubOwner(Protocol):
    """The part of the links' interface that a hub uses."""

    def __contains__(self, peer: str) -> bool:
        """Return whether there is a link to a device."""

    def wants_link(self, peer: str) -> bool:
        """Return whether there is no link to the peer, and the link limit allows one."""

    def link_at_hub(self, peer: str, pipe: Pipe, rank: int) -> None:
        """Adopt a newly established session as a link."""

    def link_frame(self, peer: str, pipe: Pipe, frame: bytes) -> None:
        """Handle a frame from the peer."""

    def link_detached(self, peer: str, pipe: Pipe) -> None:
        """Remove a session that has ended."""

    def request_flush(self) -> None:
        """Resume sending, since the pipes are writable again."""
