"""The reducer's table of handlers: where the newest value of each topic class goes.

Most classes, such as lessons and hourly counts, need no row: their values go straight to the view that `CLASSES` names.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

import msgspec

from flockmq_agent.contract.members import Member, member_of
from flockmq_agent.contract.messages import Heartbeat, Inference, Link, SignedModel, Status
from flockmq_agent.contract.payloads.floor import FloorLayout, Landmark
from flockmq_agent.world.floor.state import FloorState
from flockmq_agent.world.liveness import Liveness
from flockmq_agent.world.views.view import Key, View, heard_since
from flockmq_broker.api.node import wall_ms_of
from flockmq_broker.api.topics import Delivered


class ValueHandler(NamedTuple):
    """How the values of one topic class reach the snapshots."""

    store: Callable[[Any, Any], object]
    """Stores a value under its key, or removes the key if the value is None."""
    receive: Callable[[Any, Any, Delivered, int], None] | None = None
    """An optional callback that stores a newly arrived value instead of `store`, given its message and arrival time."""
    delete: Callable[[Any, None, Delivered, int], None] | None = None
    """The same for a deletion that has arrived."""


class Handlers:
    """The table of functions that store each topic class's newest values for one world's snapshots."""

    def __init__(
        self,
        device: str,
        views: Mapping[str, View[Any, Any]],
        liveness: Liveness,
        floor: FloorState,
    ) -> None:
        self._device, self._views, self._liveness, self._floor = device, views, liveness, floor
        self.withheld_labels: dict[str, tuple[int, str]] = {}
        """By model: the timestamp and label of this device's newest result, if other devices may not see the label."""
        self.members: View[str, Member] = View()
        """The devices of the fleet, also those whose status a revocation has hidden."""
        self.by_class = {name: ValueHandler(view.set) for name, view in views.items()} | {
            "heartbeat": ValueHandler(lambda *_: None, self._on_heartbeat),
            "status": ValueHandler(self._set_status, self._on_status),
            "link": ValueHandler(views["link"].set, self._on_link),
            "resources": ValueHandler(
                views["resources"].set, partial(_store_heard, views["resources"])
            ),
            "alert": ValueHandler(views["alert"].set, partial(_store_heard, views["alert"])),
            "model": ValueHandler(views["model"].set, self._on_model),
            "inference": ValueHandler(views["inference"].set, self._on_result),
            "obstacle": ValueHandler(floor.set_obstacle),
            "tracks": ValueHandler(floor.set_report),
            "landmark": ValueHandler(floor.set_landmark, self._on_landmark, self._on_landmark),
            "floor": ValueHandler(floor.set_layout, self._on_layout),
        }

    def _on_heartbeat(self, device: str, beat: Heartbeat, message: Delivered, now_ns: int) -> None:
        if not message.rebuild and device != self._device:
            self._liveness.heartbeat(device, beat.incarnation, now_ns)

    def _set_status(self, device: str, status: Status | None) -> None:
        self._views["status"].set(device, status)
        self.members.set(device, member_of(status))

    def _on_status(self, device: str, status: Status, *_: object) -> None:
        self._set_status(device, status)
        if status.state == "down":
            self._liveness.left(device, status.incarnation)

    def _on_link(self, key: Key, link: Link, message: Delivered, now_ns: int) -> None:
        _store_heard(self._views["link"], key, link, message, now_ns)
        if link.state == "down":
            self._liveness.link_lost(key[1])

    def _on_model(self, name: str, signed: SignedModel, *_: object) -> None:
        self._views["model"].set(name, signed.manifest)

    def _on_result(self, key: Key, result: Inference, message: Delivered, now_ns: int) -> None:
        if key[0] == self._device:
            at_ms, label = self.withheld_labels.get(result.name, (0, ""))
            if at_ms == result.at_ms:
                result = msgspec.structs.replace(result, label=label)
        _store_heard(self._views["inference"], key, result, message, now_ns)

    def _on_landmark(
        self, object_id: str, landmark: Landmark | None, message: Delivered, now_ns: int
    ) -> None:
        self._floor.set_landmark(object_id, landmark, now_ns, wall_ms_of(message.clock))

    def _on_layout(
        self, key: tuple[str, str], layout: FloorLayout, message: Delivered, now_ns: int
    ) -> None:
        self._floor.set_layout(key, layout, message.published_ns or now_ns)


def _store_heard(
    view: View[Any, Any], key: Any, value: Any, message: Delivered, now_ns: int
) -> None:
    """Store a value together with the times of its publication and arrival."""
    view.set(key, heard_since(value, now_ns, message.clock, message.published_ns))
