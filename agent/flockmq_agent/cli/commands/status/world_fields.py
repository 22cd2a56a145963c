"""The fields of a device's world (`flockmq_agent/world/current_values.py`) that `flockmq status --world` and `top` show.

Missing ones count as empty, and no value has a range, so the world of any release can be shown. The types of payloads
would refuse all of it for one field.
"""

from typing import Any

import msgspec

__all__ = ["DeviceView", "LinkView", "WorldView"]


class ObstacleView(msgspec.Struct, frozen=True):
    """An obstacle."""

    device: str
    id: str
    kind: str = ""
    approach: str = ""
    distance_m: float = 0.0


class ReadingView(msgspec.Struct, frozen=True):
    """A reading of a sensor."""

    values: dict[str, Any] = {}
    age_ms: float = 0.0


class ResourcesView(msgspec.Struct, frozen=True):
    """What a device uses."""

    cpu_percent: float | None = None
    rss_mb: float | None = None
    release: str = ""
    runtime: str = ""
    sensors: dict[str, str] = {}
    """By name: the state."""


class RunningView(msgspec.Struct, frozen=True):
    """The state of a model on a device."""

    state: str = ""
    running: str | None = None
    """The version."""


class InferenceView(msgspec.Struct, frozen=True):
    """The latest decision of a model on a device."""

    version: str = ""
    forecast: tuple[float, ...] = ()
    """The first numbers of the model's outputs."""
    outputs: dict[str, Any] = {}
    """All outputs by name."""
    latency_ms: float = 0.0
    age_ms: float = 0.0


class LinkView(msgspec.Struct, frozen=True):
    """A link, as one of its devices has published it."""

    state: str = ""
    rtt_ms: float | None = None
    age_ms: float = 0.0


class DeviceView(msgspec.Struct, frozen=True):
    """A device of the fleet."""

    alive: bool = False
    state: str = ""
    """`up`, `lost`, `stopped` or `unheard`: see `agent.world.snapshot`."""
    resources: ResourcesView = ResourcesView()
    models: dict[str, RunningView] = {}
    inferences: dict[str, InferenceView] = {}
    measurements: dict[str, ReadingView] = {}
    readings: dict[str, dict[str, Any]] = {}
    """Those of junctions and cameras, with their `age_ms` among the fields."""
    links: dict[str, LinkView] = {}
    """By neighbour."""


class AlertView(msgspec.Struct, frozen=True):
    """The newest alert of a rule about a value."""

    rule: str
    device: str
    name: str
    state: str = ""
    value: Any = None


class HourlyView(msgspec.Struct, frozen=True):
    """What a device has counted in an hour."""

    device: str
    name: str
    from_ms: int = 0
    count: int = 0
    noise: float = 0.0


class WorldView(msgspec.Struct, frozen=True):
    """The part of a device's world that is shown."""

    device: str
    site: str
    devices: dict[str, DeviceView] = {}
    obstacles: tuple[ObstacleView, ...] = ()
    counts: dict[str, int] = {}
    hourly: tuple[HourlyView, ...] = ()
    tasks: dict[str, tuple[str, ...]] = {}
    alerts: tuple[AlertView, ...] = ()
