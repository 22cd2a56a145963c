"""Publishes commands that are sent by interest."""

import asyncio


async def drive(node, count):
    """Publish two sampled commands ten times a second, and return the payloads of each."""
    for payload in (payloads := [b"%d" % number for number in range(count)]):
        for topic in ("speed", "other"):
            node.demand.sample(topic, 2_000)
            node.leased_topics.publish(topic, payload, 500, b"stop")
        await asyncio.sleep(0.1)
    return payloads
