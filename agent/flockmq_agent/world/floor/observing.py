"""`Observing`: a living observer and its newest report."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.payloads.floor import NO_STAMP
from flockmq_agent.world.floor.fusion import ObservedTrack

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Stamp, TrackReport

POSE_REPORT: Final = "pose-of-this-device"
"""The sensor name under which a robot reports its own pose and size. It is too long to clash with a real sensor's."""
LATE_PERIODS: Final = 1.5
"""The number of scan periods after a report at which an observer's next report counts as late."""


class Observing(NamedTuple):
    """A living observer and its newest report."""

    device: str
    sensor: str
    """The sensor's name; empty for a device's unnamed sensor."""
    report: TrackReport
    published_ns: int
    """When the report was published, on this device's monotonic clock."""
    has_lost_coverage: bool = False
    """Whether the observer has stated a coverage before, and this report has none."""
    stamp: Stamp = NO_STAMP
    """What orders a pose report among those of its robot."""

    @property
    def name(self) -> str:
        """The observer's name: `device` or `device/sensor`."""
        return f"{self.device}/{self.sensor}" if self.sensor else self.device

    @property
    def scanned_ns(self) -> int:
        """When the observer made the scan."""
        return self.published_ns - int(self.report.delay_ms * 1e6)

    @property
    def expires_ns(self) -> int:
        """When the observer no longer counts as living."""
        return self.published_ns + self.report.ttl_ms * 1_000_000

    @property
    def due_ns(self) -> int:
        """By when the next report is expected."""
        return self.published_ns + int(self.report.period_ms * LATE_PERIODS * 1e6)

    @property
    def is_blind(self) -> bool:
        """Whether the scan is partial or has lost its coverage, so that it cannot prove any area to be empty."""
        return self.report.is_partial or self.has_lost_coverage

    @property
    def kinds(self) -> tuple[str, ...]:
        """The kinds that the observer detects; empty if it does not say."""
        return self.report.covers.kinds if self.report.covers else self.report.kinds

    def detects(self, kind: str) -> bool:
        """Return whether the observer detects objects of a kind. An observer that lists no kinds detects all."""
        return not self.kinds or kind in self.kinds

    def observed_tracks(self) -> list[ObservedTrack]:
        """Return the report's tracks, each with this observer and its times."""
        device, sensor, name = self.device, self.sensor, self.name
        at_ns, due_ns = self.scanned_ns, self.due_ns
        if self.report.is_partial:  # a blind observer repeats its last tracks, which renews nothing
            due_ns -= self.published_ns - at_ns
        fields = self.report.fields or None
        return [
            ObservedTrack(device, sensor, name, track, at_ns, due_ns, (), fields)
            for track in self.report.tracks
        ]
