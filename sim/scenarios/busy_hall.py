"""A robot that was away from a busy hall gets every order, and little else.

The devices are in a row: `camera`, `hall`, `robot`. While the robot is off, both others publish obstacle events that
expire, counts that supersede each other, and landmarks that come and go. The orders share the camera's stream with its
counts and landmarks. Both restart meanwhile, so the orders must survive on the camera's disk, too.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh import limits
from flockmq_broker.mesh.tables.log import BundleLog
from sim.faults.plants import PlantedBug
from sim.faults.tight import tightened

if TYPE_CHECKING:
    from sim.network import Network
    from sim.scene import Scene

RULE = "expired and superseded messages displace no others"
BUG = PlantedBug(
    "obsolete bundles keep their places in the log",
    "", BundleLog, "_mark_obsolete", lambda _original: lambda *_: None,
)  # fmt: skip
ORDER_BYTES_MAX: Final = 200
"""What the return may cost for each order: its bundle, and a skip."""
OBSOLETE_BYTES_MAX: Final = 200
"""What the return may cost for each obsolete bundle that is not yet part of a skip."""


def run(scene: Scene) -> None:
    """Run the scenario with a log of 60 bundles."""
    with tightened(wanted=True, devices=3):
        stay_away(scene, orders=8, order_s=4, events_per_s=2, ttl_ms=1_000)


def stay_away(scene: Scene, *, orders: int, order_s: int, events_per_s: int, ttl_ms: int) -> int:
    """Keep the robot away for some orders, and check its return. Returns the bytes that it has then received."""
    edges = [("camera", "hall"), ("hall", "robot")]
    network = scene.network(["camera", "hall", "robot"], edges, recording=False)
    network.kill("robot")
    wanted = [b"order %d" % number for number in range(orders)]
    for number, order in enumerate(wanted):
        network.publish("camera", "orders/robot", order, qos=1)
        for second in range(number * order_s, (number + 1) * order_s):
            _chatter(network, second, events_per_s, ttl_ms)
        if number == orders * 3 // 4:
            for act in (network.kill, network.restart):
                act("camera")
                act("hall")
    network.recording = True
    network.run(ttl_ms + 2_000)
    network.restart("robot")
    network.run(3_000)
    robot = network.devices["robot"]
    received = [each for each in network.payloads("robot", rebuild=False) if b"order" in each]
    scene.expect_equal(received, wanted, "orders received by the robot")
    scene.expect_equal(robot.gaps, [], "gaps at the robot")
    scene.expect_equal(network.retained("robot"), network.retained("hall"), "values at the robot")
    size_bytes = sum(peer.bytes_in for peer in robot.running.statistics().peers)
    bytes_max = 10_000 + orders * ORDER_BYTES_MAX + limits.OBSOLETE_BUNDLES_MAX * OBSOLETE_BYTES_MAX
    scene.expect(size_bytes < bytes_max, f"the return took {size_bytes} bytes")
    return size_bytes


def _chatter(network: Network, second: int, events_per_s: int, ttl_ms: int) -> None:
    """Publish one second of what devices publish by themselves."""
    for name in ("camera", "hall"):
        network.publish(name, f"count/{name}", b"%d" % second, qos=1, retained=True)
    landmark = b"" if second % 2 else b"pallet"
    network.publish("camera", f"landmark/{second // 2}", landmark, qos=1, retained=True)
    for event in range(events_per_s):
        name = ("camera", "hall")[event % 2]
        options = {"qos": 1, "priority": 1, "lifetime_ms": ttl_ms, "floods": False}
        network.publish(name, f"obstacle/{name}/{event}", bytes(150), **options)
    network.run(1_000)
