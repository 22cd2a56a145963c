"""What the sensors ask of the part that tracks their detections on the floor (`flockmq/features/floor_tracker/`)."""

from __future__ import annotations

from abc import abstractmethod
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from flockmq_agent.core.interfaces.sensor import Sensor

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from flockmq_agent.core.interfaces.sensor import FloorScan, Sighting
    from flockmq_agent.core.problems.finding import ProblemFinding
    from flockmq_agent.sensors.capabilities import MayBeUnplaced

ScanT = TypeVar("ScanT")


class TracksScans(Protocol[ScanT]):
    """The floor's side of one sensor."""

    @property
    def has_unplaced(self) -> bool:
        """Whether the sensor has just detected something that has no usable position."""

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield that the sensor reports classes that it does not list."""

    def see(self, sightings: Sequence[Sighting], scan: FloorScan | None, captured_ns: int) -> ScanT:
        """Track one scan and publish its report. Pass the result to `follow_up` before the next scan."""

    def follow_up(self, scan: ScanT) -> list[Sighting]:
        """Publish a scan's landmarks, and return its sightings for obstacle events, in floor coordinates."""


class ReceivesScans(Sensor, Protocol):
    """The sensor that stands for a program which publishes scans."""

    reject: Callable[[str, str], None]
    """Called with what was refused and why."""

    def put(self, payload: bytes, waited_ms: int = 0) -> None:
        """Take one message, which this device has read `waited_ms` ago."""


class TracksObjects(Protocol):
    """The part that turns the sensors' detections into tracks."""

    @abstractmethod
    def observer(
        self, name: str, ttl_ms: int, reject: Callable[[str, str], None]
    ) -> TracksScans[Any]:
        """Return a new observer for the sensor of this name. It tells `reject` what it refuses, and why."""

    @abstractmethod
    def scan_sensor(self, *, is_expected: bool) -> ReceivesScans:
        """Return a new sensor for a program's scans. One that is not expected ends after a long silence."""

    @abstractmethod
    def watch_unplaced(
        self, cameras: Mapping[str, MayBeUnplaced]
    ) -> Callable[[], Iterator[ProblemFinding]]:
        """Return a function that yields a problem for each of these cameras whose objects the model misses."""
