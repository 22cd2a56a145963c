"""The reading of a road junction, which is the only reading whose fields the topic contract defines.

Devices of every release reject a reading that has all these fields with invalid values (topics.md), so the type belongs
to the contract. The application that uses it is `features/junctions`.
"""

from collections.abc import Mapping
from typing import Annotated, Any, Final, TypeAlias

import msgspec
from msgspec import Meta

from flockmq_agent.contract.payloads.base import AtMs, Payload, SensorSecond
from flockmq_agent.contract.text.typed_values import whole_numbers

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


JUNCTION_FIELDS: Final = frozenset(JunctionReading.__struct_fields__)


def is_junction(fields: Mapping[str, Any]) -> bool:
    """Return whether a reading has all fields of a `JunctionReading`."""
    return fields.keys() >= JUNCTION_FIELDS


def as_junction(fields: Mapping[str, Any]) -> JunctionReading | None:
    """Return a valid reading, such as one from the world, as a `JunctionReading`; None if it is another kind."""
    if not is_junction(fields):
        return None
    junction_fields = {name: fields[name] for name in JUNCTION_FIELDS}
    try:
        return msgspec.convert(junction_fields, JunctionReading)
    except msgspec.ValidationError:  # a user's program may write the integer 4 as 4.0
        return msgspec.convert(whole_numbers(junction_fields), JunctionReading)
