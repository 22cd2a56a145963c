"""A reliable message that expires in transit travels on as a header. It is not delivered and leaves no gap."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from flockmq_broker.mesh.tables.log import EncodedBundle
from flockmq_broker.mesh.wire.frame import NO_EXPIRY
from sim.faults.plants import PlantedBug

if TYPE_CHECKING:
    from sim.scene import Scene

RULE = "lifetime travels as remaining milliseconds; an expired reliable bundle closes its sequence"


def _ageless(_: Any) -> Any:
    def bug(self: EncodedBundle, now_ns: int) -> int:
        del now_ns
        return self.header.lifetime_ms or NO_EXPIRY

    return bug


BUG = PlantedBug("the age of a bundle is ignored", "", EncodedBundle, "remaining_ms", _ageless)


def run(scene: Scene) -> None:
    """Run the scenario."""
    network = scene.network("abc", [("a", "b"), ("b", "c")])
    network.partition([("a", "b")])
    network.publish("a", "t", b"short", qos=1, lifetime_ms=300)
    network.publish("a", "t", b"long", qos=1, lifetime_ms=60_000)
    network.publish("a", "t", b"ever", qos=1)
    network.run(1_000)
    network.heal()
    network.run(2_000)
    for name in "bc":
        scene.expect_equal(
            network.payloads(name), [b"long", b"ever"], f"messages received by {name}"
        )
        scene.expect_equal(network.devices[name].gaps, [], f"gaps of {name}")
