"""Fault injection: silences links without closing their sockets, like a lost radio connection.

`flockmq demo` uses this to partition the fleet. While a neighbour is silenced, nothing is read from its link or written
to it, and dialling it gets no answer. It is redialled as late as on a real network, since no event reports that the
network is back. A pipe that is closed meanwhile keeps its socket open until the neighbour is restored, because a FIN
would not reach the other side.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_broker.server.ingress import Pipe


class FaultSwitch:
    """Knows which neighbours are silenced."""

    def __init__(self) -> None:
        self.silenced: set[str] = set()
        """The neighbours that cannot be reached, and cannot reach this device."""
        self._closed_pipes: list[Pipe] = []

    def silence(self, peers: Iterable[str]) -> None:
        """Cut the connection to these neighbours."""
        self.silenced |= set(peers)

    def restore(self) -> None:
        """Restore all neighbours, and close the sockets of the pipes that were closed meanwhile."""
        self.silenced.clear()
        pipes, self._closed_pipes = self._closed_pipes, []
        for pipe in pipes:
            pipe.close()

    def close(self, peer: str, pipe: Pipe) -> None:
        """Close a pipe now, or when the neighbour is restored."""
        if peer not in self.silenced:
            pipe.close()
        else:
            self._closed_pipes.append(pipe)
