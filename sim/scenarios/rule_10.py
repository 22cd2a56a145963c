"""Unicast over four hops survives the crash of a relay, and unicast to an unknown device ends as undelivered.

The destination publishes a heartbeat now and then, from which the others learn the route.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from flockmq_broker.mesh.forwarding.unicast import Unicast
from sim.faults.plants import PlantedBug

if TYPE_CHECKING:
    from sim.network import Network
    from sim.scene import Scene

RULE = "unicast is repeated until it is acknowledged end to end, or reported as undelivered"


def _ignore(_: Any) -> Any:
    return lambda *_arguments: None


BUG = PlantedBug(
    "nothing is repeated, and deadlines are ignored", "", Unicast, "resend_due", _ignore
)

EDGES = [("a", "b"), ("b", "c"), ("c", "d"), ("d", "e"), ("b", "x"), ("x", "d")]


def run(scene: Scene) -> None:
    """Run the scenario."""
    network = scene.network("abcdex", EDGES)
    for name in "abcdex":
        network.publish(name, "t", b"hello", qos=1)
    network.run(1_000)
    for number in range(20):
        _call(network, "e", b"%d" % number)
        if number % 10 == 9:
            network.publish("e", "heartbeat", b"up", priority=3, lifetime_ms=3_000)
        if number == 10:
            network.kill("c", silent=True)
        network.run(50)
    for _ in range(10):
        network.publish("e", "heartbeat", b"up", priority=3, lifetime_ms=3_000)
        network.run(500)
    calls = [row[3] for row in network.devices["e"].received if row[2] == "call"]
    lost = {row.clock for row in network.devices["a"].undelivered}
    scene.expect_equal(
        sorted(calls, key=int), [b"%d" % number for number in range(20)], "messages received by e"
    )
    scene.expect_equal(lost, set(), "undelivered messages to e")
    clock = _call(network, "unknown", b"?")
    network.run(5_000)
    ended = [row.clock for row in network.devices["a"].undelivered]
    scene.expect_equal(ended, [clock], "undelivered messages to an unknown device")


def _call(network: Network, to: str, payload: bytes) -> int:
    return network.publish("a", "call", payload, qos=1, lifetime_ms=4_000, to=to)
