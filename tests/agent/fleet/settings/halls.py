"""A hall, and how a device sets it."""

import json

from flockmq.models.publishing.node_access import NodeAccess
from flockmq_agent.fleet.settings.part import SettingsPart
from flockmq_agent.fleet.settings.publishing import SettingChange, publish_setting

HALL = "flockmq-hall-map"


def box(west, south, east, north):
    return [[west, south], [east, south], [east, north], [west, north]]


WALLS, SHELF = box(0, 0, 30, 19), box(4, 1, 5, 9)


async def set_to(device, value, /, name=HALL, **options):
    access = NodeAccess(device.node, None, device._parts.require(SettingsPart).current)
    await publish_setting(access, SettingChange(name, json.dumps(value), **options))
