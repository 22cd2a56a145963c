"""Decides what a robot's streaming model does when it is due between two poses. This module does no I/O.

A recurrent policy is trained with one step for each observation. A model that reads the floor also runs for changes of
the map, and on a timer. If those runs advanced its state, its memory would depend on what other robots report.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flockmq_agent.inference.local.field_inputs import ValueFields
    from flockmq_agent.world.reducer import World


class BetweenPoses(Enum):
    """What becomes of a run that no pose has caused."""

    STEP = auto()
    """It is a run like any other."""
    PEEK = auto()
    """It reads the state, and leaves that as it is."""
    SKIP = auto()
    """It is left out while the robot `awaits_pose`, since every run changes the state in the model's file."""


def between_poses(
    fields: ValueFields, *, streams: bool, feeds_back: bool, has_pose: bool, has_commands: bool
) -> BetweenPoses:
    """Return the rule for a model with these inputs. Pictures, and windows with a `step`, set a pace of their own."""
    if not (streams and has_pose and fields.floor) or fields.has_step or fields.picture:
        return BetweenPoses.STEP
    if feeds_back:
        return BetweenPoses.PEEK
    # The stopping distance of a command leaves no time to wait for the next pose.
    return BetweenPoses.STEP if has_commands else BetweenPoses.SKIP


def awaits_pose(world: World, now_ns: int) -> bool:
    """Return whether the robot's pose is still valid. After that a run must fail, which resets the model's state."""
    own = world.floor_state.own_pose
    return own is not None and own.is_reliable(now_ns)
