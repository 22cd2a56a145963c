"""Messages that a device has moved past are delivered once when their origin returns with them on its disk.

The devices are in a row: `a`, `c`, `b`. `b` is off while `a` publishes. Then `a` is killed, and `c` restarts, so no
running device holds the messages. `b` starts, moves past them, and restarts again. `a` returns after `c` has stopped
fetching history, so only a search that `c` forwards can reach it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.limits import GAP_TIMEOUT_AWAY_MS, REBUILD_MS, SEARCH_PAUSE_MAX_MS
from flockmq_broker.mesh.tables.holes import Holes
from sim.faults.plants import PlantedBug

if TYPE_CHECKING:
    from sim.scene import Scene

RULE = "a gap stays open for any device that returns with its bundles"
BUG = PlantedBug(
    "bundles that turn up after their stream has moved past them are dropped",
    "", Holes, "admits", lambda _original: lambda *_: False,
)  # fmt: skip


def run(scene: Scene) -> None:
    """Run the scenario."""
    network = scene.network("abc", [("a", "c"), ("b", "c")])
    network.kill("b")
    wanted = [b"%d" % number for number in range(5)]
    for payload in wanted:
        network.publish("a", "t", payload, qos=1)
        network.run(20)
    for name in "ac":
        network.kill(name)
    for name in "cb":
        network.restart(name)
    network.run(GAP_TIMEOUT_AWAY_MS + 10_000)
    network.kill("b")
    network.restart("b")
    network.run(REBUILD_MS)
    scene.expect_equal(
        network.devices["b"].running.statistics().missing, {"a": (5, True)}, "missing at b"
    )
    network.restart("a")
    network.publish("a", "t", b"later", qos=1)
    network.run(SEARCH_PAUSE_MAX_MS + 2_000)
    network.kill("b")
    network.restart("b")
    network.run(SEARCH_PAUSE_MAX_MS)
    received = sorted(network.payloads("b", rebuild=False))
    scene.expect_equal(received, [*wanted, b"later"], "messages received by b")
    scene.expect_equal(network.devices["b"].running.statistics().missing, {}, "missing at b")
