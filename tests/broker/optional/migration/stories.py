"""Stories with which several tests of session migration begin."""

import asyncio

from tests.broker.optional.migration.site import numbers


async def second_session(site, client, qos=1, topic_filter="t"):
    """Cut off the device that has neither a's sessions nor their replicas, and let a client subscribe again there."""
    device = site.other_than("a", site.keeper_of("a"))
    site.cut(device)
    await asyncio.sleep(3)
    assert await client.connect(device) is False
    await client.subscribe(topic_filter, qos)
    return device


async def upgraded(site, device, clients):
    """Let clients subscribe while a device knows nothing of migration, as release 0.3.0, and restart it."""
    site[device].clients.router.migration = None
    for client in clients:
        await client.connect(device)
        await client.subscribe("t", 1)
        await client.leave()
    await site.publish(device, numbers(0, 3))
    await site.stop(device)
    await site.boot(device, 2)
