"""A device that lost its disk starts above the incarnation that its neighbours know. Nothing is lost or repeated."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from flockmq_broker.mesh.lifecycle import incarnations
from sim.disk import Disk
from sim.faults.plants import PlantedBug
from sim.watcher import CrashKind

if TYPE_CHECKING:
    from sim.scene import Scene

RULE = "the incarnation rises at each boot, and above what neighbours know after a lost disk"


def _nothing(_: Any) -> Any:
    return lambda *_arguments: None


BUG = PlantedBug("the incarnation is not raised", "", incarnations, "_move", _nothing)


def run(scene: Scene) -> None:
    """Run the scenario."""
    network = scene.network("abc", [("a", "b"), ("a", "c"), ("b", "c")], incarnation_max=1 << 20)
    network.publish("a", "t", b"old", qos=1)
    network.run(500)
    before = network.devices["a"].running.incarnation
    network.kill("a", how=CrashKind.DISK)
    network.devices["a"].disk = Disk(1)
    network.boot("a")
    network.publish("a", "t", b"unsent", qos=1)
    for edge in network.edges:
        network.connect(edge)
    network.run(2_000)
    network.publish("a", "t", b"new", qos=1)
    network.run(2_000)
    scene.expect(
        network.devices["a"].running.incarnation > before, "the incarnation was not raised"
    )
    for name in "bc":
        wanted = [b"old", b"unsent", b"new"]
        scene.expect_equal(
            network.payloads(name, rebuild=False), wanted, f"messages received by {name}"
        )
        scene.expect_equal(network.devices[name].gaps, [], f"gaps of {name}")
