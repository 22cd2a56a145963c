"""Checks that no message is delivered twice as new, and that none is delivered that was never published.

The checker records what each device received in its *life*, which ends when its disk is lost. Other checkers use this
record.

Exceptions:
- After a power cut, messages received since the last checkpoint may be delivered again.
- Retained values may be delivered again if the map has evicted some.
- Replayed history (`rebuild`) is not a delivery. All other deliveries are called *news*.
- A retained value whose stamp was corrected may be delivered again if another value had replaced it. Its bundle still
  has the early stamp. So a device can get that bundle, then a concurrent value with a stamp between the two, and then
  the corrected value. Subscribers that did not receive it again would keep the concurrent one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sim.checkers.checker import Checker
from sim.watcher import CrashKind

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import DeliveryEvent
    from sim.checkers.evictions import EvictionWatcher
    from sim.ledger import Ledger

__all__ = ["DeliveryChecker", "ReceivedMessages"]


class ReceivedMessages:
    """The record of the messages that one device has received."""

    __slots__ = ("born_ns", "doubtful", "known", "news", "retained", "this_boot", "uncertain")

    def __init__(self, born_ns: int) -> None:
        self.born_ns = born_ns
        self.news: set[int] = set()
        """Serial numbers delivered as news in this life."""
        self.known: set[int] = set()
        """Serial numbers delivered at all in this life."""
        self.this_boot: dict[int, int] = {}
        """Serial numbers delivered since the last boot, with their times. They are in the device's log, unless it is
        full."""
        self.retained: dict[str, int] = {}
        """By topic: the serial number of the last retained value delivered since the last boot."""
        self.uncertain: list[int] = []
        """Serial numbers delivered as news since the last checkpoint."""
        self.doubtful: set[int] = set()
        """Serial numbers stored as passed in the turn in which the device crashed."""


class DeliveryChecker(Checker):
    """Checks at-most-once delivery."""

    guarantee = "nothing is delivered twice"

    def __init__(self, ledger: Ledger, evictions: EvictionWatcher) -> None:
        super().__init__()
        self._ledger = ledger
        self._evictions = evictions
        self.received: dict[str, ReceivedMessages] = {}

    def booted(self, now_ns: int, device: str) -> None:
        """Start a life at the first boot, and reset the state that does not survive a boot."""
        received = self.received.setdefault(device, ReceivedMessages(now_ns))
        # Best-effort messages and unicast are not deduplicated across a boot.
        messages = self._ledger.messages
        received.news -= {
            s for s in received.this_boot if not messages[s - 1].qos or messages[s - 1].to
        }
        received.this_boot = {}
        received.retained = {}
        received.uncertain = []

    def checkpointed(self, device: str) -> None:
        """Mark the deliveries so far as surviving a power cut."""
        self.received[device].uncertain.clear()

    def died(self, now_ns: int, device: str, how: CrashKind) -> None:
        """Forget what the device has lost, since it may be delivered again."""
        if how is CrashKind.DISK:
            del self.received[device]
        elif how is CrashKind.POWER:
            received = self.received[device]
            received.news.difference_update(received.uncertain)
            received.known.difference_update(received.uncertain)

    def delivered(self, now_ns: int, device: str, event: DeliveryEvent) -> None:
        """Compare each message with earlier deliveries."""
        received = self.received[device]
        for row, message in zip(event.messages, self._ledger.find_all(event), strict=True):
            if message is None:
                text = (
                    f"{row.topic} of {event.origin} with {row.payload[:20]!r} was never published"
                )
                self.violated(now_ns, device, text)
                continue
            serial = message.serial
            if not event.rebuild:
                evicted = message.retained and device in self._evictions.devices
                replaced = message.retained and received.retained.get(row.topic) != serial
                returned = replaced and row.clock != message.clock
                if serial in received.news and not (evicted or returned):
                    self.violated(
                        now_ns, device, f"{serial} of {event.origin} was delivered twice as news"
                    )
                received.news.add(serial)
                received.uncertain.append(serial)
            if message.retained:
                received.retained[row.topic] = serial
            received.known.add(serial)
            received.this_boot.setdefault(serial, now_ns)

    def undelivered(self, device: str, event: DeliveryEvent) -> None:
        """Record messages that were stored as passed but not delivered."""
        for message in self._ledger.find_all(event):
            if message is not None:
                self.received[device].doubtful.add(message.serial)
