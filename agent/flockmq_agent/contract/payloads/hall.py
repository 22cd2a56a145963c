"""`HallPlan`: the value of the setting that holds a frame's hall. The hall's file has the same keys."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from flockmq_agent.contract.payloads.floor import Frame
from flockmq_agent.contract.text.names import as_id, short_hash

HALL_PREFIX: Final = "flockmq-hall-"
FRAME_CHARACTERS_MAX: Final = 32 - len(HALL_PREFIX)
"""What the name of a setting leaves for the frame."""

Outline = tuple[tuple[float, float], ...]


class SolidPlan(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """An entry of `solid` that has a height."""

    outline: Outline
    """The corners, in metres."""
    height_m: float | None = None
    """The height with the highest load. An observer that is higher sees over it. Default: up to the ceiling."""


class HallPlan(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The file of `flockmq hall set`: the walls, shelves and zones of one frame, for all devices of a site."""

    frame: Frame = "map"
    """The frame's name, as in `[floor]`."""
    walls: Outline | None = None
    """The outer walls. If absent, each device keeps the `walls` of its `[floor]`. A corner of a shelf or a zone
    may lie 1 m outside of it."""
    solid: tuple[Outline | SolidPlan, ...] | None = None
    """Shelves, pillars and partitions. If absent, each device keeps the `solid` of its `[floor]`."""
    zones: dict[str, Outline] = msgspec.field(default_factory=dict)
    """Polygons by name. They replace the zones of that name that devices define."""
    size_max_m: Annotated[float, Meta(ge=1, le=1e5)] = 500.0
    """The maximum width of the floor plan. A larger one is refused, since it is probably not in metres. So is one whose
    narrowest solid is wider than 4 % of this. flockmq cannot distinguish feet from metres, so check the size that the
    command prints."""


def hall_setting(frame: str) -> str:
    """Return the name of the setting with a frame's hall. Each frame has another one."""
    name = as_id(frame)
    if name != frame or len(name) > FRAME_CHARACTERS_MAX:
        digest = short_hash(frame)
        name = f"{name[: FRAME_CHARACTERS_MAX - len(digest) - 1]}-{digest}"
    return f"{HALL_PREFIX}{name}"
