"""The payload with a device's resources, and what it runs for others."""

from typing import Annotated

import msgspec
from msgspec import Meta

from flockmq_agent.contract.limits import (
    RELEASE_CHARACTERS_MAX,
    RULES_MAX,
    RUNTIME_CHARACTERS_MAX,
    SENSOR_STATE_CHARACTERS_MAX,
    SENSORS_MAX,
    SERVED_MAX,
)
from flockmq_agent.contract.payloads.base import (
    AtMs,
    DurationMs,
    Id,
    Megabytes,
    Payload,
    Sha256,
    Version,
)
from flockmq_agent.contract.payloads.problem import PROBLEMS_SENT_MAX, Problem

__all__ = ["Offer", "Resources"]


class Offer(msgspec.Struct, frozen=True, gc=False):
    """A model, or a stage of one, that a device runs for others."""

    id: Sha256
    """The digest of the first file in its manifest, under which devices ask for it."""
    name: Id
    """The model, or `{model}-{stage}`."""
    version: Version
    ms: DurationMs
    """Usual time of an inference."""
    waiting: Annotated[int, Meta(ge=0, le=10_000)]
    """Requests that wait or run."""


class Resources(Payload, frozen=True, omit_defaults=True):
    """Resources that a device uses and offers."""

    cpu_percent: Annotated[float, Meta(ge=0, le=100_000)]
    """Percent of one core, inference worker included."""
    rss_mb: Megabytes
    """Resident memory, worker included, in units of 10**6 bytes."""
    loop_lag_ms: DurationMs
    """The event loop's greatest delay in the last interval."""
    temperature_c: Annotated[float, Meta(ge=-100, le=200)] | None
    """Temperature of the processor, degrees Celsius; null without a sensor."""
    at_ms: AtMs
    """Wall time of the writer, milliseconds since 1970."""
    cores: Annotated[int, Meta(ge=0, le=10_000)] = 0
    """Processors; 0 unless the device shares its workers, as all that follow."""
    memory_free_mb: Megabytes = 0.0
    """Memory that is available."""
    accelerators: Annotated[
        tuple[Annotated[str, Meta(max_length=32)], ...], Meta(max_length=8)
    ] = ()
    """What its models run on besides the processor."""
    battery_percent: Annotated[float, Meta(ge=0, le=100)] | None = None
    """Charge; null without a battery."""
    serves: Annotated[tuple[Offer, ...], Meta(max_length=SERVED_MAX)] = ()
    """What it runs for others."""
    release: Annotated[str, Meta(max_length=RELEASE_CHARACTERS_MAX)] = ""
    """The release of flockmq that it runs."""
    runtime: Annotated[str, Meta(max_length=RUNTIME_CHARACTERS_MAX)] = ""
    """What its own model runs on; empty without a model."""
    sensors: Annotated[
        dict[Id, Annotated[str, Meta(max_length=SENSOR_STATE_CHARACTERS_MAX)]],
        Meta(max_length=SENSORS_MAX),
    ] = msgspec.field(default_factory=dict)
    """The state of each sensor, `delivering` if all is well. One without a name is called `sensor`."""
    rules: Annotated[tuple[Id, ...], Meta(max_length=RULES_MAX)] = ()
    """The names of its rules. The first living device that has a rule acts for all."""
    problems: Annotated[tuple[Problem, ...], Meta(max_length=PROBLEMS_SENT_MAX)] = ()
    """What is wrong with it, the worst first."""
