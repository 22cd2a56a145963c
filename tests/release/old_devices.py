"""Runs a device of an earlier release beside one of a `Workbench`."""

import asyncio
import json
import sys
import time
import tomllib
from contextlib import asynccontextmanager

import flockmq
from flockmq_broker.base.runtime import wall_clock
from tests.support.program import output_of, started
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


def boot_at(unix_s, monkeypatch):
    """Let devices of this process start as after a boot at a time, with a synchronised clock."""
    time_ns, since_s = time.time_ns, time.time() - unix_s
    monkeypatch.setattr(time, "time_ns", lambda: time_ns() - round(since_s * 1e9))
    monkeypatch.setattr(time, "time", lambda: time.time_ns() / 1e9)
    monkeypatch.setattr(wall_clock, "machine_boot", lambda: "a later boot")
    monkeypatch.setattr(wall_clock, "is_synchronised", lambda: True)
    monkeypatch.setattr(wall_clock, "hardware_ms", lambda: None)


def link(r1, r2):
    r2.node.dial(flockmq.Neighbour("r1", "127.0.0.1", r1.node.link_port))


def stop_reasons(port):
    shown = output_of("sub", "-p", port, "-C", 1, "local/flockmq/stop")
    return json.loads(shown[shown.index("{") : shown.rindex("}") + 1])
