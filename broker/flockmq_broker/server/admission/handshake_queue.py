"""The order in which connections get their TLS handshake: a queue without sockets or clock.

Decides: a connection without any data gets no handshake, and others do not wait behind it. Of the ready ones,
neighbours come first: addresses from which a device of the fleet was admitted before. One network may have only a few
such places at once, so that a malicious neighbour does not hold up the others. When the queue is full, the oldest
silent connection from an unknown address is dropped, otherwise the newest ready one.

Why: each connection in a flood costs a handshake, which takes milliseconds on a small device, and a flood comes from as
many addresses as the attacker's network has. Honest clients cannot be distinguished from it, but neighbours have known
addresses.
"""

from collections import Counter
from typing import Final, Generic, TypeVar

from flockmq_broker.server.limits import Limits
from flockmq_broker.server.transport.addresses import network_of

T = TypeVar("T")

# Places ahead of unknown addresses for one network. A neighbour needs one, since it retries each 0.3 s. With a
# handshake each 20 ms the others wait 80 ms.
_AHEAD_MAX: Final = 4


class HandshakeQueue(Generic[T]):
    """Waiting connections, in the order in which they get their handshake."""

    def __init__(self, limits: Limits) -> None:
        self._max = limits.waiting_handshakes_max
        self._silent: dict[T, str] = {}  # with their networks, the oldest first
        self._neighbours: dict[T, str] = {}  # ready
        self._unknown: dict[T, str] = {}  # ready
        self._known: set[T] = set()  # the neighbours among the silent ones
        self._ahead: Counter[str] = Counter()  # of `_neighbours`, by network

    def __len__(self) -> int:
        return len(self._silent) + len(self._neighbours) + len(self._unknown)

    def add(self, connection: T, address: str, *, neighbour: bool) -> T | None:
        """Add a connection without data. Returns the connection to drop for it, which may be the same."""
        self._silent[connection] = network_of(address)
        if neighbour:
            self._known.add(connection)
        if len(self) <= self._max:
            return None
        silent = (one for one in self._silent if one not in self._known)
        dropped = next(silent, next(reversed(self._unknown), connection))
        self.remove(dropped)
        return dropped

    def mark_ready(self, connection: T) -> None:
        """Note that a connection has sent the first bytes of its handshake."""
        network = self._silent.pop(connection)
        if connection in self._known and self._ahead[network] < _AHEAD_MAX:
            self._neighbours[connection] = network
            self._ahead[network] += 1
        else:
            self._unknown[connection] = network
        self._known.discard(connection)

    def pop(self) -> T | None:
        """Remove and return the next ready connection, if there is one."""
        for queue in (self._neighbours, self._unknown):
            if queue:
                connection = next(iter(queue))
                self.remove(connection)
                return connection
        return None

    def remove(self, connection: T) -> None:
        """Remove a connection, if it is in the queue."""
        self._silent.pop(connection, None)
        self._unknown.pop(connection, None)
        self._known.discard(connection)
        network = self._neighbours.pop(connection, None)
        if network is not None:
            self._ahead[network] -= 1
            if not self._ahead[network]:
                del self._ahead[network]
