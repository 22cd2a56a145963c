"""Checks that a number of missing messages is true if a device calls it exact.

The true number comes from the bodies of the bundles that the origin has stored, not from their headers.

Exceptions:
- The number may include the messages that the origin has sent and then forgotten in a crash.
- An origin that has lost its disk begins a new count.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from flockmq_broker.mesh.wire.bundle import decode_body, decode_header
from flockmq_broker.mesh.wire.pieces import PIECES_TOPIC, is_hidden, read_piece
from sim.checkers.checker import Checker
from sim.watcher import CrashKind

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import MeshChanges
    from flockmq_broker.mesh.wire.bundle import Position, Stream
    from sim.ledger import Ledger
    from sim.network import Network
    from sim.watcher import PublishedMessage

__all__ = ["CountChecker"]


class CountChecker(Checker):
    """Compares the counts of missing messages with what their origins have published."""

    guarantee = "missing messages are counted truly"

    def __init__(self, ledger: Ledger, network: Network) -> None:
        super().__init__()
        self._ledger, self._network = ledger, network
        self._published: dict[Stream, dict[Position, int]] = {}
        """By stream and position: the number of published messages in the bundle."""
        self._uncommitted: Counter[str] = Counter()
        self._uncommitted_at_crash: Counter[str] = Counter()
        self._wiped: set[str] = set()
        self.checked = 0
        """How many exact counts were compared."""

    def published(self, now_ns: int, message: PublishedMessage) -> None:
        """Count a message that is not stored yet."""
        self._uncommitted[message.origin] += 1

    def committed(self, now_ns: int, device: str, changes: MeshChanges) -> None:
        """Count the messages in a device's own bundles. A large message counts with its last piece."""
        del self._uncommitted[device]
        for own in changes.own:
            if not own.body:
                continue
            messages = decode_body(decode_header(own.head), own.body)
            if not is_hidden(messages[0]):
                records = (self._ledger.find(device, each) for each in messages)
                count = sum(record is not None for record in records)
            elif messages[0].topic == PIECES_TOPIC:
                piece = read_piece(messages[0].payload)
                count = piece.number + 1 == piece.total
            else:
                count = 0
            self._published.setdefault((device, own.lane), {})[own.position] = count

    def died(self, now_ns: int, device: str, how: CrashKind) -> None:
        """Record what a device has forgotten."""
        self._uncommitted_at_crash[device] += self._uncommitted.pop(device, 0)
        if how is CrashKind.DISK:
            self._wiped.add(device)

    def check(self, names: list[str]) -> None:
        """Check the counts of those devices that are running."""
        for name in names:
            if (mesh := self._network.devices[name].mesh) is None:
                continue
            for origin, count in mesh.statistics().missing.items():
                if not count.is_exact or origin in self._wiped:
                    continue
                self.checked += 1
                true = sum(
                    messages
                    for stream, holes in mesh.progress.holes().items()
                    if stream[0] == origin
                    for position, messages in self._published.get(stream, {}).items()
                    if any(after < position <= upto for after, upto in holes)
                )
                if not 0 <= count.messages - true <= self._forgotten(origin):
                    text = (
                        f"{count.messages} messages of {origin} are called missing, and {true} are"
                    )
                    self.violated(self._network.now_ns, name, text)

    def _forgotten(self, origin: str) -> int:
        """Return how many messages an origin may have sent and then lost in a crash."""
        messages = self._ledger.messages
        return self._uncommitted_at_crash[origin] + sum(
            each.forgotten for each in messages if each.origin == origin
        )
