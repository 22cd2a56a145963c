"""A robot of the last release and a present one decide on each other's scans, and pass each other's commands on.

Both run a model that release 0.5.0 has packed, which returns the distance of the nearest object.
"""

import asyncio
import json
import subprocess
import sys
from contextlib import AsyncExitStack

import aiomqtt
import pytest

import flockmq
from bench.common.archives import unpack
from tests.agent.fleet.stop_signal.robots import order
from tests.features.floor_tracker.devices import scanning, send, thing
from tests.features.hall.commands.robots import LONG_MS, Controller, controller
from tests.support.paths import DATA
from tests.support.program import PROGRAM, started
from tests.support.releases import LAST, environment

OLD_DEVICE = """
import asyncio, json, sys, flockmq, flockmq_agent

async def main():
    async with flockmq.Device(json.loads(sys.argv[1])) as device:
        print(device.port, flockmq_agent.__file__, flush=True)
        await asyncio.Event().wait()

asyncio.run(main())
"""


def robot(name, folder, x_m, kind, **command):
    """Return the settings of a robot that stands on the x axis, and looks out for one kind."""
    nearest = {"nearest": 1, "kinds": [kind], "view_deg": 360, "of": ["distance"]}
    return {
        "device": name,
        "state": str(folder / name),
        "broker": {"port": 0},
        "floor": {"frame": "hall", "pose": [x_m, 0, 0], "observers": {"lidar": {"range_m": 12}}},
        "model": {"name": "gap", "unsigned": True, "inputs": {"x": nearest}},
        "command": [
            {"topic": f"robots/{name}/speed", "fallback": 0.2, "age_max_ms": LONG_MS, **command}
        ],
    }


async def stand_beside_a_cart(device):
    while True:
        await device.publish(
            "flock/v1/home/sensor/new/pose", '{"x_m": 5, "y_m": 0, "heading_rad": 0}'
        )
        await send(device, [thing("cart", 0, 4)])


@pytest.mark.long
@pytest.mark.parametrize("ending", ["old", "new"])
async def test_scans_commands_and_fallbacks_cross_in_both_directions(tmp_path, ending):
    unpack((DATA / "release-0.5.0" / "folders.tar.gz").read_bytes(), tmp_path)
    env = environment(LAST, tmp_path / "release")
    old_settings = robot(
        "old", tmp_path, 0, "cart", requires=["new/lidar"], safe=False, watched=False
    )
    guards = {"min": 0.1, "safe": "low", "watched": {"range_m": 4}}
    settings = robot("new", tmp_path, 5, "person", requires=["old/lidar"], **guards)
    settings["floor"] |= {"pose": "pose", "body": {"kind": "robot"}}
    settings["floor"]["observers"]["lidar"]["kinds"] = ["cart"]  # only the release watches people
    command = [sys.executable, "-P", "-c", OLD_DEVICE, json.dumps(old_settings)]

    async with AsyncExitStack() as stack, AsyncExitStack() as at_old:
        old = stack.enter_context(started(command, env=env, cwd=tmp_path))
        port, source = (await asyncio.to_thread(old.stdout.readline)).split(maxsplit=1)
        assert source.startswith(str(tmp_path))
        settings["neighbour"] = [{"name": "old", "host": "127.0.0.1", "port": int(port)}]
        new = await stack.enter_async_context(flockmq.Device(settings))
        client = await at_old.enter_async_context(aiomqtt.Client("127.0.0.1", int(port)))
        await client.subscribe("robots/new/speed")
        old_drive = await stack.enter_async_context(controller(new, "robots/old/speed"))
        new_drive = Controller()
        carts = asyncio.create_task(stand_beside_a_cart(new))
        people = asyncio.create_task(scanning(lambda: [thing("person", 5, 3)])(client))
        for task in (carts, people, asyncio.create_task(new_drive.read(client.messages))):
            at_old.callback(task.cancel)
        publish = [*PROGRAM, "model", "publish", tmp_path / "models" / "gap-1", "-p", port]
        await asyncio.to_thread(subprocess.run, publish, check=True)

        await order(new, "null")  # a go
        await old_drive.gets(4)
        await new_drive.gets(3)
        if ending == "old":
            await at_old.aclose()
            old.kill()
            await old_drive.gets(0.2)
        else:
            carts.cancel()
            await new.stop()
            await new_drive.gets(0.1)
