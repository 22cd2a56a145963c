"""The payloads of counters: `Count` and `Hourly`."""

from typing import Annotated

from msgspec import Meta

from flockmq_agent.contract.limits import REPLICAS_MAX
from flockmq_agent.contract.payloads.base import AtMs, Payload, Tally

__all__ = ["Count", "Hourly"]


class Count(Payload, frozen=True):
    """One device's replica of a counter. Each message replaces the previous one."""

    replicas: Annotated[
        dict[Annotated[str, Meta(pattern=r"^(0|[1-9][0-9]{0,9})\Z")], tuple[Tally, Tally]],
        Meta(max_length=REPLICAS_MAX),
    ]
    """Maps an incarnation to (sum of increments, sum of decrements). Earlier incarnations may be summed into one."""


class Hourly(Payload, frozen=True):
    """A device's count for one hour, with noise added. An hour is never published with two different values."""

    from_ms: AtMs
    """When the hour began, milliseconds since 1970."""
    count: Tally
    noise: Annotated[float, Meta(ge=0, le=1e7)]
    """The typical error of `count` due to the noise."""
