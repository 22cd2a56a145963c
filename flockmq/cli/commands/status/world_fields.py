"""Lenient types for the fields of a world (`world/summaries/current_values.py`) that `status --world` and `top` show.

Missing fields are treated as empty, and ranges are not checked, so the world of any release can be shown. The strict
payload types would reject the whole world because of a single field.
"""

from typing import Any

import msgspec


class ObstacleView(msgspec.Struct, frozen=True):
    """An obstacle."""

    device: str
    id: str
    kind: str = ""
    approach: str = ""
    distance_m: float = 0.0
    x_m: float | None = None
    y_m: float | None = None
    frame: str = ""


class ObjectView(msgspec.Struct, frozen=True):
    """An object on a floor."""

    id: str
    kind: str = ""
    x_m: float = 0.0
    y_m: float = 0.0
    vx_mps: float = 0.0
    vy_mps: float = 0.0
    error_m: float = 0.0
    age_ms: float = 0.0
    observers: tuple[str, ...] = ()
    distance_m: float | None = None
    obstacle: str = ""


class ZoneView(msgspec.Struct, frozen=True):
    """A zone on a floor."""

    watched: bool = False
    only_kinds: tuple[str, ...] = ()
    kinds: dict[str, int] = {}


class FloorView(msgspec.Struct, frozen=True):
    """The objects, zones and devices in one frame."""

    objects: tuple[ObjectView, ...] = ()
    zones: dict[str, ZoneView] = {}
    poses: dict[str, tuple[float, float, float]] = {}


class ReportedReading(msgspec.Struct, frozen=True):
    """A reading of a sensor."""

    values: dict[str, Any] = {}
    age_ms: float = 0.0


class ResourcesView(msgspec.Struct, frozen=True):
    """A device's resource usage, software and sensor states."""

    cpu_percent: float | None = None
    rss_mb: float | None = None
    release: str = ""
    runtime: str = ""
    sensors: dict[str, str] = {}
    """The state of each sensor, by name."""


class RunningView(msgspec.Struct, frozen=True):
    """The state of a model on a device."""

    state: str = ""
    running: str | None = None
    """The running version."""


class InferenceView(msgspec.Struct, frozen=True):
    """The latest inference result of a model on a device."""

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
    """`up`, `lost`, `stopped` or `unheard`: see `flockmq_agent.world.snapshot`."""
    resources: ResourcesView = ResourcesView()
    models: dict[str, RunningView] = {}
    inferences: dict[str, InferenceView] = {}
    measurements: dict[str, ReportedReading] = {}
    readings: dict[str, dict[str, Any]] = {}
    """Readings of junctions and cameras. Each has `age_ms` among its fields."""
    reading_names: dict[str, str] = {}
    """The names behind the derived ids of readings."""
    links: dict[str, LinkView] = {}
    """The device's links, by neighbour."""


class AlertView(msgspec.Struct, frozen=True):
    """The newest alert of a rule about a value."""

    rule: str
    device: str
    name: str
    state: str = ""
    value: Any = None
    limit: str = ""
    typed_name: str = ""


class HourlyView(msgspec.Struct, frozen=True):
    """An hourly count of a device."""

    device: str
    name: str
    from_ms: int = 0
    count: int = 0
    noise: float = 0.0


class TableView(msgspec.Struct, frozen=True):
    """A table's number of records, and its first ones by key."""

    size: int = 0
    first: dict[str, Any] = {}


class WorldView(msgspec.Struct, frozen=True):
    """The part of a device's world that is shown."""

    device: str
    site: str
    devices: dict[str, DeviceView] = {}
    obstacles: tuple[ObstacleView, ...] = ()
    floors: dict[str, FloorView] = {}
    counts: dict[str, int] = {}
    hourly: tuple[HourlyView, ...] = ()
    tasks: dict[str, tuple[str, ...]] = {}
    tables: dict[str, TableView] = {}
    alerts: tuple[AlertView, ...] = ()
    agents: dict[str, str] = {}
    settings: dict[str, Any] = {}
    retained: dict[str, Any] = {}
    """The retained values that the device's models and rules read."""
