"""Retained limits apply to publishes. Maps that filled up separately evict by the same rule when they merge."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from flockmq_broker.mesh.events import MeshFullError
from flockmq_broker.mesh.retained_map.retained_map import RetainedMap
from sim.faults.plants import PlantedBug
from sim.faults.tight import SMALL, tightened

if TYPE_CHECKING:
    from sim.network import Network
    from sim.scene import Scene

RULE = "retained limits apply to publishes; merged maps evict by one rule at a higher limit"


def _always(_: Any) -> Any:
    return lambda *_arguments: True


BUG = PlantedBug("the limits are ignored", "", RetainedMap, "has_room", _always)


def run(scene: Scene) -> None:
    """Run the scenario."""
    limit = SMALL["RETAINED_TOPICS_MAX"]
    with tightened(wanted=True, devices=3):
        network = scene.network("abc", [("a", "b"), ("b", "c")])
        network.partition([("a", "b"), ("b", "c")])
        for name in "abc":
            taken = sum(_publish(network, name, number) for number in range(2 * limit))
            scene.expect_equal(taken, limit, f"topics accepted by {name}")
            network.run(50)
        network.heal()
        network.run(20_000)
        maps = {name: network.retained(name) for name in "abc"}
        scene.expect_equal(
            len(maps["a"]), SMALL["RETAINED_MERGED_TOPICS_MAX"], "topics after the merge"
        )
        scene.expect(maps["a"] == maps["b"] == maps["c"], "the maps differ")
        newest = {f"r/c/{number}" for number in range(limit)}
        scene.expect(newest <= set(maps["a"]), "the newest topics were evicted")


def _publish(network: Network, name: str, number: int) -> bool:
    try:
        network.publish(name, f"r/{name}/{number}", b"v", qos=1, retained=True)
    except MeshFullError:
        return False
    return True
