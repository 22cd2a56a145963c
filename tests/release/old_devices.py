"""Runs a device of an earlier release beside one of a `Workbench`."""

import asyncio
import json
import sys
import tomllib
from contextlib import asynccontextmanager

from tests.support.program import started
from tests.support.releases import environment

OLD_DEVICE = """
import asyncio, json, sys, flockmq, flockmq_agent

async def main():
    async with flockmq.Device(json.loads(sys.argv[1])) as device:
        print(device.port, flockmq_agent.__file__, flush=True)
        await asyncio.Event().wait()

asyncio.run(main())
"""


@asynccontextmanager
async def old_device(release, folder, tables, beside):
    """Run a device `old` of the release, and yield its port."""
    settings = tomllib.loads(tables)
    settings["model" if "model" in settings else "share"]["unsigned"] = True
    node = beside.device.node
    settings |= {"device": "old", "state": str(folder / "old"), "broker": {"port": 0}}
    settings["neighbour"] = [{"name": node.device, "host": "127.0.0.1", "port": node.port}]
    env = environment(release, folder / "release")
    command = [sys.executable, "-P", "-c", OLD_DEVICE, json.dumps(settings)]
    with started(command, env=env, cwd=folder) as process:
        port, source = (await asyncio.to_thread(process.stdout.readline)).split()
        assert source.startswith(str(folder))
        yield int(port)
