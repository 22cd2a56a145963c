"""Connects a node to the sockets of its datagrams (`services/datagrams/`), which are opened after its start."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.link.datagram_channel import Datagram
    from flockmq_broker.mesh.state_machine import Mesh
    from flockmq_broker.node.turn import Turn


class Datagrams:
    """Connects a node's datagram sender and receiver to its sockets and its message delivery."""

    def __init__(self, mesh: Mesh, turn: Turn) -> None:
        self.sender, self.receiver = mesh.datagram_sender, mesh.datagram_receiver
        self._mesh, self._turn = mesh, turn

    def send_with(self, send: Callable[[Datagram], None]) -> None:
        """Register the function that transmits outgoing datagrams. It runs just before a turn's frames are written."""
        self._turn.send_datagram = send

    def deliver(self) -> None:
        """Deliver what the receiver has just got to this device's subscribers."""
        if self._mesh.events or self._mesh.muting.needs_review:
            self._turn.on_datagram()
