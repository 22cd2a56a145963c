"""The payload of a road junction's sensor."""

from collections.abc import Sequence
from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from flockmq_agent.contract.payloads.base import AtMs, Payload, SensorSecond

__all__ = ["APPROACHES", "JunctionReading", "reading_of_counts"]

APPROACHES: Final = 4
"""Roads that lead into a junction."""

Vehicles: TypeAlias = Annotated[
    tuple[Annotated[int, Meta(ge=0, le=10_000)], ...], Meta(max_length=8)
]


class JunctionReading(Payload, frozen=True):
    """One second of a junction, as its camera and signal head measure it."""

    tick_s: SensorSecond
    """Second of the sensor's clock, or of the trace."""
    phase: Annotated[int, Meta(ge=0, le=255)]
    """Signal phase."""
    standing: Vehicles
    """Standing vehicles per approach."""
    vehicles: Vehicles
    """Vehicles in view per approach."""
    speed_mps: Annotated[tuple[Annotated[float, Meta(ge=0, le=1_000)], ...], Meta(max_length=8)]
    """Mean speed of the vehicles per approach, metres per second."""
    at_ms: AtMs
    """Wall time of the writer, milliseconds since 1970."""


def reading_of_counts(
    tick_s: float,
    standing: Sequence[int],
    in_view: Sequence[int],
    at_ms: int,
    speed_mps: Sequence[float] = (),
) -> JunctionReading:
    """Return the reading of a camera that counts per approach, without a signal phase."""
    return JunctionReading(
        tick_s=tick_s,
        phase=0,
        standing=tuple(standing),
        vehicles=tuple(in_view),
        speed_mps=tuple(speed_mps),
        at_ms=at_ms,
    )
