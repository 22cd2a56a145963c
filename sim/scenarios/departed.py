"""Forgetting a program repeats nothing, brings no deleted value back, and loses nothing if its name returns.

A program publishes through `a` and ends; `b` deletes its retained value. `c` is cut off before the deletion, and keeps
the program's bundles. Eleven days pass at `a` and `b`, which forget the program and restart. Then `c` returns and
offers all it has. Last, the program returns with its old state.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.limits import FORGET_INTERVAL_MS, REBUILD_MS
from flockmq_broker.mesh.tables.departures import Departures
from sim.faults.plants import PlantedBug

if TYPE_CHECKING:
    from sim.scene import Scene

RULE = "an origin that has ended is forgotten, and its bundles are never delivered again"
BUG = PlantedBug(
    "the bundles of a forgotten origin are taken as new",
    "", Departures, "may_be_repeat", lambda _original: lambda *_: False,
)  # fmt: skip

PROGRAM: Final = "program-0123abcd"
DAY_MS: Final = 24 * 3600 * 1000


def run(scene: Scene) -> None:
    """Run the scenario."""
    network = scene.network(["a", "b", "c", PROGRAM], [("a", "b"), ("b", "c"), ("a", PROGRAM)])
    network.publish(PROGRAM, "t", b"once", qos=1)
    network.publish(PROGRAM, "door", b"open", qos=1, retained=True)
    network.run(REBUILD_MS)
    network.kill(PROGRAM)
    network.partition([("b", "c")])
    network.publish("b", "door", b"", qos=1, retained=True)
    network.run(1_000)
    for name in "ab":
        network.set_wall_clock(name, skew_ms=11 * DAY_MS, synchronised=True)
    network.run(2 * FORGET_INTERVAL_MS)
    for name in "ab":
        network.kill(name)
        network.restart(name)
    network.heal()
    network.run(30_000)
    for name in "ab":
        mesh = network.devices[name].running
        scene.expect_equal(
            {origin for origin, _ in mesh.progress.positions()}, {"b"}, f"origins at {name}"
        )
        scene.expect_equal(network.retained(name), {}, f"retained values of {name}")
    network.set_wall_clock(PROGRAM, skew_ms=11 * DAY_MS, synchronised=True)
    network.restart(PROGRAM)
    network.publish(PROGRAM, "t", b"again", qos=1)
    network.run(5_000)
    for name in "ab":
        received = network.payloads(name, rebuild=False)
        scene.expect_equal(received, [b"once", b"open", b"", b"again"], f"messages of {name}")
        scene.expect_equal(network.devices[name].gaps, [], f"gaps of {name}")
