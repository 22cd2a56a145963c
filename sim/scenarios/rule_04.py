"""A retained message older than the map's entry is not delivered, and still completes its place in the stream."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from flockmq_broker.mesh.retained.merger import RetainedMerger
from sim.faults.plants import PlantedBug

if TYPE_CHECKING:
    from sim.scene import Scene

RULE = "a superseded message completes its place in the stream and is not delivered"


def _always(original: Any) -> Any:
    def bug(self: RetainedMerger, *arguments: Any, **options: Any) -> bool:
        original(self, *arguments, **options)
        return True

    return bug


BUG = PlantedBug("superseded values are delivered", "", RetainedMerger, "retain", _always)


def run(scene: Scene) -> None:
    """Run the scenario."""
    network = scene.network("abc", [("a", "b"), ("b", "c")])
    network.partition([("a", "b")])
    network.publish("a", "r", b"old", qos=1, retained=True)
    network.publish("a", "t", b"behind", qos=1)
    network.run(100)
    network.publish("b", "r", b"new", qos=1, retained=True)
    network.heal()
    network.run(5_000)
    for name in "bc":
        scene.expect_equal(
            network.payloads(name), [b"new", b"behind"], f"messages received by {name}"
        )
    scene.expect_equal(network.payloads("a")[-1:], [b"new"], "the last message received by a")
    superseded = network.devices["b"].running.statistics().counters.get("superseded", 0)
    scene.expect(superseded, "nothing was superseded")
