"""Helpers that write and watch the topic of a command in a `LocalFleet`."""

import time
from types import SimpleNamespace

from flockmq_broker.mesh.wire.expiry import expiry_ms
from sim.publishing import grouped

TOPIC = "robot/speed"


def heard(node, topic=TOPIC):
    """Return a list that collects the time and payload of each message on a topic."""
    got = []
    node._node.subscribe(
        lambda batch: got.extend((time.monotonic(), each.payload) for each in batch),
        prefixes=(topic,),
    )
    return got


def payloads(got):
    return [payload for _, payload in got]


async def first(node, topic=TOPIC):
    async with node.messages(topic) as stream:
        return (await anext(stream)).payload


def listening(node):
    return SimpleNamespace(broker=node)


def publish_unchecked(node, payload, topic=TOPIC, properties=b"", **options):
    """Publish as a device of release 0.5.0 does, which knows no owners."""
    options |= {"properties": properties, "lifetime_ms": expiry_ms(properties)}
    node._node._mesh.publish(topic, payload, time.monotonic_ns(), **grouped(**options))
    node._node.request_flush()
