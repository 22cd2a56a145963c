"""Optional protocols that a sensor implements to get more from its device."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol, runtime_checkable

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping
    from pathlib import Path

    from flockmq_agent.contract.payloads.resources import ModelUse
    from flockmq_agent.core.optional_names.fleet_models import FleetModels
    from flockmq_agent.core.problems.finding import ProblemFinding


@runtime_checkable
class AsksOthers(Protocol):
    """A sensor that uses the fleet's shared models. Optional."""

    def use(self, models: FleetModels) -> None:
        """Receive the shared models' client. Called once before `observations`, if device.toml has [ask] or [share]."""


@runtime_checkable
class Commissioned(Protocol):
    """A camera, which remembers its view, and whose geometry a setting may override. Optional."""

    def install(self, state: Path, *, moves: bool, targets: Collection[str] = ()) -> None:
        """Receive the state folder, whether the device moves, and the remembered classes in the camera's own words.

        This is called once before `observations`.
        """

    def override_options(self, values: Mapping[str, Any]) -> None:
        """See `ApplyOverride`."""


@runtime_checkable
class CountsObjects(Protocol):
    """A camera. Its reading counts what it sees, which does not show that its scans reach the floor. Optional."""

    def counting_reading(self) -> str:
        """Return the name of that reading."""


@runtime_checkable
class MayBeBlind(CountsObjects, Protocol):
    """A camera that knows when its scans and readings are no evidence. Optional."""

    def report_blindness_to(self, report: Callable[[str], None]) -> None:
        """Call `report` now and at each change, with a word such as `dark`, or an empty one while the camera sees."""


@runtime_checkable
class DropsReadings(Protocol):
    """A sensor whose queue may overflow. Optional."""

    def report_drops_to(self, report: Callable[[str, int], None]) -> None:
        """Call `report` with the name and the number of dropped readings, just before yielding the next one."""


@runtime_checkable
class FindsProblems(Protocol):
    """A sensor that may deliver and yet have a problem, which `flockmq status` should list. Optional."""

    def find_problems(self) -> Iterable[ProblemFinding]:
        """Return the present problems. Called about once a second."""


@runtime_checkable
class HasDetector(Protocol):
    """A camera whose detector the live page names. Optional."""

    def describe_detector(self) -> ModelUse:
        """Return the detector's name, and where it runs."""


@runtime_checkable
class KnowsFrame(Protocol):
    """A sensor that converts positions to the floor's frame. Optional."""

    def take_frame(self, frame: str) -> None:
        """Receive the frame's name. Called once before `observations`, if device.toml has [floor]."""


@runtime_checkable
class MayBeUnplaced(Protocol):
    """A camera, whose objects reach the map only if it knows where it looks. Optional."""

    def unplaced_kinds(self) -> Collection[str]:
        """Return the kinds that it detects without a place on the map."""


@runtime_checkable
class DynamicFieldSensor(Protocol):
    """A sensor whose readings lack some fields after a restart, so that alerts on them would never end. Optional."""

    def keep_field(self, reading: str, field: str) -> None:
        """Report a field from now on, if it may belong to this sensor. Called for each active alert about a number."""
