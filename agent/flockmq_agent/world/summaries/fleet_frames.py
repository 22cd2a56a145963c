"""Finds the coordinate frames that the fleet has configured, and those in which an agent could report obstacles.

A device names its frame in its resources message. Until that arrives, the frame is known from the zones and the pose
that it publishes. This module does no I/O and reads no clock.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.contract.payloads.floor import DEFAULT_FRAME

if TYPE_CHECKING:
    from flockmq_agent.world.snapshot import Snapshot


def configured_frames(world: Snapshot) -> set[str]:
    """Return the names of the coordinate frames that any device's `[floor]` or any published layout uses."""
    return {
        *_frames_by_device(world).values(),
        *(layout.frame for layout in world.layouts.values() if not layout.last_poses),
    }


def frames_with_agents(world: Snapshot, now_ns: int) -> frozenset[str]:
    """Return the coordinate frames of the devices with a live agent, whose reports use that frame by default."""
    devices = {device for (device, _), state in world.agents(now_ns).items() if state == "up"}
    frames = _frames_by_device(world) if devices else {}
    return frozenset(frames.get(device, DEFAULT_FRAME) for device in devices)


def _frames_by_device(world: Snapshot) -> dict[str, str]:
    frames = {device: layout.frame for (device, _), layout in world.layouts.items() if layout.zones}
    frames |= {device: frame for frame, floor in world.floors.items() for device in floor.poses}
    stated = {device: heard.message.frame for device, heard in world.resources.items()}
    return frames | {device: frame for device, frame in stated.items() if frame}
