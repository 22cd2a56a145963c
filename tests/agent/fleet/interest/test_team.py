"""Whole robots with identities send each other their poses as datagrams, over real sockets."""

import asyncio
import itertools
import json

import pytest

import flockmq
from flockmq_agent.fleet.interest.part import InterestPart
from flockmq_agent.world.floor.ground import EVERYWHERE, Need
from tests.agent.fleet.interest.devices import Site, why_not
from tests.support.waiting import until

FLOOR = {"pose": "pose", "body": {"kind": "rover", "radius_m": 0.2}}
RULE = {"name": "near", "when": "floor/map/nearest.rover.distance_m", "below": 1}
COMMAND = {"topic": "speed", "input": {"nearest": ["rover"]}, "curve": [[1, 0], [2.5, 1.5]]}
COMMAND |= {"fallback": 0, "safe": "low", "watched": {"range_m": 4}}


@pytest.fixture
async def site(tmp_path):
    site = Site(tmp_path)
    async with site.stack:
        yield site


async def start_robot(site, name, relay_port=0, **tables):
    """Start a robot that reads all others and drives slowly, and return it with the task of its poses."""
    settings = site.settings(name, relay_port) | {"floor": FLOOR} | tables
    robot = await site.stack.enter_async_context(flockmq.Device(settings))
    robot.world.floor_state.needs.add(Need("", EVERYWHERE, frozenset()))

    async def drive():
        for step in itertools.count():
            pose = {"x_m": step / 100, "y_m": bool(relay_port) * 2, "heading_rad": 0}
            robot.node.publish_nowait(f"flock/v1/home/sensor/{name}/pose", json.dumps(pose))
            await asyncio.sleep(0.05)

    site.stack.callback((task := asyncio.create_task(drive())).cancel)
    return robot, task


def waits_for_steps(robot):
    feed = robot._parts.require(InterestPart)._client._feeds.get("relay")
    return bool(feed and feed._socket) and not feed._socket.is_watched


async def more_poses(robot):
    def x_m():
        return robot.world.floor_state.reports["relay", "pose-of-this-device"].report.pose[0]

    before = x_m()
    await until(lambda: x_m() > before + 0.1, "further poses of the teammate")


@pytest.mark.long
async def test_teammates_poses_need_no_link_and_wait_for_own_poses_only_while_those_come(site):
    teammate, _ = await start_robot(site, "relay")
    robot, poses = await start_robot(site, "robot", teammate.node.link_port)
    await until(lambda: not why_not(robot, "relay") and waits_for_steps(robot), "datagrams")
    topic = "flock/v1/home/tracks/relay/pose-of-this-device"
    await until(lambda: robot.node._mesh.muting.is_unread("relay", topic), "a mute")
    await more_poses(robot)
    interests = robot._parts.require(InterestPart)._server._socket
    await until(lambda: not interests.is_watched and robot.node._mesh._team.hash, "a team")
    subscriptions = [topic]
    robot.node.demand.add_subscriber(lambda: subscriptions)
    await until(lambda: not waits_for_steps(robot), "prompt reads for a subscriber")
    subscriptions.clear()
    await until(lambda: waits_for_steps(robot), "waiting again")
    poses.cancel()
    await until(lambda: not waits_for_steps(robot), "the end of the steps")
    assert interests.is_watched
    await more_poses(robot)


@pytest.mark.slow
@pytest.mark.parametrize("tables", [{"rule": [RULE]}, {"command": [COMMAND]}])
async def test_nothing_waits_for_poses_on_a_robot_with_a_rule_or_a_command(site, tables):
    teammate, _ = await start_robot(site, "relay")
    robot, _ = await start_robot(site, "robot", teammate.node.link_port, **tables)
    await until(lambda: teammate.node.steps.are_steady, "the teammate's steps")
    await until(lambda: len(robot.world.floor_state.reports) == 2, "both poses")
    await more_poses(robot)
    assert not robot.node.steps.are_steady
