"""The payloads of what devices count."""

from typing import Annotated

from msgspec import Meta

from flockmq_agent.contract.limits import REPLICAS_MAX
from flockmq_agent.contract.payloads.base import AtMs, Payload, Tally

__all__ = ["Count", "Hourly"]


class Count(Payload, frozen=True):
    """One device's replica of a counter; a message replaces the one before."""

    replicas: Annotated[
        dict[Annotated[str, Meta(pattern=r"^(0|[1-9][0-9]{0,9})\Z")], tuple[Tally, Tally]],
        Meta(max_length=REPLICAS_MAX),
    ]
    """Incarnation to (sum of increments, sum of decrements); earlier incarnations may be added together."""


class Hourly(Payload, frozen=True):
    """How many a device has counted in an hour, with noise. No hour has two values."""

    from_ms: AtMs
    """When the hour began, milliseconds since 1970."""
    count: Tally
    noise: Annotated[float, Meta(ge=0, le=1e7)]
    """By how much the count is usually wrong."""
