"""Known bugs that can be injected into the closed loop. The checker must find each, and each question finds some."""

from __future__ import annotations

from typing import Any, Final

from flockmq.features.hall.decision import decide
from flockmq.features.hall.decision.settings import Settings
from flockmq_agent.sensors.floor.pose_reports import PoseReporter
from flockmq_agent.world.floor import state
from flockmq_agent.world.floor.cautious import CautiousObject
from flockmq_agent.world.floor.lost import LostObjects
from flockmq_agent.world.floor.own_pose import OwnPose
from flockmq_agent.world.floor.view import Floor
from sim.faults.plants import PlantedBug, returns

__all__ = ["PLANTS"]


def _only_the_map(_: Any) -> Any:
    return lambda floor, key: [CautiousObject(each)] if (each := floor.mapped(key)) else []


def _plain_fallback(original: Any) -> Any:
    return lambda settings, limit, value: (
        limit if limit == settings.fallback else original(settings, limit, value)
    )


PLANTS: Final = {
    "tidy-map": PlantedBug(
        "decisions use the map, which lacks new, doubted and hidden tracks",
        "none", Floor, "_cautious_of", _only_the_map, seed=16,
    ),
    "no-body": PlantedBug(
        "a robot's pose is no object for the others",
        "none", PoseReporter, "_tracks", returns(()), seed=32,
    ),
    "own-obstacle": PlantedBug(
        "a robot brakes for its own body",
        "none", Floor, "without_body", lambda _: lambda _, objects: objects, seed=1,
    ),
    "plain-fallback": PlantedBug(
        "a command with `safe` gives its configured fallback, whatever it knows",
        "pose,hang", Settings, "safer", _plain_fallback, seed=2,
    ),
    "believes-jumps": PlantedBug(
        "a pose counts at once, however far it has jumped",
        "wrong-pose", OwnPose, "jump_to", returns(None), seed=78,
    ),
    "forgets-the-lost": PlantedBug(
        "objects expire together with their observer",
        "hidden,death,hang,dead-spot", LostObjects, "by_frame", returns({}), seed=10,
    ),
    "stays-unproven": PlantedBug(
        "after a burst of lapses, the evidence never counts as steady again",
        "stutter", decide, "STABLE_NS", lambda _: 10**15, seed=16,
    ),
    "believes-misses": PlantedBug(
        "whoever is missed for a second has left",
        "misses", state, "MISS_NS", lambda _: 0, seed=1,
    ),
}  # fmt: skip
