"""Collects the devices' records: events go to the ledger, everything else to counts and latencies."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq.cli.apps.city.measure.percentiles import (
    PercentileHistogram,
    RecentDurations,
)
from flockmq.cli.apps.demo.device_messages import (
    DecisionMade,
    DeviceReady,
    EventPreviewed,
    EventPublished,
    EventReceived,
    ForecastScored,
    LinkChanged,
    ModelActive,
    Record,
)

if TYPE_CHECKING:
    from flockmq.cli.apps.city.measure.ledger import EventLedger

RECENT_NS: Final = 10_000_000_000
"""Window of the latencies in the table: ten seconds, which is a few hundred values."""


class Recorder:
    """Aggregates all records that the devices report.

    Args:
        devices: All devices of the fleet.
        ledger: Receives the events.
    """

    def __init__(self, devices: tuple[str, ...], ledger: EventLedger) -> None:
        self.ledger = ledger
        self.ready: set[str] = set()
        self.active: dict[str, ModelActive] = {}
        """The model in use, by device."""
        self.first_forecast_ns: int | None = None
        self.decided = PercentileHistogram()
        self.recent_applied: dict[str, RecentDurations] = {}
        """Latency from obstacle to state, by device."""
        self.recent_decided: dict[str, RecentDurations] = {}
        """Latency from capture to decision, by device."""
        self.scored = 0
        """Number of forecasts compared with the actual values. Each has several values."""
        self.scored_values = 0
        self.error = 0.0
        self.persistence_error = 0.0
        self._devices = devices
        self.start_recent()

    def start_recent(self) -> None:
        """Reset the latencies of the last seconds."""
        self.recent_applied = {name: RecentDurations(RECENT_NS) for name in self._devices}
        self.recent_decided = {name: RecentDurations(RECENT_NS) for name in self._devices}

    def forget(self, device: str) -> None:
        """Remove a device that was killed."""
        self.ready.discard(device)
        self.active.pop(device, None)

    def record(self, device: str, record: Record) -> None:
        """Add a record."""
        match record:
            case EventReceived(origin, key, applied_ns, rebuild):
                self.ledger.applied(device, key, origin, applied_ns, rebuild=rebuild)
                if not rebuild:
                    published_ns = self.ledger.published_ns(key)
                    if published_ns is not None:
                        self.recent_applied[device].add(applied_ns, applied_ns - published_ns)
            case EventPreviewed(origin, key, applied_ns):
                self.ledger.previewed(device, key, origin, applied_ns)
            case EventPublished(key, published_ns, acknowledged_ns):
                self.ledger.acknowledged(key, device, published_ns, acknowledged_ns)
            case DecisionMade(at_ns, latency_ns):
                self.decided.add(latency_ns)
                self.recent_decided[device].add(at_ns, latency_ns)
                if self.first_forecast_ns is None:
                    self.first_forecast_ns = at_ns
            case ForecastScored(error, persistence_error, values):
                self.scored += 1
                self.scored_values += values
                self.error += error
                self.persistence_error += persistence_error
            case LinkChanged(peer, up, at_ns):
                self.ledger.link_changed(device, peer, at_ns, up=up)
            case ModelActive():
                self.active[device] = record
            case DeviceReady():
                self.ready.add(device)
            case _:
                raise AssertionError(f"unexpected record {record}")
