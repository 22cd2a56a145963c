"""Devices with agents, for the tests of operations and merged values."""

import asyncio
import json
from contextlib import asynccontextmanager

from flockmq.testing import LocalFleet

LOCAL = "local/flockmq/"


@asynccontextmanager
async def swarm(*names, links=None, **tables):
    async with LocalFleet(links=links) as fleet:
        for name in names:
            await fleet.add_device({"device": name} | tables)
        yield fleet


async def send(fleet, name, topic, payload="", qos=1):
    await fleet.device(name).publish(LOCAL + topic, payload, qos=qos)


async def merged(fleet, name, topic):
    """Return what a new subscriber gets, once the messages on their way have arrived."""
    await asyncio.sleep(0.3)
    ((_, payload, _),) = fleet.device(name).node.ingress.retained_matching(LOCAL + topic)
    return json.loads(payload)


def problems(fleet, name):
    """Return the text of each problem of operations and agents."""
    listed = fleet.device(name).report()["problems"]
    return [
        f"{each['device']}: {each['what']}: {each['why']}; {each['do']}"
        for each in listed
        if each["kind"] in {"operation", "agent"}
    ]
