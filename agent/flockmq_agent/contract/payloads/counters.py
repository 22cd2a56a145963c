"""The payloads of counters: `Count`, `SupersededCount` and `Hourly`."""

from typing import Annotated

from msgspec import Meta, Struct, field

from flockmq_agent.contract.limits import REPLICAS_MAX
from flockmq_agent.contract.payloads.base import AtMs, Id, NonNegativeInt, Payload
from flockmq_agent.contract.typed_names import TypedName

StartId = Annotated[int, Meta(ge=0, le=2**63 - 1)]


class CountReset(Struct, frozen=True, omit_defaults=True):
    """The last `set` that a device has applied to a counter (`world/crdt/resets.py`)."""

    clock: StartId
    total: NonNegativeInt
    seen: Annotated[
        tuple[tuple[Id, StartId, StartId, NonNegativeInt, NonNegativeInt], ...],
        Meta(max_length=3 * REPLICAS_MAX),
    ]
    """What the reset replaces, in about two entries for each contribution. An entry has the device, a first and a last
    start, and their two sums."""
    below_zero: NonNegativeInt = 0
    """Is subtracted from `total`, which is never negative in stored contributions."""


class Count(Payload, frozen=True, omit_defaults=True):
    """One device's replica of a counter. Each message replaces the previous one."""

    replicas: Annotated[
        dict[
            Annotated[str, Meta(pattern=r"^(0|[1-9][0-9]{0,9})\Z")],
            tuple[NonNegativeInt, NonNegativeInt],
        ],
        Meta(max_length=REPLICAS_MAX),
    ]
    """Maps an incarnation to (sum of increments, sum of decrements). Earlier incarnations may be summed into one."""
    starts: Annotated[
        dict[StartId, tuple[NonNegativeInt, NonNegativeInt]], Meta(max_length=REPLICAS_MAX)
    ] = field(default_factory=dict)
    """How much of `replicas` each of the device's last starts has counted (`world/crdt/contributions.py`)."""
    folded_until: StartId = 0
    """The id of the last start that `starts` no longer lists."""
    folded_from: StartId = 0
    """The id of the first start that `starts` no longer lists; 0 if it is unknown."""
    reset: CountReset | None = None
    typed_name: TypedName = ""


class SupersededCount(Count, frozen=True):
    """A contribution with counts that its device's newest `Count` lacks. Others retain it on `outdone-count/`."""


class Hourly(Payload, frozen=True):
    """A device's count for one hour, with noise added. An hour is never published with two different values."""

    from_ms: AtMs
    """When the hour began, milliseconds since 1970."""
    count: NonNegativeInt
    noise: Annotated[float, Meta(ge=0, le=1e7)]
    """The typical error of `count` due to the noise."""
