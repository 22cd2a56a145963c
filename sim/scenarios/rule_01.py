"""Reliable and best-effort messages never share a bundle, and conflation drops only superseded values.

A best-effort bundle may replace a queued one only if it covers all topics of that bundle. The path to `b` is
full while `a` publishes best-effort values on two topics with reliable messages between them, and the backlog
is so long that `b` is considered behind. On the busy topic the newest value must arrive, and on the other topic its
only value. All reliable messages must arrive in order.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from flockmq_broker.mesh.limits import BEHIND_BYTES
from flockmq_broker.mesh.link.outbox import Outbox
from sim.faults.plants import PlantedBug
from sim.path import PathConditions

if TYPE_CHECKING:
    from sim.scene import Scene

RULE = "a bundle is reliable or best-effort, and a queued best-effort one is replaced only by one that covers it"


def _replace_anything(_original: Any) -> Any:
    return lambda *_: True


BUG = PlantedBug(
    "a best-effort bundle replaces any other of its lane",
    "",
    Outbox,
    "_supersedes",
    _replace_anything,
)


def run(scene: Scene) -> None:
    """Run the scenario."""
    network = scene.network("ab", [("a", "b")])
    path = network.path("a", "b")
    path.conditions = PathConditions(capacity_bytes=1)
    network.clog("a", "b", network.now_ns + 1_000_000_000)
    for _ in range(2):  # one on the path, and one behind it
        network.publish("a", "fill", bytes(BEHIND_BYTES), qos=1)
    for number in range(20):
        network.publish("a", "once" if number == 5 else "often", b"%d" % number)
        network.publish("a", "kept", b"%d" % number, qos=1)
    mesh = network.devices["a"].running
    scene.expect(mesh.statistics().peers[0].conflated > 0, "no bundle was replaced")
    network.run(10_000)
    received = network.devices["b"].received
    of = {
        topic: [row[3] for row in received if row[2] == topic]
        for topic in ("once", "often", "kept")
    }
    scene.expect_equal(of["once"], [b"5"], "values of the quiet topic")
    scene.expect_equal(of["often"][-1:], [b"19"], "the newest value of the busy topic")
    scene.expect_equal(of["kept"], [b"%d" % number for number in range(20)], "reliable messages")
