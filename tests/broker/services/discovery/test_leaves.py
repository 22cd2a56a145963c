"""Whole devices become leaves only in a large fleet, and find new wired neighbours when theirs fail."""

import asyncio
import contextlib

import pytest

from flockmq import Device
from flockmq_broker.mesh.link.link_role import WIRELESS
from flockmq_broker.services.discovery.medium import Medium
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.virtual_time]


@pytest.fixture
def start(tmp_path):
    def start(stack, name, others, **topology):
        dials = [{"name": d.node.device, "host": "127.0.0.1", "port": d.node.port} for d in others]
        config = {"device": name, "state": tmp_path / name, "broker": {"port": 0}}
        config |= {"store": {"durability": "process"}, "neighbour": dials, "topology": topology}
        return stack.enter_async_context(Device(config))

    return start


def uses(device):
    return {each.name: each.use for each in device.node.statistics().mesh.peers}


def is_leaf(device):
    return sorted(uses(device).values()) == ["spare", "uplink"]


@pytest.mark.long
async def test_ninth_device_makes_a_robot_a_leaf(start, monkeypatch):
    monkeypatch.setattr(Medium, "find", lambda *_: WIRELESS)
    async with contextlib.AsyncExitStack() as stack:
        wired = []
        for name in "abcdefg":
            wired.append(await start(stack, name, wired[:1], wireless=False))
        robot = await start(stack, "r", wired[:2])
        await asyncio.sleep(5)
        assert uses(robot) == {"a": "", "b": ""}
        assert robot.report()["topology"]["wireless"]
        await start(stack, "h", wired[:1], wireless=False)
        await until(lambda: is_leaf(robot), "an uplink and a spare")


@pytest.mark.long_cases
@pytest.mark.parametrize("is_silent", [False, True])
async def test_leaf_whose_wired_devices_fail_is_back_in_about_a_second(
    start, is_silent, monkeypatch
):
    monkeypatch.setattr("flockmq_broker.server.links.topology.RELEASE_MS", 1_000)
    async with contextlib.AsyncExitStack() as stack:
        wired = {}
        for name in "abc":
            wired[name] = await start(stack, name, wired.values())
        robot = await start(stack, "r", wired.values(), kind="nearest", wireless=True)
        await asyncio.sleep(6)  # the third link is released
        assert is_leaf(robot)
        for failing in [wired.pop(name).node for name in uses(robot)]:
            failing.fault_switch.silence("abcr")
            if not is_silent:
                robot.node.links.drop(failing.device)
        (other,) = wired.values()
        other.node.publish_nowait("order", b"go", qos=1, retained=True)
        await until(lambda: robot.node.retained_value("order"), "the order", within_s=1.25)
