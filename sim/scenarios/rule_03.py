"""The retained map orders by (rank, clock, origin): a greater rank wins against a later publish."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry, RetainedMap
from sim.faults.plants import PlantedBug

if TYPE_CHECKING:
    from sim.scene import Scene

RULE = "the retained map orders by (rank, clock, origin)"


def _rankless(original: Any) -> Any:
    def bug(self: RetainedMap, topic: str, entry: RetainedEntry) -> bool:
        return bool(original(self, topic, entry._replace(rank=0)))

    return bug


BUG = PlantedBug("the rank is ignored", "", RetainedMap, "merge", _rankless)


def run(scene: Scene) -> None:
    """Run the scenario."""
    network = scene.network("abc", [("a", "b"), ("b", "c")])
    network.partition([("a", "b")])
    network.publish("a", "model", b"counter 2", qos=1, retained=True, rank=2)
    network.run(100)
    network.publish("c", "model", b"counter 1", qos=1, retained=True, rank=1)
    network.publish("a", "plain", b"earlier", qos=1, retained=True)
    network.run(100)
    network.publish("c", "plain", b"later", qos=1, retained=True)
    network.heal()
    network.run(5_000)
    for name in "abc":
        wanted = {"model": b"counter 2", "plain": b"later"}
        scene.expect_equal(network.retained(name), wanted, f"the map of {name}")
