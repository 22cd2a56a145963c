"""A command waits for a device that is starting."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from flockmq.cli.connection import start_wait
from flockmq.cli.connection.connect import connect, listen, target_of
from flockmq.device import Device
from flockmq_agent.contract.errors import NoDevice
from flockmq_agent.core.config.device_config import load
from flockmq_agent.fleet.settings.publishing import publish_order
from tests.support.ports import closed_port
from tests.support.waiting import DEADLINE_S


def target_at(port):
    return target_of("127.0.0.1", port, None, None, None)


async def stop(target):
    assert (await publish_order(target, is_stop=True)).doubt is None


async def subscribe(target):
    async with listen(target) as client:
        assert not await client.subscribe_all(["a"], 0)


@pytest.mark.slow_cases
@pytest.mark.parametrize("command", [stop, subscribe])
async def test_command_reaches_a_device_that_starts_after_it(command, monkeypatch, tmp_path):
    was_refused, pause = asyncio.Event(), start_wait.StartWait.pause
    monkeypatch.setattr(start_wait.StartWait, "pause", lambda it: was_refused.set() or pause(it))
    monkeypatch.setattr(start_wait, "START_S", DEADLINE_S)
    monkeypatch.setattr(start_wait, "RETRY_S", 0.001)  # to meet the device early in its start
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        with closed_port() as port:
            tasks.create_task(command(target_at(port)))
            await was_refused.wait()
        broker = {"host": "127.0.0.1", "port": port}
        config = load({"device": "a", "broker": broker, "state": str(tmp_path / "state")})
        await stack.enter_async_context(Device(config))


@pytest.mark.virtual_time
async def test_command_waits_only_once_for_a_device_that_is_off(monkeypatch):
    monkeypatch.setattr(start_wait, "START_S", 1)
    wait = start_wait.StartWait()
    wait.begin()
    assert await wait.pause()
    await asyncio.sleep(1)
    wait.begin()
    assert not await wait.pause()


async def test_command_gives_up_when_its_time_is_over(monkeypatch):
    monkeypatch.setattr(start_wait, "START_S", 0.01)
    monkeypatch.setattr(start_wait, "RETRY_S", 0.001)
    with closed_port() as port, pytest.raises(NoDevice, match="no MQTT broker answers"):
        async with connect(target_at(port)):
            pass
