"""Checks that messages of one publisher arrive in order.

Reliable messages arrive in the order of publishing in each lane, except those that fill a reported gap. For best-effort
messages, an older value of a topic never follows a newer one. The check restarts for a device that lost its disk or its
unsynced commits.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sim.checkers.checker import Checker
from sim.watcher import CrashKind

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import DeliveryEvent
    from sim.ledger import Ledger

__all__ = ["OrderChecker"]


class OrderChecker(Checker):
    """Checks the order per publisher and lane."""

    guarantee = "order per publisher and lane"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__()
        self._ledger = ledger
        self._last: dict[str, dict[tuple[str, int], int]] = {}
        self._newest: dict[str, dict[tuple[str, str], tuple[int, int]]] = {}

    def booted(self, now_ns: int, device: str) -> None:
        """Forget best-effort values, as a boot does."""
        self._newest[device] = {}
        self._last.setdefault(device, {})

    def died(self, now_ns: int, device: str, how: CrashKind) -> None:
        """Allow messages to be delivered again, in order."""
        if how is not CrashKind.KILLED:
            self._last[device] = {}

    def delivered(self, now_ns: int, device: str, event: DeliveryEvent) -> None:
        """Compare each message with the one before it."""
        if event.rebuild or event.fills_gap:
            return
        for row, message in zip(event.messages, self._ledger.find_all(event), strict=True):
            if message is None or message.retained or message.to:
                continue  # retained values may arrive by reconciliation, before their bundle
            if message.qos:
                stream = (event.origin, message.priority)
                before = self._last[device].get(stream, 0)
                if message.serial < before:
                    text = f"{message.serial} of {event.origin} arrived after {before}"
                    self.violated(now_ns, device, text)
                self._last[device][stream] = message.serial
            else:
                source = (message.topic, event.origin)
                stamp = (event.incarnation, row.clock)
                if stamp <= self._newest[device].get(source, (0, 0)):
                    text = f"an older value of {message.topic} arrived after a newer one"
                    self.violated(now_ns, device, text)
                self._newest[device][source] = stamp
