"""A device may report about another only that it is `lost`, with the incarnation it knew. A later one outranks that.

`b` reports `a` as lost during a network split, while `a` boots and publishes that it is up. The late report of `b` must
not win: the rank of a status, (incarnation, refutation), decides, and not the clock.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from flockmq_broker.topics.contract import delivery_policy
from flockmq_broker.topics.topic_names import status_topic
from sim.scenarios.rule_03 import BUG

if TYPE_CHECKING:
    from sim.network import Network
    from sim.scene import Scene

__all__ = ["BUG", "RULE", "run"]

RULE = "a device may report another only as `lost`, with the incarnation that it knew"


def run(scene: Scene) -> None:
    """Run the scenario."""
    network = scene.network("abcd", [("a", "b"), ("a", "c"), ("b", "d"), ("c", "d")])
    _publish_status(network, "a", "a", "up")
    network.run(500)
    network.kill("a")
    network.partition([("b", "d")])
    network.boot("a")
    network.connect(("a", "c"))
    _publish_status(network, "a", "a", "up")
    network.run(1_000)
    _publish_status(
        network, "b", "a", "lost", incarnation=network.devices["a"].running.incarnation - 1
    )
    network.run(100)
    network.heal()
    network.connect(("a", "b"))
    network.run(5_000)
    states = {name: _state(network, name) for name in "abcd"}
    scene.expect_equal(states, dict.fromkeys("abcd", "up"), "the status of a on each device")
    _publish_status(network, "d", "a", "lost", incarnation=network.devices["a"].running.incarnation)
    network.run(1_000)
    scene.expect_equal(_state(network, "a"), "lost", "a report about the present incarnation")
    _publish_status(network, "a", "a", "up", refutation=1)
    network.run(1_000)
    states = {name: _state(network, name) for name in "abcd"}
    scene.expect_equal(
        states, dict.fromkeys("abcd", "up"), "the status of a after it refuted the report"
    )


def _publish_status(
    network: Network,
    by: str,
    device: str,
    state: str,
    *,
    incarnation: int | None = None,
    refutation: int = 0,
) -> None:
    if incarnation is None:
        incarnation = network.devices[device].running.incarnation
    status = {"state": state, "incarnation": incarnation, "refutation": refutation, "by": by}
    payload = json.dumps(status).encode()
    topic = status_topic(site="site", device=device)
    policy = delivery_policy(topic, payload, 1, retained=True)
    network.publish(
        by,
        topic,
        payload,
        qos=policy.qos,
        retained=policy.retained,
        priority=policy.priority,
        rank=policy.rank,
    )


def _state(network: Network, name: str) -> str:
    entry = network.devices[name].running.retained.get(status_topic(site="site", device="a"))
    return "" if entry is None else str(json.loads(entry.payload)["state"])
