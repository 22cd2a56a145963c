"""`Snapshot`: an immutable view of the world.

A snapshot consists of the frozen mappings of `views/`, so creating one copies only the mappings that have
changed since the last snapshot.
"""

from collections.abc import Mapping
from operator import attrgetter
from typing import Any

import msgspec

from flockmq_agent.contract.catch_up import CAUGHT_UP
from flockmq_agent.contract.members import Member, robots_among
from flockmq_agent.contract.messages import (
    Alert,
    Hourly,
    Inference,
    Lesson,
    Link,
    Model,
    ModelStatus,
    Resources,
    Status,
)
from flockmq_agent.contract.payloads.floor import FloorLayout
from flockmq_agent.contract.typed_names import name_behind
from flockmq_agent.world.floor.objects import FloorObject
from flockmq_agent.world.floor.shared_obstacles import newest_report
from flockmq_agent.world.floor.state import is_on_floor
from flockmq_agent.world.floor.view import Floor
from flockmq_agent.world.liveness import PeerLiveness
from flockmq_agent.world.views.tables import TableQuery, TableSummary
from flockmq_agent.world.views.view import Heard, Seen

__all__ = ["Heard", "Seen", "Snapshot"]


class Snapshot(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """An immutable view of the fleet, as one device knows it at one moment.

    A `Heard` value has a `message` and its time of arrival, `heard_ns`; a `Seen` obstacle has an `event`. The fields of
    these messages are in `flockmq_agent/contract/messages.py`. Times are from `time.monotonic_ns()`.
    """

    site: str
    device: str
    """The device whose view this is; empty for a snapshot of another site."""
    newest_ns: int | None
    """When the newest message was applied, this device's own included; None if there was none."""
    published_ns: Mapping[str, int] = {}
    """By other device: when it published the newest heartbeat, reading, scan or result that has arrived here."""
    patience_factor: int
    """Multiplier of all liveness timeouts: normally 1, more if this device is too busy to process heartbeats in time.
    """
    peers: Mapping[str, PeerLiveness]
    """Other devices with a heartbeat that have not published `down`."""
    status: Mapping[str, Status]
    """By device: its status, published by the device itself or, if it is lost, by a neighbour."""
    members: Mapping[str, Member] = {}
    """By name: the devices of the fleet. A revoked one stays here until it is removed, but has no `status`."""
    obstacles: Mapping[tuple[str, str], Seen]
    """By (device, id): the obstacles that each device reports. Unlike `objects`, it may list one object twice."""
    models: Mapping[str, Model]
    """By name: the versions that an operator has published."""
    counts: Mapping[str, int]
    """By name: the total over all devices."""
    hourly: Mapping[tuple[str, str], Hourly] = {}
    """By (device, name): the device's count for its last hour, with noise added."""
    sets: Mapping[str, frozenset[str]]
    """By name: the elements of each shared set."""
    model_status: Mapping[tuple[str, str], ModelStatus]
    """By (device, name): the model version that the device runs, and the reason if that is not the newest."""
    all_readings: Mapping[tuple[str, str], Heard[Mapping[str, Any]]] = {}
    """By (device, name): the newest reading of each sensor with all its fields, as decoded JSON objects."""
    inferences: Mapping[tuple[str, str], Heard[Inference]]
    """By (device, model): the model's latest result."""
    resources: Mapping[str, Heard[Resources]]
    """By device: CPU time, memory, temperature and battery."""
    links: Mapping[tuple[str, str], Heard[Link]]
    """By (device, neighbour): the link's state and round-trip time."""
    alerts: Mapping[tuple[str, str, str], Heard[Alert]] = {}
    """By (rule, device, name): the newest alert about each value."""
    lessons: Mapping[tuple[str, str], Lesson] = {}
    """By (device, model): the labels that people have taught that device."""

    settings: Mapping[str, Any] = {}
    """By name: the fleet-wide settings, which operators set with `flockmq setting`."""

    retained: Mapping[str, Any] = {}
    """By topic: the retained values that this device's `retained/` paths refer to, as decoded JSON or as text."""

    tables: Mapping[str, TableSummary] = {}
    """By name: the `size` of each table that has records, and its `first` ones. `Device.records` returns them all."""
    table_values: Mapping[TableQuery, Any] = {}
    """The values that this device's `table/` paths refer to."""

    layouts: Mapping[tuple[str, str], FloorLayout] = {}
    """By (device, frame): the zones and the fixed position that the device has configured."""
    floors: Mapping[str, Floor] = {}
    """By frame: the objects, observers and zones on a map."""

    catch_up: str = CAUGHT_UP
    """Whether the device is `catching_up`, has `caught_up` with a neighbour, or is `alone`."""

    @property
    def objects(self) -> Mapping[str, FloorObject]:
        """By id: each real object on all maps once, however many observers see it."""
        if len(self.floors) == 1:
            return next(iter(self.floors.values())).objects
        return {
            key: floor_object
            for floor in self.floors.values()
            for key, floor_object in floor.objects.items()
        }

    def floor(self, frame: str = "") -> Floor:
        """Return the map of a frame, which is empty if nothing is known about it.

        Args:
            frame: The frame's name; may be left out while there is only one.

        Raises:
            ValueError: There are several frames, and none is specified.
        """
        if not frame and len(self.floors) > 1:
            raise ValueError(
                f"there are several floors; specify one of the frames {', '.join(self.floors)}"
            )
        frame = frame or next(iter(self.floors), "")
        return self.floors.get(frame) or Floor(frame)

    def distinct_obstacles(self) -> list[Seen]:
        """Return the obstacles by device and id. Of the reports of a shared obstacle, only the newest is among them."""
        reports: dict[tuple[str, str], list[Seen]] = {}
        for (device, obstacle), seen in self.obstacles.items():
            reports.setdefault(("" if seen.event.has_fleet_id else device, obstacle), []).append(
                seen
            )
        return sorted(map(newest_report, reports.values()), key=attrgetter("device", "obstacle"))

    def unplaced(self) -> list[Seen]:
        """Return the obstacles without coordinates in a shared frame. They are on no map, and not in `objects`."""
        return [seen for seen in self.obstacles.values() if not is_on_floor(seen.event)]

    def object_count(self) -> int:
        """Return the number of known objects: those on floors, and the obstacles without a place."""
        return len(self.objects) + len(self.unplaced())

    def age_ns(self, now_ns: int) -> int | None:
        """Return the time since the world last applied a message; None if it has applied none.

        This device's own messages keep the age small even without a link. `age_of_others_ns` leaves them out.
        """
        return None if self.newest_ns is None else now_ns - self.newest_ns

    def age_of_others_ns(self, now_ns: int, device: str = "") -> int | None:
        """Return how old the newest knowledge of other devices is; None if there is none.

        An idle device sends only a heartbeat, every one to three seconds. It does so even while its sensor hangs.

        Args:
            now_ns: `time.monotonic_ns()`.
            device: The device to ask about. The default is whichever was heard last.
        """
        published = self.published_ns
        newest_ns = published.get(device) if device else max(published.values(), default=None)
        return None if newest_ns is None else now_ns - newest_ns

    def alive(self, now_ns: int) -> tuple[str, ...]:
        """Return the other devices that are alive, sorted."""
        factor = self.patience_factor
        return tuple(
            sorted(name for name, peer in self.peers.items() if peer.is_alive(now_ns, factor))
        )

    def agents(self, now_ns: int) -> dict[tuple[str, str], str]:
        """Return by (device, name) whether each agent is `up` or `lost`. It is lost if its device is not up."""
        states: dict[tuple[str, str], str] = {}
        for device, heard in self.resources.items():
            if agents := heard.message.agents:
                is_up = self.is_up(device, now_ns)
                for agent, state in agents.items():
                    name = name_behind(agent, heard.message.agent_names.get(agent))
                    states[device, name] = state if is_up else "lost"
        return states

    def is_up(self, device: str, now_ns: int) -> bool:
        """Return whether a device is up: by its heartbeats, or by its status until the first has arrived."""
        if (peer := self.peers.get(device)) is not None:
            return peer.is_alive(now_ns, self.patience_factor)
        return (
            device == self.device or device not in self.status or self.status[device].state == "up"
        )

    def robots(self) -> set[str]:
        """Return the members that are robots, or whose kind is unknown. This device may be among them."""
        heard = {name: resources.message for name, resources in self.resources.items()}
        return robots_among(self.members, heard)

    def states(self, now_ns: int) -> dict[str, str]:
        """Return the state of each known device.

        The state is `up`; `lost` if the device does not answer; `stopped` if it announced its shutdown; or `unheard` if
        its status is `up` but no heartbeat has arrived since this device started.
        """
        states = {"up": "unheard", "down": "stopped", "lost": "lost"}
        by_device = {
            name: states[member.state]
            for name, member in self.members.items()
            if name in self.status
        }
        factor = self.patience_factor
        for name, peer in self.peers.items():
            by_device[name] = "up" if peer.is_alive(now_ns, factor) else "lost"
        if self.device:
            by_device[self.device] = "up"
        return by_device
