"""Sensors whose readings only have a field once there was something to count."""

from typing import Protocol, runtime_checkable

__all__ = ["ForgetsFields"]


@runtime_checkable
class ForgetsFields(Protocol):
    """A sensor whose readings lack fields after a restart, so that an alert about one would never end. Optional."""

    def keep_field(self, reading: str, field: str) -> None:
        """Give a field from now on, if it may be one of this sensor. Called for each alert about a number."""
