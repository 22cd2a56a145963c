"""Translates a `[[command]]` of any release into what the decision takes."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from flockmq.features.hall.decision.curve import Curve
from flockmq.features.hall.decision.settings import Settings, Watched
from flockmq_agent.contract.payloads.floor import kind_name
from flockmq_agent.world.floor.ground import EVERYWHERE, Need, Sector
from flockmq_agent.world.values.floor_values import FloorField
from flockmq_agent.world.values.paths import parse_path

if TYPE_CHECKING:
    from flockmq_agent.core.config.tables.floor import FloorConfig
    from flockmq_agent.core.optional_names.commands import ModelCommandConfig


def settings_of(config: ModelCommandConfig, floor: FloorConfig | None, device: str) -> Settings:
    """Return the settings of a command that has been checked, and filled in for its device."""
    watched = None
    if config.watched and floor is not None:
        reach = config.watched.reach
        watched = Watched(
            floor.frame,
            Sector(config.watched.range_m, config.watched.view_deg),
            frozenset(map(kind_name, config.watched.kinds)),
            floor.body.radius_m if floor.body else 0.0,
            config.curve if reach is True else reach or (),
        )
    return Settings(
        fallback=config.fallback,
        age_ns=config.age_max_ms * 1_000_000,
        safe=config.safe or None,
        low=-math.inf if config.min is None else config.min,
        high=math.inf if config.max is None else config.max,
        rise_per_s=config.rise_per_s or math.inf,
        source="the curve" if config.curve else "the model",
        pose=f"{device}/{floor.pose_reading}" if floor and floor.pose_reading else "",
        watched=watched,
    )


def curve_of(config: ModelCommandConfig) -> Curve:
    """Return the curve of a command that has one."""
    source, range_m = config.input, config.curve[-1][0]
    assert source is not None
    if isinstance(source, str):
        path = parse_path(source)
        assert path.floor_field is not None
        sector = Sector(range_m) if path.floor_field.measure == "distance_m" else EVERYWHERE
        return Curve(
            config.curve, path.floor_field, path.floor_field.need(path.name, sector), source
        )
    kinds = frozenset(map(kind_name, source.nearest))
    name = f"distance to the nearest {' or '.join(sorted(kinds)) or 'object'}"
    need = Need("", Sector(range_m, source.view_deg), kinds)
    return Curve(config.curve, FloorField("", "", "distance_m"), need, name)
