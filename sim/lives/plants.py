"""Known bugs that can be injected into lives. Most of them switch one mechanism of replication off.

`faults` has the steps of a short life that shows the bug. Only boards of the present release get a bug.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.core.parts.local_device import LocalDevice
from flockmq_agent.core.signed_documents.device_documents import DeviceDocuments
from flockmq_agent.fleet.agreement.part import AgreementPart
from flockmq_agent.fleet.readings.exchange import ReadingsExchange
from flockmq_agent.fleet.readings.part import ReadingsPart
from flockmq_agent.operations.acceptance import Acceptance
from flockmq_agent.operations.applied_ids import AppliedIds
from flockmq_agent.operations.counters import FleetCounters
from flockmq_agent.operations.early_resets import EarlyResets
from flockmq_agent.operations.obstacles import ReportedObstacles
from flockmq_agent.operations.record_feed import RecordFeed
from flockmq_agent.operations.sets import SharedSets
from flockmq_agent.operations.tables import SharedTables
from flockmq_agent.operations.waiting import WaitingOperations
from flockmq_agent.world.floor import shared_obstacles
from flockmq_agent.world.kinds import counters
from flockmq_broker.mesh.clocks.clock import HybridClock
from flockmq_broker.mesh.delivery import previews
from flockmq_broker.mesh.delivery.log_writer import LogWriter
from flockmq_broker.mesh.dispatch.control_handler import ControlHandler
from flockmq_broker.mesh.limits import CLOCK_SAVED_MS
from flockmq_broker.mesh.link.map_exchange import MapExchange
from flockmq_broker.mesh.link.tombstone_exchange import TombstoneExchange
from flockmq_broker.mesh.retained.early_writes import EarlyWrites
from flockmq_broker.mesh.retained.paused_lifetimes import PausedLifetimes
from flockmq_broker.mesh.retained.reconcile import Reconciler
from flockmq_broker.mesh.retained_map.compacted_tombstones import CompactedTombstones
from flockmq_broker.mesh.retained_map.retained_map import RetainedMap
from flockmq_broker.mesh.state import MeshState
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.tables.newest_events import NewestEvents
from flockmq_broker.mesh.tables.write_order import WriteOrder
from flockmq_broker.mesh.tables.write_times import WriteTimes
from flockmq_broker.server.clients.wills.replicas import WillReplicator
from sim.faults.plants import PlantedBug, returns

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_agent.fleet.readings.replica import Reading
    from flockmq_agent.world.crdt.contributions import Contribution

__all__ = ["PLANTS"]


def _starts_empty(original: Any) -> Any:
    return lambda self, _stored: original(self, {})


def _evicts_without_trace(original: Any) -> Any:
    def bug(self: RetainedMap) -> None:
        keeps, self._keeps_compacted = self._keeps_compacted, False
        original(self)
        self._keeps_compacted = keeps

    return bug


def _omits_deletions(original: Any) -> Any:
    def bug(self: ReadingsExchange, keys: object) -> tuple[list[Reading], bool]:
        page, has_more = original(self, keys)
        return [each for each in page if each.payload], has_more

    return bug


def _publishes_later(_: Any) -> Any:
    def bug(self: LocalDevice, topic: str, payload: bytes, **_: bool) -> int:
        asyncio.get_running_loop().call_later(0.1, self.node.publish_nowait, topic, payload)
        return self.node.clock()

    return bug


def _adds_if_absent(original: Any) -> Any:
    def bug(self: SharedSets, name: str, element: str, *rest: object) -> None:
        if element not in self._joined(name).elements:
            original(self, name, element, *rest)

    return bug


def _removes_if_present(original: Any) -> Any:
    def bug(self: SharedTables, table: str, key: str, *rest: object) -> None:
        if key in self._tables.records(table):
            original(self, table, key, *rest)

    return bug


def _ignores_resets(_: Any) -> Any:
    def bug(contributions: Mapping[str, Contribution]) -> int:
        return sum(ups - downs for ups, downs in (each.sums for each in contributions.values()))

    return bug


def _takes_oldest(_: Any) -> Any:
    return lambda reports: min(reports, key=lambda each: each.event.at_ms)


def _trusts_distant_wall_clock(_: Any) -> Any:
    return lambda _clock, ahead_ms: ahead_ms <= CLOCK_SAVED_MS


PLANTS: Final = {
    "no-stream-repair": PlantedBug(
        "missed bundles of a stream are not sent again",
        "split,order,order,order", ControlHandler, "_on_bundle_request", returns(None),
    ),
    "no-reconciliation": PlantedBug(
        "retained maps that differ are never compared by ranges",
        "heirs", MapExchange, "start_if_due", returns(value=False),
    ),
    "no-compacted-tombstones": PlantedBug(
        "a tombstone that leaves the retained map is forgotten",
        "spare", CompactedTombstones, "add", returns(None),
    ),
    "compacted-not-loaded": PlantedBug(
        "compacted tombstones are not loaded at a start",
        "spare", CompactedTombstones, "__init__", _starts_empty,
    ),
    "compacted-not-fetched": PlantedBug(
        "compacted tombstones are not fetched from neighbours",
        "heirs", TombstoneExchange, "start_fetch_if_due", returns(value=False),
    ),
    "evicted-not-compacted": PlantedBug(
        "a tombstone that is evicted from a full map is forgotten",
        "evict", RetainedMap, "_evict", _evicts_without_trace, seed=4,
    ),
    "no-superseded-counts": PlantedBug(
        "a contribution to a count that a newer message lacks is not retained by the others",
        "detour", FleetCounters, "_retain_if_superseded", returns(None),
    ),
    "no-document-repair": PlantedBug(
        "the winning signed document is not published again when its topic retains a losing one",
        "rivals", DeviceDocuments, "restore", returns(None),
    ),
    "no-will-replicas": PlantedBug(
        "neighbours keep no replicas of wills",
        "blackout", WillReplicator, "_on_message", returns(None),
    ),
    "no-reading-repair": PlantedBug(
        "missed readings are never fetched",
        "reading", ReadingsPart, "_compare", returns(None),
    ),
    "deleted-reading-not-copied": PlantedBug(
        "the deletion of a reading is not copied to a device that has missed it",
        "miss", ReadingsExchange, "_page", _omits_deletions,
    ),
    "no-alarm-for-retained": PlantedBug(
        "the status never reports that retained values differ",
        "defect", Reconciler, "differing", returns({}),
    ),
    "no-alarm-for-readings": PlantedBug(
        "the status never reports that readings differ",
        "defect", ReadingsPart, "problems", returns(()),
    ),
    "no-alarm-for-world": PlantedBug(
        "the status never reports that worlds or settings differ",
        "defect", AgreementPart, "problems", returns(()),
    ),
    "effect-after-acknowledgement": PlantedBug(
        "an operation is acknowledged before its effect is published",
        "interrupt,interrupt,interrupt", LocalDevice, "publish_effect", _publishes_later,
    ),
    "ids-forgotten": PlantedBug(
        "an addition that is repeated with its id is counted again",
        "add,add,add,add,add,add", AppliedIds, "has", returns(value=False),
    ),
    "no-removals": PlantedBug(
        "no element is ever removed from a set",
        "race,erase,erase,erase", SharedSets, "remove", returns(None),
    ),
    "no-new-dot": PlantedBug(
        "the addition of a present element has no effect, so a concurrent removal wins",
        "race", SharedSets, "add", _adds_if_absent,
    ),
    "no-set-repair": PlantedBug(
        "a set's replica is lost when its device writes on a new disk",
        "detour", SharedSets, "repair", returns(None),
    ),
    "absent-record-not-removed": PlantedBug(
        "the removal of a record that its device lacks has no effect, so an older put wins",
        "contest", SharedTables, "remove", _removes_if_present, seed=176,
    ),
    "expired-record-stays": PlantedBug(
        "a record stays in its table after its lifetime",
        "put,put,put,weeks", RecordFeed, "_on_event", returns(None),
    ),
    "set-adds-difference": PlantedBug(
        "a counter's set only adds the difference, so concurrent ones overshoot",
        "contest,contest,contest", counters, "total_of", _ignores_resets, seed=1,
    ),
    "oldest-report-places": PlantedBug(
        "a shared obstacle stays on the map where its oldest report has put it",
        "contest,contest,contest", shared_obstacles, "newest_report", _takes_oldest, seed=7,
    ),
    "obstacles-not-resumed": PlantedBug(
        "a restarted device does not take over its obstacles, so their removal has no effect",
        "report,report,restart,restart,withdraw,withdraw", ReportedObstacles, "resume", returns(None), seed=3,
    ),
    "reset-before-catching-up": PlantedBug(
        "a set, a clear or a removal acts before its device has caught up",
        "shift", WaitingOperations, "must_enqueue", returns(value=False),
    ),
    "waiting-undoes-later": PlantedBug(
        "an operation that has waited also undoes what others have written since its acknowledgement",
        "latecomer", Acceptance, "follows", returns(value=True), seed=1,
    ),
    "shared-value-redated": PlantedBug(
        "a value from before the first link is redated although other devices have received it since",
        "barn", WriteTimes, "seal", returns(value=False), seed=1,
    ),
    "linked-write-redated": PlantedBug(
        "a value is redated although its device had a link when it was written",
        "barn", MeshState, "is_alone", returns(value=True), seed=1,
    ),
    "early-write-not-defended": PlantedBug(
        "a value with an early date loses to an older one",
        "homecoming", EarlyWrites, "refuses", returns(value=False), seed=2,
    ),
    "early-total-not-defended": PlantedBug(
        "a counter's set with an early date loses to an older one",
        "homecoming", EarlyResets, "redated", returns(None), seed=2,
    ),
    "early-report-not-defended": PlantedBug(
        "last night's report places a shared obstacle",
        "dawn", ReportedObstacles, "_defend", returns(value=False),
    ),
    "night-counts-as-nothing": PlantedBug(
        "a device does not learn where its neighbours' clocks have resumed",
        "dawn", WriteOrder, "on_hello", returns(value=False),
    ),
    "paused-lifetime-stays": PlantedBug(
        "a rover that was off keeps a record that the fleet has expired",
        "morning,lapse", PausedLifetimes, "shorten", returns(value=False),
    ),
    "nothing-kept-for-the-absent": PlantedBug(
        "an origin deletes its messages from its disk once one neighbour has them",
        "night", LogWriter, "_has_left", returns(value=True),
    ),
    "fleet-time-not-resumed": PlantedBug(
        "a booting device drops the fleet's time if its system clock is over a day behind",
        "expiry", HybridClock, "_resumes_own_time", _trusts_distant_wall_clock, seed=1,
    ),
    "overdue-obstacle-stays": PlantedBug(
        "the obstacles from before a power cut stay although their device has learnt the true time",
        "shelf", Mesh, "take_dated_events", returns({}), seed=1,
    ),
    "no-previews": PlantedBug(
        "a returning rover gets the newest event of each obstacle only after the older ones",
        "outing", previews, "on_request", returns(None),
    ),
    "previews-not-shown": PlantedBug(
        "a returning rover skips the older events, but shows the newest one only at the end of the backlog",
        "outing", previews, "_show", returns(None),
    ),
    "resting-obstacle-not-stored": PlantedBug(
        "the moves of other obstacles push an obstacle's only event off the disk",
        "traffic", NewestEvents, "store_own", returns(None),
    ),
}  # fmt: skip
