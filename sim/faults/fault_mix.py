"""The mix of faults in a run. Each seed draws its own (swarm testing).

A run with all faults hides what happens when one is missing, so each kind is left out of about half of the seeds. Rates
are per second and fleet. The ranges follow TigerBeetle's simulator, shortened to the length of a run.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass, replace
from typing import TYPE_CHECKING, Any, Final

from flockmq_broker.mesh.limits import FLOODED_DEVICES_MAX
from flockmq_broker.mesh.link.link_role import NEUTRAL, UNKNOWN, WIRED, WIRELESS

if TYPE_CHECKING:
    from random import Random

__all__ = ["KINDS", "FaultMix", "draw", "draw_media", "kinds_of", "pick"]

KINDS: Final = (
    "latency",
    "clog",
    "partition",
    "restart",
    "clock",
    "hub",
    "tight",
    "burst",
    "leaves",
)


@dataclass(frozen=True, slots=True)
class FaultMix:
    """The faults of one run. Zero and False turn a kind off."""

    latency_min_ms: float = 1.0
    latency_more_ms: float = 2.0
    clogs_per_s: float = 0.0
    clog_ms: float = 0.0
    capacity_bytes: int = 0
    """The capacity of every path; 0 for the capacity of a healthy path."""
    partitions_per_s: float = 0.0
    partition_ms: float = 0.0
    asymmetric: float = 0.0
    """Share of the partitions in which one direction still works."""
    silent: float = 0.0
    """Share of the two-way partitions in which no socket reports the failure."""
    restarts_per_s: float = 0.0
    down_ms: float = 0.0
    power: float = 0.0
    """Share of the crashes that are power cuts."""
    disk: float = 0.0
    """Share of the crashes that lose the disk."""
    mid_turn: float = 0.0
    """Share of the crashes in the middle of a turn."""
    clocks_per_s: float = 0.0
    hubs: float = 0.0
    """Share of the links that lead through a third-party broker."""
    hub_loss: float = 0.0
    hub_duplicate: float = 0.0
    hub_reorder: float = 0.0
    tight: bool = False
    """Whether all limits of the mesh are so small that they are reached."""
    burst: int = 1
    """The maximum number of messages published at a time."""
    wireless: float = 0.0
    """Share of the devices that are wireless. Most others then say that they are wired."""

    def as_dict(self) -> dict[str, Any]:
        """Return the mix for a report."""
        return asdict(self)


def draw(random: Random, kinds: list[str] | None = None) -> FaultMix:
    """Draw the mix of a seed; with `kinds`, exactly these kinds.

    All values are drawn before kinds are left out, so that a kind behaves the same with and without the others.
    """
    full = FaultMix(
        latency_min_ms=random.uniform(0, 30),
        latency_more_ms=random.uniform(1, 60),
        clogs_per_s=random.uniform(0.1, 2),
        clog_ms=random.uniform(50, 3_000),
        capacity_bytes=random.choice([2_000, 8_000, 64_000]),
        partitions_per_s=random.uniform(0.05, 1),
        partition_ms=random.uniform(100, 4_000),
        asymmetric=random.random(),
        silent=random.random(),
        restarts_per_s=random.uniform(0.05, 0.8),
        down_ms=random.uniform(20, 3_000),
        power=random.choice([0.0, 0.3]),
        disk=random.choice([0.0, 0.0, 0.2]),
        mid_turn=random.choice([0.0, 0.3]),
        clocks_per_s=random.uniform(0.1, 1),
        hubs=random.uniform(0.1, 1),
        hub_loss=random.uniform(0, 0.3),
        hub_duplicate=random.uniform(0, 0.5),
        hub_reorder=random.uniform(0, 0.3),
        tight=True,
        burst=random.randint(2, 60),
        wireless=0.4,
    )
    drawn = [kind for kind in KINDS if random.random() < 0.5]
    return pick(full, drawn if kinds is None else kinds)


def draw_media(random: Random, devices: list[str], wireless: float) -> dict[str, int]:
    """Return each device's medium, for a share of wireless ones. One in ten states none."""
    if not wireless and len(devices) > FLOODED_DEVICES_MAX:  # so that links can be redundant
        return {name: random.choices((NEUTRAL, UNKNOWN), (0.9, 0.1))[0] for name in devices}
    weights = (wireless, 0.9 - wireless, 0.1) if wireless else (0, 0, 1)
    return {name: random.choices((WIRELESS, WIRED, UNKNOWN), weights)[0] for name in devices}


def pick(full: FaultMix, kinds: list[str]) -> FaultMix:
    """Return a mix with only these kinds."""
    fields: dict[str, tuple[str, ...]] = {
        "latency": ("latency_min_ms", "latency_more_ms"),
        "clog": ("clogs_per_s", "clog_ms", "capacity_bytes"),
        "partition": ("partitions_per_s", "partition_ms", "asymmetric", "silent"),
        "restart": ("restarts_per_s", "down_ms", "power", "disk", "mid_turn"),
        "clock": ("clocks_per_s",),
        "hub": ("hubs", "hub_loss", "hub_duplicate", "hub_reorder"),
        "tight": ("tight",),
        "burst": ("burst",),
        "leaves": ("wireless",),
    }
    chosen = {name: getattr(full, name) for kind in kinds for name in fields[kind]}
    return replace(FaultMix(), **chosen)


def kinds_of(mix: FaultMix) -> list[str]:
    """Return the kinds that a mix contains."""
    nothing = FaultMix()
    return [kind for kind in KINDS if pick(mix, [kind]) != nothing]
