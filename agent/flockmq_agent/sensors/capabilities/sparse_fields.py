"""The protocol for sensors whose readings gain a field only once there has been something to count."""

from typing import Protocol, runtime_checkable

__all__ = ["DynamicFieldSensor"]


@runtime_checkable
class DynamicFieldSensor(Protocol):
    """A sensor whose readings lack some fields after a restart, so that alerts on them would never end. Optional."""

    def keep_field(self, reading: str, field: str) -> None:
        """Report a field from now on, if it may belong to this sensor. Called for each active alert about a number."""
