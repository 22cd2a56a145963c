"""A device that was away for longer than tombstones are kept neither restores deleted values nor deletes others.

`c` is off while `a` deletes one topic and publishes another, and for three times as long as tombstones are kept, which
is 20 s here. When `c` returns, the deleted value stays deleted, the new one stays, and so does the one that `c` itself
published earlier.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from flockmq_broker.mesh.retained_map import horizon
from flockmq_broker.mesh.retained_map.compacted_tombstones import CompactedTombstones
from sim.faults.plants import PlantedBug, planted

if TYPE_CHECKING:
    from sim.scene import Scene

RULE = "an old tombstone is compacted, and still deletes; a value without one stays"

FORGET_MS = 20_000
"""Tombstone lifetime in this scenario, instead of ten days."""
STEP = 1_000 << LOGICAL_BITS
"""Step of the tombstone horizon in this scenario, instead of an hour."""


def _forgetful(_: Any) -> Any:
    return lambda _self, _tombstone: None


BUG = PlantedBug("no compacted tombstones are kept", "", CompactedTombstones, "add", _forgetful)


def run(scene: Scene) -> None:
    """Run the scenario."""
    forget = PlantedBug("", "", horizon, "TOMBSTONE_MS", lambda _: FORGET_MS)
    step = PlantedBug("", "", horizon, "_HOUR", lambda _: STEP)
    with planted(forget), planted(step):
        _run(scene)


def _run(scene: Scene) -> None:
    network = scene.network("abc", [("a", "b"), ("b", "c")])
    network.run(2 * FORGET_MS)
    network.publish("a", "deleted", b"once", qos=1, retained=True)
    network.publish("a", "stays", b"value", qos=1, retained=True)
    network.publish("c", "own", b"of c", qos=1, retained=True)
    network.run(1_000)
    network.kill("c")
    network.publish("a", "deleted", b"", qos=0, retained=True)
    network.publish("a", "meanwhile", b"new", qos=1, retained=True)
    network.run(3 * FORGET_MS)
    remembered = [t for t, e in network.devices["a"].running.retained.items() if not e.payload]
    scene.expect_equal(remembered, [], "tombstones that a still keeps")
    network.restart("c")
    network.run(20_000)
    wanted = {"stays": b"value", "own": b"of c", "meanwhile": b"new"}
    for name in "abc":
        scene.expect_equal(network.retained(name), wanted, f"the map of {name}")
