"""Known bugs that can be injected into the closed loop. For each check there is one that it must find."""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from flockmq_agent.actions.commands.fallback import Fallback
from flockmq_agent.actions.commands.lapses import Lapses
from flockmq_agent.actions.commands.part import CommandsPart
from flockmq_agent.actions.commands.requirements import NEVER, Requirements
from flockmq_agent.actions.commands.watched_ground import WatchedGround
from flockmq_agent.fleet.interest.floor_interest import FloorInterest
from flockmq_agent.sensors.floor.pose_reports import PoseReporter
from flockmq_agent.sensors.floor.unused_kinds import UnusedKinds
from flockmq_agent.world.floor.cautious import CautiousObject
from flockmq_agent.world.floor.evidence import Evidence
from flockmq_agent.world.floor.ground import Sector
from flockmq_agent.world.floor.lost import LostObjects
from flockmq_agent.world.floor.observing import Observing
from flockmq_agent.world.floor.view import Floor
from flockmq_agent.world.reducer import World
from flockmq_broker.node.leases import Leases
from sim.faults.plants import PlantedBug

__all__ = ["PLANTS"]


def _returns(value: object) -> Any:
    return lambda _: lambda *_, **__: value


def _only_the_map(_: Any) -> Any:
    return lambda floor, key: [CautiousObject(each)] if (each := floor.mapped(key)) else []


def _all_scans(original: Any) -> Any:
    def bug(self: Requirements, basis: Any, now_ns: int) -> Any:
        yield from original(self, basis, now_ns)
        for floor in basis.floors.values():
            yield from (Evidence.of_scan(each.name, each.scanned_ns) for each in floor.observers)

    return bug


def _on_arrival(original: Any) -> Any:
    return lambda world, route, message, now_ns: original(
        world, route, replace(message, made_ns=now_ns), now_ns
    )


PLANTS: Final = {
    "tidy-map": PlantedBug(
        "decisions use the map, which lacks new, doubted and hidden tracks",
        "none", Floor, "_cautious_of", _only_the_map, seed=8,
    ),
    "no-sector": PlantedBug(
        "`nearest` ignores its sector, so that people behind the robot count",
        "none", Sector, "faces", _returns(value=True), seed=1,
    ),
    "no-body": PlantedBug(
        "a robot's pose is no object for the others",
        "none", PoseReporter, "_tracks", _returns(()), seed=35,
    ),
    "own-obstacle": PlantedBug(
        "a robot brakes for its own body",
        "none", Floor, "without_body", lambda _: lambda _, objects: objects, seed=4,
    ),
    "forgets-the-lost": PlantedBug(
        "objects expire together with their observer",
        "hidden,death", LostObjects, "objects", _returns(()), seed=4,
    ),
    "plain-fallback": PlantedBug(
        "a command with `safe` gives its configured fallback, whatever it knows",
        "hidden,model-error", Fallback, "_safer", lambda _: lambda _, fallback, _known: fallback, seed=11,
    ),
    "age-from-report": PlantedBug(
        "a scan is as old as its report, however long the detector took",
        "lag", Observing, "scanned_ns", lambda _: property(lambda each: each.published_ns), seed=3,
    ),
    "age-from-arrival": PlantedBug(
        "a report is new when it arrives, however long it has waited in a queue",
        "slow,roam", World, "_apply_report", _on_arrival, seed=3,
    ),
    "ageless-pose": PlantedBug(
        "a command does not look at the age of the pose",
        "pose", Requirements, "of_pose", _returns(NEVER), seed=1,
    ),
    "endless-lease": PlantedBug(
        "a device keeps the last command when its lease has ended",
        "partition", Leases, "_on_timer", _returns(None), seed=8,
    ),
    "requires-nothing": PlantedBug(
        "each entry of `requires` counts as met",
        "refused", Requirements, "_of_entry", _returns(NEVER), seed=8,
    ),
    "all-is-watched": PlantedBug(
        "ground that nobody covers counts as watched",
        "gap", WatchedGround, "evidence", _returns(()), seed=1,
    ),
    "far-scans-count": PlantedBug(
        "a result is as old as the oldest scan of any ground",
        "lag", Requirements, "_on_the_ground", _all_scans, seed=11,
    ),
    "only-samples": PlantedBug(
        "a robot takes every observer for a distant one",
        "hidden", FloorInterest, "reads", _returns(value=False), seed=2,
    ),
    "silent-fallback": PlantedBug(
        "a fallback is never a problem",
        "pose", CommandsPart, "problems", _returns(()), seed=1,
    ),
    "silent-chatter": PlantedBug(
        "repeated short fallbacks are no problem",
        "stutter", Lapses, "chatter", _returns(None), seed=10,
    ),
    "silent-word": PlantedBug(
        "an observer that reports only unused kinds is not noticed",
        "word", UnusedKinds, "problems", _returns(()), seed=1,
    ),
}  # fmt: skip
