"""Gives orders at a device, and reads its stop signal."""

import asyncio
import json

from flockmq_agent.fleet.settings.part import SettingsPart
from flockmq_agent.fleet.settings.publishing import SettingChange, publish_setting
from flockmq_agent.models.publishing.node_access import NodeAccess

STOP, GO = "true", "null"


async def order(at, value, identity=None, device=""):
    """Publish what `swarm stop` or `swarm go` publishes, and let it spread.

    The pause also keeps two orders apart on virtual time: equal orders of one millisecond are the same order.
    """
    access = NodeAccess(at.node, identity, at._parts.require(SettingsPart).current)
    await publish_setting(access, SettingChange("flockmq-stop", value, device=device))
    await asyncio.sleep(0.05)


def causes(device):
    return set(json.loads(device.node.ingress.retained_entry("local/flockmq/stop").payload))
