"""A broken broadcast tree is repaired even if its origin publishes only best-effort messages.

In a triangle, `c` receives the bundles of `a` directly or from `b`. The path in use is blocked silently, in that
direction only. Announcements on the other path must graft it before `a` would be considered lost.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from flockmq_broker.mesh.forwarding.tree import BroadcastTrees
from flockmq_broker.mesh.limits import MS
from sim.faults.plants import PlantedBug

if TYPE_CHECKING:
    from sim.network import Network
    from sim.scene import Scene

RULE = "the newest best-effort bundle of each origin is announced; if it is missing, the tree is grafted"


def _nothing(_: Any) -> Any:
    return lambda *_arguments: None


BUG = PlantedBug("announcements are ignored", "", BroadcastTrees, "on_announcement", _nothing)


def run(scene: Scene) -> None:
    """Run the scenario."""
    network = scene.network("abc", [("a", "b"), ("a", "c"), ("b", "c")])
    _beat(network, 30)
    sent = {name: _bundles_out(network, name, "c") for name in "ab"}
    _beat(network, 10)
    carrier = max("ab", key=lambda name: _bundles_out(network, name, "c") - sent[name])
    received_before = len(network.payloads("c"))
    network.block(carrier, "c", blocked=True)
    began_ns = network.now_ns
    while len(network.payloads("c")) == received_before and network.now_ns - began_ns < 5_000 * MS:
        _beat(network, 1)
    waited_ms = (network.now_ns - began_ns) // MS
    scene.expect(waited_ms < 1_500, f"c received nothing from a for {waited_ms} ms")
    counters = [device.running.statistics().counters for device in network.devices.values()]
    scene.expect(any(row.get("grafts") for row in counters), "no tree was grafted")


def _beat(network: Network, times: int) -> None:
    for _ in range(times):
        network.publish("a", "heartbeat", b"up", priority=3, lifetime_ms=3_000)
        network.run(100)


def _bundles_out(network: Network, name: str, peer: str) -> int:
    rows = network.devices[name].running.statistics().peers
    return next(row.bundles_out for row in rows if row.name == peer)
