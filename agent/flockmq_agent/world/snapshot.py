"""An immutable view of the world.

It consists of the frozen parts of `agent.world.view`, so creating one only costs what has changed since the last.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from flockmq_agent.contract.messages import (
    Alert,
    Hourly,
    Inference,
    JunctionReading,
    Lesson,
    Link,
    Model,
    ModelStatus,
    Obstacle,
    Resources,
    Status,
)
from flockmq_agent.world.liveness import PeerLiveness
from flockmq_agent.world.view import Heard

__all__ = ["Heard", "Seen", "Snapshot"]


class Seen(msgspec.Struct, frozen=True, gc=False):
    """An obstacle that is present."""

    device: str
    """The observer."""
    obstacle: str
    """The observer's id for it."""
    event: Obstacle
    clock: int
    """The observer's hybrid logical clock at the event's publish."""


class Snapshot(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """What a device knows of the fleet at one moment. It never changes.

    A `Heard` value has a `message` and its time of arrival, `heard_ns`; a `Seen` obstacle has an `event`. The fields of
    these messages are in `flockmq_agent/contract/messages.py`. Times are those of `time.monotonic_ns()`.
    """

    site: str
    device: str
    """The device that knows this; empty if it is of another site."""
    newest_ns: int | None
    """When the newest message was applied; None if there was none."""
    patience_factor: int
    """The factor of all time-outs: 1 if this device is on time, more if it is too busy to hear others in time."""
    peers: Mapping[str, PeerLiveness]
    """Other devices with a heartbeat that have not published `down`."""
    status: Mapping[str, Status]
    """By device: what it has published of itself, or a neighbour of a lost one."""
    obstacles: Mapping[tuple[str, str], Seen]
    """By (device, id): those that are there now."""
    models: Mapping[str, Model]
    """By name: the versions that an operator has published."""
    counts: Mapping[str, int]
    """By name: the total over all devices."""
    hourly: Mapping[tuple[str, str], Hourly] = {}
    """By (device, name): what it has counted in its last hour, with noise."""
    tasks: Mapping[str, frozenset[str]]
    """By name of the set: its tasks."""
    model_status: Mapping[tuple[str, str], ModelStatus]
    """By (device, name): which version it runs, and why not the newest."""
    all_readings: Mapping[tuple[str, str], Heard[Mapping[str, Any]]] = {}
    """By (device, name): the newest reading of each sensor with all its fields, as decoded JSON objects."""
    inferences: Mapping[tuple[str, str], Heard[Inference]]
    """By (device, model): its latest results."""
    resources: Mapping[str, Heard[Resources]]
    """By device: processor time, memory, temperature and battery."""
    links: Mapping[tuple[str, str], Heard[Link]]
    """By (device, neighbour): round trip and traffic."""
    alerts: Mapping[tuple[str, str, str], Heard[Alert]] = {}
    """By (rule, device, name): the newest alert about each value."""
    readings: Mapping[tuple[str, str], Heard[JunctionReading]]
    """Of `all_readings`, those of the recorded road junctions and of cameras."""
    measurements: Mapping[tuple[str, str], Heard[Mapping[str, Any]]] = {}
    """The others."""
    lessons: Mapping[tuple[str, str], Lesson] = {}
    """By (device, model): what people have taught that device."""

    settings: Mapping[str, Any] = {}
    """By name: what an operator has set for all devices with `flockmq setting`."""

    def age_ns(self, now_ns: int) -> int | None:
        """Return the time since the newest message was applied; None if there was none."""
        return None if self.newest_ns is None else now_ns - self.newest_ns

    def alive(self, now_ns: int) -> tuple[str, ...]:
        """Return the other devices that are alive, sorted."""
        factor = self.patience_factor
        return tuple(
            sorted(name for name, peer in self.peers.items() if peer.is_alive(now_ns, factor))
        )

    def states(self, now_ns: int) -> dict[str, str]:
        """Return the state of each known device.

        It is `up`, `lost` if it does not answer, `stopped` if it said so, or `unheard` if it was up before this device
        started.
        """
        states = {"up": "unheard", "down": "stopped", "lost": "lost"}
        found = {name: states[status.state] for name, status in self.status.items()}
        factor = self.patience_factor
        for name, peer in self.peers.items():
            found[name] = "up" if peer.is_alive(now_ns, factor) else "lost"
        if self.device:
            found[self.device] = "up"
        return found
