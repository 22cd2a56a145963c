"""Credit causes no deadlock in a loaded ring, and a neighbour that stops reading does not slow down the others.

Four devices in a ring of slow links publish more than the links can hold. Then nothing arrives at `d` for 20 s. The
others must receive everything that `a` publishes meanwhile, and `d` must catch up afterwards.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from flockmq_broker.mesh.events import MeshFullError
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.link.credit import Credit
from sim.faults.plants import PlantedBug
from sim.path import PathConditions

if TYPE_CHECKING:
    from sim.network import Network
    from sim.scene import Scene

RULE = "credit returns when a bundle is logged; a neighbour that does not read is suspended"


def _never(_: Any) -> Any:
    return lambda *_arguments: False


BUG = PlantedBug("credit is never granted again", "", Credit, "should_grant", _never)

LARGE = bytes(50_000)
RING = [("a", "b"), ("b", "c"), ("c", "d"), ("a", "d")]


def run(scene: Scene) -> None:
    """Run the scenario."""
    network = scene.network("abcd", RING)
    for edge in RING:
        for source, target in (edge, edge[::-1]):
            network.path(source, target).conditions = PathConditions(capacity_bytes=60_000)
    for number in range(40):
        for name in "abcd":
            _publish(network, name, "bulk", LARGE, priority=4)
            _publish(network, name, "t", b"%d" % number)
        network.run(5)
    network.run(20_000)
    for name in "abcd":
        scene.expect_equal(_counts(network, name), (160, 160), f"bulk and small messages at {name}")
    for source in "ac":
        network.clog(source, "d", network.now_ns + 20_000 * MS)
    for number in range(150):
        _publish(network, "a", "t", b"late %d" % number)
        _publish(network, "a", "bulk", LARGE, priority=4)
        network.run(10)
    network.run(3_000)
    for name in "bc":
        scene.expect_equal(
            _counts(network, name), (310, 310), f"messages at {name} while d does not read"
        )
    network.run(60_000)
    scene.expect_equal(_counts(network, "d"), (310, 310), "messages at d when it reads again")


def _publish(network: Network, name: str, topic: str, payload: bytes, priority: int = 2) -> None:
    """Publish, and retry for up to 10 s while the mesh is full, as a publisher should."""
    for _ in range(500):
        try:
            network.publish(name, topic, payload, qos=1, priority=priority)
        except MeshFullError:
            network.run(20)
        else:
            return


def _counts(network: Network, name: str) -> tuple[int, int]:
    topics = [row[2] for row in network.devices[name].received if not row[4]]
    return topics.count("bulk"), topics.count("t")
