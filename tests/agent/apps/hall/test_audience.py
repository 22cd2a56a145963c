"""A live demo begins when somebody watches."""

import asyncio
import io
import os
from unittest.mock import AsyncMock, Mock

import aiohttp
import pytest

from flockmq_agent.apps.hall import command
from flockmq_agent.apps.hall.audience import UNATTENDED_S
from flockmq_agent.apps.hall.fleet import HallFleet
from flockmq_agent.apps.hall.simulation import Hall
from flockmq_agent.apps.hall.story import INTRODUCTION_S
from flockmq_agent.core.config.device_config import load
from flockmq_agent.device import Device


@pytest.fixture
def keyboard(monkeypatch):
    """Make the standard input a terminal, and return the file that types into it."""
    reading, writing = os.pipe()
    with os.fdopen(reading) as terminal, os.fdopen(writing, "wb", buffering=0) as keys:
        monkeypatch.setattr("sys.stdin", Mock(isatty=lambda: True, fileno=terminal.fileno))
        yield keys


@pytest.fixture
def start_s(monkeypatch):
    """Return a function that plays the demo without devices, and returns when the robots have started."""
    monkeypatch.setattr(command, "get_ready", AsyncMock())
    monkeypatch.setattr(command, "Narrator", lambda _: Mock(run=asyncio.Event().wait))

    async def play(*, browser_s=1_000, headless=False):
        clock, started = asyncio.get_running_loop().time, asyncio.Event()
        began_s = clock()

        async def has_visitor():
            return clock() - began_s >= browser_s

        demo = command._Demo(command.HallOptions(headless=headless), 0, referees=[Mock()])
        playing = demo._play(Mock(has_visitor=has_visitor), Hall(1), Mock(start=started.set))
        await command.run_until_one_ends(playing, started.wait())
        return pytest.approx(clock() - began_s, abs=1)

    return play


@pytest.mark.usefixtures("keyboard")
@pytest.mark.virtual_time
async def test_robots_wait_until_a_late_browser_has_loaded_the_page(start_s):
    assert await start_s(browser_s=100) == 100 + INTRODUCTION_S


@pytest.mark.virtual_time
async def test_enter_begins_without_a_browser(start_s, keyboard):
    asyncio.get_running_loop().call_later(10, keyboard.write, b"\n")
    assert await start_s() == 10 + INTRODUCTION_S


@pytest.mark.parametrize("stdin", [io.StringIO(), None], ids=["a file", "closed"])
@pytest.mark.virtual_time
async def test_demo_without_a_terminal_begins_by_itself(start_s, monkeypatch, stdin):
    monkeypatch.setattr("sys.stdin", stdin)
    assert await start_s() == UNATTENDED_S + INTRODUCTION_S


@pytest.mark.usefixtures("keyboard")
@pytest.mark.virtual_time
async def test_headless_check_waits_for_nobody(start_s):
    assert await start_s(headless=True) == 0


async def test_browser_is_a_visitor_only_once_it_has_loaded_the_page(tmp_path):
    fleet = HallFleet(tmp_path, 2000, shares=True, revive=True)
    assert not await fleet.has_visitor()
    path = tmp_path / "device.toml"
    path.write_text('device = "camera-1"\n[broker]\nport = 0\n[http]\nport = 0\n')
    async with Device(load(path)) as device:
        ask = AsyncMock(side_effect=lambda _: Mock(value=device.report()))
        fleet.processes.running["camera-1"] = Mock(ask=ask)
        fleet.ready.add("camera-1")
        async with aiohttp.ClientSession(device.report()["http"]["address"]) as browser:
            async with browser.post("/page/enter", json={}) as answer:
                ticket = (await answer.json())["ticket"]
            assert not await fleet.has_visitor()
            async with browser.ws_connect("/page/live", params={"ticket": ticket}) as feed:
                await feed.receive()
                assert await fleet.has_visitor()
