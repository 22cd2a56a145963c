"""Mutation testing for the checkers: known bugs that can be injected ("planted"), and must each cause a violation.

A bug replaces one of the mesh's functions during a run. Each is a plausible programming error.
"""

from __future__ import annotations

from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq_broker.mesh.peer import outbox
from flockmq_broker.mesh.peer.control_handler import ControlHandler
from flockmq_broker.mesh.repair.gap_search import Search
from flockmq_broker.mesh.repair.repair import Repair
from flockmq_broker.mesh.repair.vector import Vector
from flockmq_broker.mesh.retained import reconcile
from flockmq_broker.mesh.retained.retained_map import RetainedMap
from flockmq_broker.mesh.spread import log
from flockmq_broker.mesh.spread.intake import Intake
from flockmq_broker.mesh.spread.streams import KeptStream, SequenceWindow
from flockmq_broker.mesh.spread.unicast import Unicast
from flockmq_broker.mesh.state_machine import Mesh

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from flockmq_broker.mesh.events import Changes
    from flockmq_broker.mesh.retained.retained_map import Entry
    from flockmq_broker.mesh.spread.log import Stored

__all__ = ["PLANTS", "Plant", "planted"]


class Plant(NamedTuple):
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


def _history_as_news(original: Any) -> Any:
    def bug(self: Intake, stored: Stored, now_ns: int, *, rebuild: bool = False) -> None:
        del rebuild
        original(self, stored, now_ns)

    return bug


def _no_tombstones(original: Any) -> Any:
    def bug(self: RetainedMap, topic: str, entry: Entry) -> bool:
        taken: bool = original(self, topic, entry)
        if taken and not entry.payload:
            self.drop(topic)
        return taken

    return bug


def _last_arrival_wins(original: Any) -> Any:
    def bug(self: RetainedMap, topic: str, entry: Entry) -> bool:
        present = self.get(topic)
        if present is not None and entry[:3] < present[:3]:
            self.drop(topic)
        return bool(original(self, topic, entry))

    return bug


def _positions_not_stored(original: Any) -> Any:
    def bug(self: Mesh) -> Changes | None:
        changes: Changes | None = original(self)
        if changes is not None:
            changes.passed = {}
        return changes

    return bug


def _own_bundles_deleted(original: Any) -> Any:
    def bug(self: Mesh) -> Changes | None:
        changes: Changes | None = original(self)
        if changes is not None:
            changes.own_held |= {own.lane: own.position for own in changes.own}
        return changes

    return bug


def _out_of_order(original: Any) -> Any:
    def bug(self: KeptStream) -> list[Stored]:
        passed: list[Stored] = original(self)
        return passed + [self._take(position) for position in sorted(self.waiting)]

    return bug


def _raises(original: Any) -> Any:
    def bug(self: Repair, *arguments: Any, **options: Any) -> Any:
        if len(self._streams) > 20:
            raise KeyError("unknown stream")
        return original(self, *arguments, **options)

    return bug


def _always_returns(make: Callable[[], Any]) -> Callable[[Any], Any]:
    return lambda _original: lambda *_arguments, **_options: make()


def _nothing() -> None:
    """Do nothing."""


def _value(value: int) -> Callable[[Any], int]:
    return lambda _: value


PLANTS: Final = {
    "history-as-news": Plant(
        "history fetched after a boot is delivered as news",
        "restart", Intake, "deliver_bundle", _history_as_news,
    ),
    "positions-not-stored": Plant(
        "positions are not stored, so messages are delivered again after a boot",
        "restart", Mesh, "take_changes", _positions_not_stored,
    ),
    "own-bundles-deleted": Plant(
        "own bundles are deleted from the disk before a neighbour has them",
        "restart,partition", Mesh, "take_changes", _own_bundles_deleted, 200.0, seed=3,
    ),
    "no-digests": Plant(
        "digests are never sent, so bundles that a link lost are never requested",
        "partition", Vector, "digests", _always_returns(list), seed=3,
    ),
    "requests-ignored": Plant(
        "bundles that a neighbour requests are not sent",
        "partition,hub", ControlHandler, "_on_bundle_request", _always_returns(_nothing),
    ),
    "gap-given-up-early": Plant(
        "a gap is given up although a neighbour can fill it",
        "hub", Search, "holders", _always_returns(list),
    ),
    "no-requests": Plant(
        "missing bundles are never requested",
        "partition", Repair, "_request", _always_returns(_nothing),
    ),
    "out-of-order": Plant(
        "bundles behind a gap are delivered before it is filled",
        "hub", KeptStream, "advance", _out_of_order,
    ),
    "incarnation-reused": Plant(
        "a device that lost its disk uses an incarnation that neighbours know",
        "restart", ControlHandler, "_raise_incarnation", _always_returns(_nothing), seed=11,
    ),
    "corrected-as-news": Plant(
        "a value whose stamp was corrected is delivered again",
        "clock", reconcile, "_has_same_content", _always_returns(bool), seed=10,
    ),
    "no-tombstones": Plant(
        "a deletion leaves no tombstone, so an older value returns",
        "partition,latency", RetainedMap, "merge", _no_tombstones,
    ),
    "last-arrival-wins": Plant(
        "the value that arrives last is retained, not the newest",
        "latency", RetainedMap, "merge", _last_arrival_wins,
    ),
    "unbounded-queue": Plant(
        "the queue to a neighbour that does not read has no limit",
        "tight,clog,burst", outbox, "OUTBOX_BUNDLES_MAX", _value(1 << 30),
    ),
    "unbounded-log": Plant(
        "the log never evicts a bundle",
        "tight,burst", log, "LOG_BUNDLES_MAX", _value(1 << 30),
    ),
    "unicast-duplicates": Plant(
        "duplicates of a unicast bundle are delivered",
        "hub", Unicast, "_numbers_seen", _always_returns(SequenceWindow), seed=1,
    ),
    "exception": Plant(
        "a digest raises an exception",
        "latency", Repair, "on_digest_rows", _raises,
    ),
}  # fmt: skip


@contextmanager
def planted(plant: Plant | None) -> Iterator[None]:
    """Inject a bug within the context; do nothing if `plant` is None."""
    with ExitStack() as stack:
        if plant is not None:
            original = getattr(plant.owner, plant.name)
            stack.callback(setattr, plant.owner, plant.name, original)
            setattr(plant.owner, plant.name, plant.make(original))
        yield
