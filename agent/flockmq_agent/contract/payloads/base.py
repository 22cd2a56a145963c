"""The base class of typed payloads, and the ranges that several of them share."""

from typing import Annotated, Final, TypeAlias

import msgspec
from msgspec import Meta

from flockmq_agent.contract.limits import AT_MS_MAX, COUNT_MAX
from flockmq_broker.api.topics import INCARNATION_MAX

# Patterns end in \Z since $ would let a newline follow.
Id: TypeAlias = Annotated[str, Meta(pattern=r"^[a-z0-9-]{1,32}\Z")]
AtMs: TypeAlias = Annotated[int, Meta(ge=0, le=AT_MS_MAX)]
Incarnation: TypeAlias = Annotated[int, Meta(ge=0, le=INCARNATION_MAX)]
NonNegativeInt: TypeAlias = Annotated[int, Meta(ge=0, le=COUNT_MAX)]
Version: TypeAlias = Annotated[str, Meta(min_length=1, max_length=32)]
Sha256: TypeAlias = Annotated[str, Meta(pattern=r"^[0-9a-f]{64}\Z")]
DURATION_MS_MAX: Final = 3_600_000
"""The longest delay or age in a payload: an hour."""
DurationMs: TypeAlias = Annotated[float, Meta(ge=0, le=DURATION_MS_MAX)]
SensorSecond: TypeAlias = Annotated[float, Meta(ge=0, le=1e9)]
Megabytes: TypeAlias = Annotated[float, Meta(ge=0, le=1e9)]
_NESTED: Final = (dict, list)


class Payload(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """Base class of the payload types."""


def is_deeper(value: object, levels: int) -> bool:
    """Return whether objects and arrays are nested deeper than `levels`."""
    level = [value]
    for _ in range(levels):
        parts = [
            container.values() if isinstance(container, dict) else container
            for container in level
            if isinstance(container, _NESTED)
        ]
        level = [part for children in parts for part in children if isinstance(part, _NESTED)]
        if not level:
            return False
    return isinstance(level[0], _NESTED)
