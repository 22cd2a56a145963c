"""A device waits for a neighbour that holds the missing bundles, even if others have passed but no longer hold them.

`b` restarts, so it has passed the messages of `a` but holds none. `d` was disconnected. It is linked only with `b` for
a while, and then with `c`, which holds everything.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.repair import repair
from sim.faults.plants import PlantedBug

if TYPE_CHECKING:
    from sim.scene import Scene

RULE = (
    "digests have the passed position and the low-water mark; a gap is given up only after a while"
)
BUG = PlantedBug(
    "a gap that no neighbour can fill is given up at once",
    "",
    repair,
    "GAP_TIMEOUT_AWAY_MS",
    lambda _: 0,
)


def run(scene: Scene) -> None:
    """Run the scenario."""
    network = scene.network("abcd", [("a", "b"), ("a", "c"), ("b", "c"), ("b", "d"), ("c", "d")])
    network.partition([("b", "d"), ("c", "d")])
    wanted = [b"%d" % number for number in range(5)]
    for payload in wanted:
        network.publish("a", "t", payload, qos=1)
        network.run(20)
    network.kill("a")
    network.kill("b")
    network.run(200)
    network.partition([("b", "c")])
    network.boot("b")
    network.cut.discard(("b", "d"))
    network.connect(("b", "d"))
    network.run(12_000)
    scene.expect_equal(network.devices["d"].gaps, [], "gaps while no neighbour holds the messages")
    network.heal()
    network.run(4_000)
    scene.expect_equal(network.payloads("d", rebuild=False), wanted, "messages received by d")
    scene.expect_equal(network.devices["d"].gaps, [], "gaps of d")
