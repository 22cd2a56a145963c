"""Gives orders at a device, and reads its stop signal."""

import asyncio
import json
from contextlib import asynccontextmanager

from flockmq.cli.apps.demo.starter import Starter
from flockmq.models.publishing.node_access import NodeAccess
from flockmq_agent.fleet.settings.part import SettingsPart
from flockmq_agent.fleet.settings.publishing import SettingChange, publish_setting
from flockmq_broker.api.runtime import cancel_and_wait
from tests.support.waiting import until

STOP, GO = "true", "null"


async def order(at, value, identity=None, device=""):
    """Publish what `swarm stop` or `swarm go` publishes, and let it spread.

    The pause also keeps two orders apart on virtual time: equal orders of one millisecond are the same order.
    """
    access = NodeAccess(at.node, identity, at._parts.require(SettingsPart).current)
    await publish_setting(access, SettingChange("flockmq-stop", value, device=device))
    await asyncio.sleep(0.05)


@asynccontextmanager
async def with_permit(robot):
    """Run a robot's device, and send a `go` whenever it needs one. A test that blocks the event loop freezes it."""
    async with robot:
        starter, access = Starter(), NodeAccess(robot.node, None, robot._current_values)
        work = starter.follow(robot.node.device, access), starter.run()
        tasks = [*map(asyncio.create_task, work)]
        try:
            await until(lambda: "start" not in causes(robot), "the robot's permit")
            yield robot
        finally:
            for task in tasks:
                await cancel_and_wait(task)


def causes(device):
    return set(json.loads(device.node.ingress.retained_entry("local/flockmq/stop").payload))
