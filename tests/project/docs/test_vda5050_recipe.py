"""The VDA 5050 recipe of docs/recipes.md, against the virtual vehicle of vda-5050-lib."""

import asyncio
import contextlib
import json
import shutil
import tomllib
from pathlib import Path
from subprocess import PIPE

import pytest

from flockmq.testing import LocalFleet
from tests.agent.sensors.floor.devices import places
from tests.project.docs.products import VEHICLE, recipe
from tests.support.waiting import DEADLINE_S, until

LIBRARY = Path(__file__).parent / "vda5050"
needs_vehicle = pytest.mark.skipif(
    shutil.which("node") is None or not (LIBRARY / "node_modules" / "vda-5050-lib").is_dir(),
    reason="vda-5050-lib is missing: apt install nodejs npm; npm install --prefix tests/project/docs/vda5050",
)


@contextlib.asynccontextmanager
async def vehicle_at(device):
    """Run the vehicle as a client of a device; yield a function that sets its faults."""
    process = await asyncio.create_subprocess_exec(
        "node", str(LIBRARY / "vehicle.js"), str(device.node.port), stdin=PIPE, stdout=PIPE
    )

    async def set_faults(**faults):
        process.stdin.write(json.dumps(faults).encode() + b"\n")
        assert await asyncio.wait_for(process.stdout.readline(), DEADLINE_S)

    try:
        await set_faults()
        yield set_faults
    finally:
        process.stdin.close()
        await process.communicate()


@needs_vehicle
@pytest.mark.slow
async def test_vehicle_has_a_pose_while_it_is_localised_on_this_floor_and_connected():
    async with LocalFleet() as fleet:
        agv = await fleet.add_device(tomllib.loads(recipe(VEHICLE)))
        other = await fleet.add_device({"device": "other"})
        async with vehicle_at(agv) as set_faults:
            await until(lambda: places(other) == [("robot", 2, 1)], "the vehicle on the map")
            for position, why in (
                ({"positionInitialized": False}, "localise"),
                ({"mapId": "lift"}, "'lift'"),
            ):
                await set_faults(position=position)
                await until(
                    lambda why=why: why in agv.world.own_pose.problem, "the end of the pose"
                )
                await set_faults(position={})
                await until(lambda: not agv.world.own_pose.problem, "the pose")
        await until(lambda: "offline" in agv.world.own_pose.problem, "the vehicle's will")
