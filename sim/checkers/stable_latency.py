"""Measures how long a reliable message takes to reach all devices: the fleet's convergence time.

Like Jepsen's `set-full`, it reports quantiles of the stable latency. They are missing if no message reached all
devices, in which case the run has tested nothing.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sim.watcher import Watcher

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import DeliveryEvent
    from sim.checkers.delivery import DeliveryChecker
    from sim.ledger import Ledger

__all__ = ["StableLatency"]

QUANTILES: Final = (0.0, 0.5, 0.95, 0.99, 1.0)


class StableLatency(Watcher):
    """Measures the stable latency. It must be notified before `DeliveryChecker`, to see which messages are new."""

    def __init__(self, ledger: Ledger, delivery: DeliveryChecker) -> None:
        self._ledger = ledger
        self._delivery = delivery
        self._last_ns: dict[int, int] = {}

    def delivered(self, now_ns: int, device: str, event: DeliveryEvent) -> None:
        """Record when a device first received a message."""
        known = self._delivery.received[device].known
        for message in self._ledger.find_all(event):
            if (
                message is not None
                and message.qos
                and not message.to
                and message.serial not in known
            ):
                self._last_ns[message.serial] = now_ns

    def quantiles_ms(self, core: list[str]) -> dict[str, float]:
        """Return quantiles over the reliable messages that all core devices received; empty if there are none."""
        received = [self._delivery.received[name].known for name in core]
        latencies = sorted(
            self._last_ns[message.serial] - message.at_ns
            for message in self._ledger.messages
            if message.serial in self._last_ns
            and all(message.serial in serials for serials in received)
        )
        if not latencies:
            return {}
        last = len(latencies) - 1
        return {str(q): round(latencies[int(q * last)] / 1e6, 3) for q in QUANTILES}
