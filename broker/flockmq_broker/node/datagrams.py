"""Connects a node to the sockets of its datagrams (`services/datagrams/`), which are opened after its start."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.datagrams.channel import Address, Datagram
    from flockmq_broker.mesh.state_machine import Mesh
    from flockmq_broker.node.fast_path import FastPath
    from flockmq_broker.node.turn import Turn


class Datagrams:
    """Both ends of one node's datagram channels."""

    def __init__(self, mesh: Mesh, turn: Turn, fast_path: FastPath) -> None:
        self.sender, self.receiver = mesh.datagram_sender, mesh.datagram_receiver
        self._mesh, self._turn, self._fast_path = mesh, turn, fast_path

    def send_with(self, send: Callable[[Datagram], None]) -> None:
        """Call back with each datagram of `sender`, just before the frames of its turn are written."""
        self._turn.send_datagram = send

    def receive(self, origin: str, data: bytes, address: Address) -> None:
        """Pass a datagram to `receiver`, and deliver its messages like all others."""
        self.receiver.receive(origin, data, address, time.monotonic_ns())
        if self._mesh.events or self._mesh.muting.needs_review:
            self._fast_path.on_datagram()
