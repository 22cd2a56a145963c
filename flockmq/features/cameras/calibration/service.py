"""The call by which the command line and the page follow a camera's self-calibration. It changes no setting."""

from typing import Annotated, Any, Final

import msgspec

SERVICE: Final = "flockmq-calibrate"


class CalibrationRequest(msgspec.Struct, frozen=True):
    """Asks how far a calibration is. The caller repeats it about once a second."""

    sensor: Annotated[str, msgspec.Meta(max_length=64)] = ""
    """The camera's name; empty for the device's only one."""
    start: bool = False
    """Whether to begin anew."""


class Proposal(msgspec.Struct, frozen=True):
    """A calibration that an operator may save."""

    floor: tuple[tuple[float, float, float, float], ...]
    delay_ms: int
    error_m: float
    """The predicted error, relative to the other observers."""
    position: tuple[float, float, float]
    """The camera's x, y and height in metres."""

    @property
    def values(self) -> dict[str, Any]:
        """The keys of the camera's setting."""
        return {"floor": self.floor, "delay_ms": self.delay_ms}

    def __str__(self) -> str:
        x, y, height = self.position
        return (
            f"the camera is at x = {x:z.1f}, y = {y:z.1f}, and {height:.1f} m high; its delay is {self.delay_ms} ms, "
            f"and its error about {self.error_m:.2f} m on top of that of the other observers"
        )


class CalibrationProgress(msgspec.Struct, frozen=True):
    """The answer to a `CalibrationRequest`."""

    sensor: str
    text: str
    """What is missing and what to do, or a description of the proposal."""
    seconds: int = 0
    """How long the camera has watched."""
    is_over: bool = False
    proposal: Proposal | None = None
