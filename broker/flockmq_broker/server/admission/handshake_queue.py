"""Priority queue for pending TLS handshakes. This module does no I/O and reads no clock.

Decides: a connection that has sent no data gets no handshake and blocks no others. Among the ready connections,
neighbours have priority: addresses from which a device of the fleet was admitted before. One network may hold only a
few priority slots at once, so that a malicious neighbour cannot starve the others. When the queue is full, the oldest
silent connection from an unknown address is dropped, or else the newest ready one.

Why: each connection in a flood costs a handshake, which takes milliseconds on a small device, and a flood comes from as
many addresses as the attacker's network has. Honest clients cannot be distinguished from the flood, but neighbours have
known addresses.
"""

from collections import Counter
from typing import Final, Generic, TypeVar

from flockmq_broker.server.limits import Limits
from flockmq_broker.server.transport.addresses import network_of

T = TypeVar("T")

# Priority slots per network. A neighbour needs only one, since it retries every 0.3 s. At one handshake per 20 ms, the
# other connections wait 80 ms.
_PRIORITY_SLOTS_MAX: Final = 4


class HandshakeQueue(Generic[T]):
    """Waiting connections, in the order in which they get their handshake."""

    def __init__(self, limits: Limits) -> None:
        self._max = limits.waiting_handshakes_max
        self._silent: dict[T, str] = {}  # connection -> network, oldest first
        self._neighbours: dict[T, str] = {}  # ready, with priority
        self._unknown: dict[T, str] = {}  # ready, without priority
        self._silent_neighbours: set[T] = set()  # the silent connections that come from neighbours
        self._priority_slots: Counter[str] = Counter()  # entries in `_neighbours`, by network

    def __len__(self) -> int:
        return len(self._silent) + len(self._neighbours) + len(self._unknown)

    def add(self, connection: T, address: str, *, neighbour: bool) -> T | None:
        """Add a connection that has sent no data. Return the connection to evict, if any; it may be the new one."""
        self._silent[connection] = network_of(address)
        if neighbour:
            self._silent_neighbours.add(connection)
        if len(self) <= self._max:
            return None
        silent = (one for one in self._silent if one not in self._silent_neighbours)
        dropped = next(silent, next(reversed(self._unknown), connection))
        self.remove(dropped)
        return dropped

    def mark_ready(self, connection: T) -> None:
        """Note that a connection has sent the first bytes of its handshake."""
        network = self._silent.pop(connection)
        if (
            connection in self._silent_neighbours
            and self._priority_slots[network] < _PRIORITY_SLOTS_MAX
        ):
            self._neighbours[connection] = network
            self._priority_slots[network] += 1
        else:
            self._unknown[connection] = network
        self._silent_neighbours.discard(connection)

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
        self._silent_neighbours.discard(connection)
        network = self._neighbours.pop(connection, None)
        if network is not None:
            self._priority_slots[network] -= 1
            if not self._priority_slots[network]:
                del self._priority_slots[network]
