"""`WorldStore`: the registers and views of a world, and the removals that keep the two consistent.

A topic's *register* has its newest payload and that payload's version, which the reducer needs to recognise stale
messages. A *view* has the decoded values of one topic class, which snapshots copy. A register can outlive its value in
the view: as the tombstone of a deletion, or while its writer is revoked.
"""

from collections.abc import Callable, Container, Iterable, Sequence
from typing import TYPE_CHECKING, Any

from flockmq_agent.contract.limits import (
    BEST_EFFORT_REGISTERS_MAX,
    OBSTACLES_MAX,
    PEERS_MAX,
    RETAINED_REGISTERS_MAX,
    TRACK_REPORTS_MAX,
)
from flockmq_agent.contract.messages import CLASSES, Obstacle, Payload
from flockmq_agent.world.crdt.maps import NewestMap
from flockmq_agent.world.crdt.registers import Register
from flockmq_agent.world.floor.state import FloorState
from flockmq_agent.world.kinds.registry import MERGED_KINDS
from flockmq_agent.world.liveness import Liveness
from flockmq_agent.world.state.handlers import Handlers
from flockmq_agent.world.views.view import ReadingView, View
from flockmq_broker.api.node import LOGICAL_BITS
from flockmq_broker.api.topics import Delivered, classify, parse, sensor_topic

if TYPE_CHECKING:
    from flockmq_agent.world.kinds.base import Merge


class WorldStore:
    """The state that the reducer builds from messages.

    Args:
        site: The site whose topics the world reads.
        device: This device's id.
        on_removed: Is called with each topic whose register has been removed.
    """

    def __init__(self, site: str, device: str, on_removed: Callable[[str], None]) -> None:
        self.site, self.device, self._on_removed = site, device, on_removed

        # Each map of registers has its own limit, so that a flood of readings cannot evict a model.
        self.retained: NewestMap[Payload] = NewestMap(RETAINED_REGISTERS_MAX)
        self.best_effort: NewestMap[Payload] = NewestMap(BEST_EFFORT_REGISTERS_MAX)
        self.obstacles: NewestMap[Payload] = NewestMap(OBSTACLES_MAX)
        self.track_reports: NewestMap[Payload] = NewestMap(TRACK_REPORTS_MAX)
        by_storage = {
            "retained": self.retained,
            "best_effort": self.best_effort,
            "expiring": self.obstacles,
        }
        self.registers_by_class = {name: by_storage[row.storage] for name, row in CLASSES.items()}
        self.registers_by_class["tracks"] = self.track_reports

        self.readings = ReadingView()
        self.views: dict[str, View[Any, Any]] = {
            name: View() for name, row in CLASSES.items() if row.field
        }
        """The view of each topic class that has a field in `Snapshot`."""
        self.views["sensor"] = self.readings.newest
        self.merges: dict[str, Merge] = {}
        """The `Merge` of each kind of shared state, by the topic classes that carry its replicas."""
        for kind in MERGED_KINDS.values():
            assert kind.merge is not None
            self.merges |= dict.fromkeys(kind.classes, kind.merge(self.views[kind.classes[0]]))
        self.liveness = Liveness()
        self.floor = FloorState(self.views["obstacle"], self.views["floor"], device)
        self.handlers = Handlers(device, self.views, self.liveness, self.floor)

        self.newest_ns: int | None = None
        """When the last new message was applied."""
        self.published_ns: View[str, int] = View()
        """When each other device published its newest message with a lifetime. Only those have a known age."""

    def set_value(
        self, class_name: str, key: Any, value: Payload | None, message: Delivered, now_ns: int
    ) -> None:
        """Pass a topic's new value, or None for its deletion, to the handler of its class (`handlers.py`)."""
        store, receive, delete = self.handlers.by_class[class_name]
        if value is not None and receive is not None:
            receive(key, value, message, now_ns)
            return
        if value is None and delete is not None:
            delete(key, None, message, now_ns)
            return
        store(key, value)
        if value is None and class_name == "status":
            self.remove_telemetry(key)

    def note_published(self, device: str, published_ns: int) -> None:
        """Record when another device has published. A full table forgets the device that has been silent longest."""
        before_ns = self.published_ns.get(device)
        if device != self.device and published_ns > (before_ns or 0):
            if before_ns is None and len(self.published_ns) >= PEERS_MAX:
                by_device = self.published_ns.frozen()
                self.published_ns.set(min(by_device, key=by_device.__getitem__), None)
            self.published_ns.set(device, published_ns)

    def view_item(self, class_name: str, ids: dict[str, str], key: Any) -> tuple[Any, Any]:
        """Return a topic's key and value as a snapshot would show them, with the names that users have typed."""
        if class_name == "count":
            key = self.merges[class_name].name_of(ids["name"])
        elif class_name == "sensor":
            key = self.readings.shown_key(key)
        elif class_name == "obstacle":
            self.floor.show_moves()
        return key, self.views[class_name].get(key)

    def remove(self, registers: NewestMap[Payload], topics: Sequence[str]) -> int:
        """Remove topics without a tombstone, so that any version of them can be applied again. Return their number."""
        registers.remove(topics)
        return self.drop_values(topics)

    def drop_values(self, topics: Iterable[str]) -> int:
        """Take topics out of the views after their registers have been removed, and return their number."""
        count = 0
        for topic in topics:
            self._on_removed(topic)
            class_name, ids = classify(topic).name, parse(topic)
            if class_name in self.merges:
                self.merges[class_name].put(tuple(ids.values())[1:], None, 0)
            elif class_name == "sensor":
                self.readings.remove((ids["device"], ids["name"]))
            else:
                self.handlers.by_class[class_name].store(view_key(ids), None)
            count += 1
        return count

    def remove_readings(self, device: str, names: Iterable[str]) -> None:
        """Remove some of a device's readings without a tombstone."""
        topics = [sensor_topic(site=self.site, device=device, name=name) for name in names]
        self.remove(self.best_effort, topics)

    def remove_tombstone(self, topic: str) -> None:
        """Forget that a retained value was deleted, so that a value with a lower rank can be applied."""
        register = self.retained.get(topic)
        if register is not None and not register.payload:
            self.remove(self.retained, [topic])

    def remove_telemetry(self, device: str) -> None:
        """Remove the values of a departed device that are not retained, since no deletion will arrive for them."""
        self.liveness.forget(device)
        self.published_ns.set(device, None)
        self.views["resources"].set(device, None)
        if device != self.device:
            self.remove_readings(device, self.readings.names(device))
        self.hide("inference", (device,))

    def hide(self, class_name: str, devices: Container[str]) -> None:
        """Take these devices' values out of a view whose keys are (device, name). Their registers stay."""
        view = self.views[class_name]
        for key in view.frozen():
            if key[0] in devices:
                view.set(key, None)


def view_key(ids: dict[str, str]) -> str | tuple[str, ...]:
    """Return a topic's key in the view of its class: the ids that follow the site, as a single id or a tuple."""
    _, *rest = ids.values()
    return rest[0] if len(rest) == 1 else tuple(rest)


def expiry_clock(register: Register[Payload]) -> int:
    """Return when an obstacle's newest event expires by its observer's hybrid clock, on which all devices agree."""
    assert isinstance(register.value, Obstacle)
    return register.version[1] + (register.value.ttl_ms << LOGICAL_BITS)
