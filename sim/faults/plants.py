"""Mutation testing for the checkers: known bugs that can be injected ("planted"), and must each cause a violation.

A bug replaces one of the mesh's functions during a run. Each is a plausible programming error.
"""

from __future__ import annotations

from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq_broker.mesh.delivery.delivery import BundleDelivery
from flockmq_broker.mesh.dispatch.control_handler import ControlHandler
from flockmq_broker.mesh.forwarding.unicast import Unicast
from flockmq_broker.mesh.lifecycle import incarnations
from flockmq_broker.mesh.link import outbox
from flockmq_broker.mesh.repair.gap_search import GapSearch
from flockmq_broker.mesh.repair.repair import GapRepair
from flockmq_broker.mesh.repair.vector import VersionVector
from flockmq_broker.mesh.retained import reconcile
from flockmq_broker.mesh.retained_map.retained_map import RetainedMap
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.tables import log
from flockmq_broker.mesh.tables.streams import ReliableStream, SequenceWindow

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from flockmq_broker.mesh.events import MeshChanges
    from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry
    from flockmq_broker.mesh.tables.log import EncodedBundle

__all__ = ["PLANTS", "PlantedBug", "planted", "returns"]


class PlantedBug(NamedTuple):
    """A bug that can be injected."""

    description: str
    faults: str
    """The faults under which the bug causes a violation."""
    owner: Any
    name: str
    make: Callable[[Any], Any]
    """Returns the replacement for the original function."""
    rate: float = 30.0
    """Publishes per second at which the bug causes a violation."""
    seed: int = 0
    """The first seed that exposes the bug. It changes with the mesh, so tests search from this seed on."""
    nodes: int = 6
    """The number of meshes with which that search finds the bug."""


def _history_as_news(original: Any) -> Any:
    def bug(self: BundleDelivery, stored: EncodedBundle, now_ns: int, **options: bool) -> None:
        original(self, stored, now_ns, **options | {"rebuild": False})

    return bug


def _no_tombstones(original: Any) -> Any:
    def bug(self: RetainedMap, topic: str, entry: RetainedEntry) -> bool:
        taken: bool = original(self, topic, entry)
        if taken and not entry.payload:
            self.drop(topic)
        return taken

    return bug


def _last_arrival_wins(original: Any) -> Any:
    def bug(self: RetainedMap, topic: str, entry: RetainedEntry) -> bool:
        present = self.get(topic)
        if present is not None and entry[:3] < present[:3]:
            self.drop(topic)
        return bool(original(self, topic, entry))

    return bug


def _positions_not_stored(original: Any) -> Any:
    def bug(self: Mesh) -> MeshChanges | None:
        changes: MeshChanges | None = original(self)
        if changes is not None:
            changes.passed = {}
        return changes

    return bug


def _own_bundles_deleted(original: Any) -> Any:
    def bug(self: Mesh) -> MeshChanges | None:
        changes: MeshChanges | None = original(self)
        if changes is not None:
            changes.own_held |= {own.lane: own.position for own in changes.own}
        return changes

    return bug


def _out_of_order(original: Any) -> Any:
    def bug(self: ReliableStream) -> list[EncodedBundle]:
        passed: list[EncodedBundle] = original(self)
        return passed + [self._take(position) for position in sorted(self.waiting)]

    return bug


def _raises(original: Any) -> Any:
    def bug(self: GapRepair, *arguments: Any, **options: Any) -> Any:
        if len(self._streams) > 20:
            raise KeyError("unknown stream")
        return original(self, *arguments, **options)

    return bug


def returns(value: object) -> Callable[[Any], Any]:
    """Return a `PlantedBug.make` whose replacement does nothing but return a value."""
    return lambda _original: lambda *_arguments, **_options: value


def _always_returns(make: Callable[[], Any]) -> Callable[[Any], Any]:
    return lambda _original: lambda *_arguments, **_options: make()


def _value(value: int) -> Callable[[Any], int]:
    return lambda _: value


PLANTS: Final = {
    "history-as-news": PlantedBug(
        "history fetched after a boot is delivered as news",
        "restart", BundleDelivery, "deliver_bundle", _history_as_news,
    ),
    "positions-not-stored": PlantedBug(
        "positions are not stored, so messages are delivered again after a boot",
        "restart", Mesh, "take_changes", _positions_not_stored,
    ),
    "own-bundles-deleted": PlantedBug(
        "own bundles are deleted from the disk before a neighbour has them",
        "restart,partition", Mesh, "take_changes", _own_bundles_deleted, 200.0, seed=3,
    ),
    "no-digests": PlantedBug(
        "digests are never sent, so bundles that a link lost are never requested",
        "partition", VersionVector, "digests", _always_returns(list), seed=3,
    ),
    "requests-ignored": PlantedBug(
        "bundles that a neighbour requests are not sent",
        "partition,hub", ControlHandler, "_on_bundle_request", returns(None),
    ),
    "gap-given-up-early": PlantedBug(
        "a gap is given up although a neighbour can fill it",
        "hub", GapSearch, "holders", _always_returns(list),
    ),
    "no-requests": PlantedBug(
        "missing bundles are never requested",
        "partition", GapRepair, "_request", returns(None),
    ),
    "out-of-order": PlantedBug(
        "bundles behind a gap are delivered before it is filled",
        "hub", ReliableStream, "advance", _out_of_order,
    ),
    "incarnation-reused": PlantedBug(
        "a device that lost its disk uses an incarnation that neighbours know",
        "restart", incarnations, "_move", returns(None), seed=11,
    ),
    "corrected-as-news": PlantedBug(
        "a value whose stamp was corrected is delivered again",
        "clock,partition,restart", reconcile, "_has_same_content", returns(value=False), seed=1, nodes=2,
    ),
    "no-tombstones": PlantedBug(
        "a deletion leaves no tombstone, so an older value returns",
        "partition,latency", RetainedMap, "merge", _no_tombstones,
    ),
    "last-arrival-wins": PlantedBug(
        "the value that arrives last is retained, not the newest",
        "latency", RetainedMap, "merge", _last_arrival_wins,
    ),
    "unbounded-queue": PlantedBug(
        "the queue to a neighbour that does not read has no limit",
        "tight,clog,burst", outbox, "OUTBOX_BUNDLES_MAX", _value(1 << 30),
    ),
    "unbounded-log": PlantedBug(
        "the log never evicts a bundle",
        "tight,burst", log, "LOG_BUNDLES_MAX", _value(1 << 30),
    ),
    "unicast-duplicates": PlantedBug(
        "duplicates of a unicast bundle are delivered",
        "hub", Unicast, "_numbers_seen", _always_returns(SequenceWindow), seed=1,
    ),
    "exception": PlantedBug(
        "a digest raises an exception",
        "latency", GapRepair, "on_digest_rows", _raises,
    ),
}  # fmt: skip


@contextmanager
def planted(plant: PlantedBug | None) -> Iterator[None]:
    """Inject a bug within the context; do nothing if `plant` is None."""
    with ExitStack() as stack:
        if plant is not None:
            original = getattr(plant.owner, plant.name)
            stack.callback(setattr, plant.owner, plant.name, original)
            setattr(plant.owner, plant.name, plant.make(original))
        yield
