"""Starts a fleet of devices without agents, one process each, linked by a graph."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from bench.fleets.requests import link_devices

if TYPE_CHECKING:
    from bench.common.processes import Processes, RoleProcess

__all__ = ["start_fleet"]


async def start_fleet(
    processes: Processes, devices: int, edges: list[tuple[int, int]]
) -> list[RoleProcess]:
    """Start the devices `d0`, `d1` and so on, and return them when every link is up."""
    members = await asyncio.gather(
        *(
            processes.start_role(
                f"d{number}",
                "bench.fleets.fleet_device:FleetDevice",
                device=f"d{number}",
                state=str(processes.directory(f"d{number}")),
            )
            for number in range(devices)
        )
    )
    await link_devices(members, edges)
    return members
