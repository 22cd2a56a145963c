"""What the mesh is told about its fleet and its device, since it cannot find that out itself."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flockmq_broker.mesh.state_machine import Mesh
    from flockmq_broker.node.turn_schedule import TurnSchedule


class MeshSettings:
    """The settings of a running node's mesh."""

    def __init__(self, mesh: Mesh, schedule: TurnSchedule) -> None:
        self._mesh, self._schedule = mesh, schedule
        self.fleet_size = 1
        """The number of devices in the mesh, as last passed to `set_fleet_size`."""

    def set_all_devices_alive(self, *, are_alive: bool) -> None:
        """Set whether every device of the fleet is alive. Otherwise the log keeps more for the absent ones."""
        self._mesh.set_all_devices_alive(are_alive=are_alive)

    def set_medium(self, medium: int) -> None:
        """Set how this device is connected (WIRED, WIRELESS or NEUTRAL), which decides the roles of its links."""
        self._mesh.neighbours.set_medium(medium, time.monotonic_ns())
        self._schedule.request()

    def set_fleet_size(self, devices: int) -> None:
        """Set the number of devices in the mesh. A small mesh floods all obstacles, and announces on all links."""
        self.fleet_size = devices
        self._mesh.neighbours.set_fleet_size(devices)

    @property
    def is_leaf(self) -> bool:
        """Whether this device is wireless, and leaves the relaying to a wired neighbour."""
        return self._mesh.neighbours.has_uplink()

    def limit_history(self) -> None:
        """Fetch no history except obstacles. Only for a program's node, which links to one device and tells it so."""
        self._mesh.act_as_program()

    def forbid_lag(self) -> None:
        """Keep queues to slow neighbours short. Meant for a node whose state ends with its process."""
        self._mesh.forbid_lag()
