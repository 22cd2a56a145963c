"""The last pose of a robot with the last release is shared through a device with that release, and so is its end."""

import json
import sys
import time

import pytest

import flockmq
from flockmq_agent.world.summaries.agreement import shared_digest
from tests.broker.security.identity.fleet import FleetIdentities
from tests.support.program import started
from tests.support.releases import LAST, environment
from tests.support.waiting import until

OLD_ROBOT = """
import asyncio, json, sys, flockmq
from flockmq_agent.world.summaries.agreement import shared_digest

async def main():
    async with flockmq.Device(json.loads(sys.argv[1])) as device:
        while True:
            if not device.node.retained_value("no-poses"):
                await device.publish("flock/v1/home/sensor/old/pose", {"x_m": 3, "y_m": 0, "heading_rad": 0})
            world = device.world.snapshot()
            await device.publish("echo", {
                "port": device.node.link_port,
                "digest": shared_digest(world),
                "zones": {frame: list(floor.outlines) for frame, floor in world.floors.items()},
                "invalid": list(device.world.statistics().last_invalid),
            }, retain=True)
            await asyncio.sleep(0.2)

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.parametrize("tags", ["", "mac", pytest.param("signed", marks=pytest.mark.long)])
async def test_late_device_behind_the_last_release_learns_and_releases_its_pose(tmp_path, tags):
    identities = FleetIdentities(tmp_path / "fleet", "home", time.time_ns() // 1_000_000)

    def settings(name, **tables):
        tables |= {"device": name, "state": str(tmp_path / name), "broker": {"port": 0}}
        if tags:
            identity = str(identities.join(name))
            tables["tls"] = {"identity": identity, "host": "127.0.0.1", "port": 0, "tags": tags}
        return tables

    def lost(device):
        return [
            (pose.robot, pose.track.position) for pose in device.world.floor_state.last_poses.lost()
        ]

    def echo(device):
        return json.loads(device.node.retained_value("echo") or "{}")

    def link(name, port):
        return [{"name": name, "host": "127.0.0.1", "port": port}]

    witness = flockmq.Device(
        settings("witness", floor={"zones": {"dock": [[1, 1], [2, 1], [2, 2]]}})
    )
    env = environment(LAST, tmp_path / "release")
    async with witness:
        floor = {"pose": "pose", "body": {"kind": "rover", "radius_m": 0.2}}
        old = settings("old", floor=floor, neighbour=link("witness", witness.node.link_port))
        command = [sys.executable, "-P", "-c", OLD_ROBOT, json.dumps(old)]
        with started(command, env=env, cwd=tmp_path):
            await until(
                lambda: echo(witness) and witness.world.floor("map").pose_of("old"), "poses"
            )
            await witness.publish("no-poses", "1", retain=True)
            await until(lambda: lost(witness), "the last pose")
            behind = link("old", echo(witness)["port"])
            async with flockmq.Device(settings("late", neighbour=behind)) as late:
                await until(lambda: lost(late) == [("old", (3, 0))], "the shared pose")
                await late.publish("local/flockmq/release/old", "now")
                await until(lambda: not lost(witness), "the release")
                await until(
                    lambda: echo(late).get("digest") == shared_digest(late.world.snapshot()),
                    "equal digests",
                )
                assert (echo(late)["zones"], echo(late)["invalid"]) == ({"map": ["dock"]}, [])
