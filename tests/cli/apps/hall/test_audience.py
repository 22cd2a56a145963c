"""A live demo begins and ends by who watches it."""

import asyncio
import contextlib
import io
import os
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import aiohttp
import aiomqtt
import pytest

from flockmq.cli.apps.demo.audience import ABSENT_S, Audience
from flockmq.cli.apps.demo.steps import Step
from flockmq.cli.apps.hall import command
from flockmq.cli.apps.hall.layout import DEVICES
from flockmq.device import Device
from flockmq_agent.core.config.device_config import load
from tests.support.waiting import until

STORY_S, COMPARISON_S = 100, 20


@pytest.fixture
def keyboard(monkeypatch):
    """Make the standard input and output a terminal, and return the file that types into it."""
    reading, writing = os.pipe()
    with os.fdopen(reading) as terminal, os.fdopen(writing, "wb", buffering=0) as keys:
        streams = Mock(stdin=Mock(fileno=terminal.fileno))
        monkeypatch.setattr("flockmq.cli.apps.demo.audience.sys", streams)
        yield keys


def fleet_with(reports):
    """Return a fleet whose devices answer with the results of these functions."""
    running = {
        name: Mock(
            ask=AsyncMock(side_effect=lambda _, report=report: SimpleNamespace(value=report()))
        )
        for name, report in reports.items()
    }
    return Mock(amqtt_ports={}, ready=set(reports), processes=Mock(running=running))


@pytest.fixture
def play(monkeypatch):
    """Return a function that runs the demo without devices. Visits are ranges of seconds."""

    async def play(*, browser=(), client=(), happens=True, headless=False):
        loop = asyncio.get_running_loop()
        zero_s, seen = loop.time(), SimpleNamespace(lines=[], began_s=None, status=None)
        demo = command._Demo(command.HallOptions(headless=headless, calm=True), 0)

        def now_s():
            return int(loop.time() - zero_s)

        def camera():
            return {"http": {"is_page_open": now_s() in browser}, "clients": 3}

        async def tell(_):
            seen.began_s = now_s()
            await asyncio.sleep(STORY_S)
            demo.steps.append(Step("robots-crawl", happens, 1.0))

        async def with_fleet(_, work, *, shares):
            demo.referees.append(Mock(violations=[], checked=1))
            robot = {DEVICES[-1]: lambda: {"clients": 2 + (now_s() in client)}}
            await work(fleet_with({DEVICES[0]: camera} | robot), Mock(), Mock())

        story = AsyncMock(open=tell, go_on=asyncio.Event().wait)
        monkeypatch.setattr(command, "Story", lambda *_: story)
        monkeypatch.setattr(command, "get_ready", AsyncMock())
        monkeypatch.setattr(command, "Narrator", lambda _: Mock(run=asyncio.Event().wait))
        monkeypatch.setattr(command, "SignalHandler", lambda: Mock(signal=None))
        monkeypatch.setattr(command, "write_line", seen.lines.append)
        monkeypatch.setattr(command._Demo, "_with_fleet", with_fleet)
        monkeypatch.setattr(command._Demo, "_measure", lambda *_: asyncio.sleep(COMPARISON_S))
        with contextlib.suppress(TimeoutError):
            seen.status = await asyncio.wait_for(demo.run(), 300)
        seen.ended_s = now_s()
        return seen

    return play


@pytest.mark.usefixtures("keyboard")
@pytest.mark.virtual_time
async def test_demo_at_a_terminal_waits_for_a_browser_and_runs_on_after_its_summary(play):
    seen = await play(browser=range(50, 60))
    assert (seen.began_s, seen.status) == (50, None)
    assert seen.lines[-1].endswith("All steps have succeeded.")


@pytest.mark.virtual_time
async def test_enter_begins_without_a_browser(play, keyboard):
    asyncio.get_running_loop().call_later(10.2, keyboard.write, b"\n")
    assert (await play()).began_s == 10


@pytest.mark.parametrize("stdin", [io.StringIO(), None], ids=["a file", "closed"])
@pytest.mark.parametrize("happens", [True, False])
@pytest.mark.virtual_time
async def test_demo_without_a_terminal_starts_at_once_and_ends_with_its_verdict(
    play, monkeypatch, stdin, happens
):
    monkeypatch.setattr("sys.stdin", stdin)
    seen = await play(happens=happens, browser=range(10))
    assert (seen.began_s, seen.status) == (0, 0 if happens else 1)
    assert seen.ended_s == pytest.approx(STORY_S + COMPARISON_S, abs=1)
    assert seen.lines[-1].endswith("All steps have succeeded." if happens else "robots-crawl.")


@pytest.mark.parametrize("watcher", ["browser", "client"])
@pytest.mark.virtual_time
async def test_demo_without_a_terminal_runs_until_its_audience_has_left(play, watcher):
    seen = await play(**{watcher: [*range(90, 120), *range(125, 150)]})
    assert (seen.ended_s, seen.status) == (pytest.approx(150 + ABSENT_S, abs=1), 0)
    assert sum(line.endswith("All steps have succeeded.") for line in seen.lines) == 2


@pytest.mark.usefixtures("keyboard")
@pytest.mark.virtual_time
async def test_headless_check_waits_for_nobody(play):
    seen = await play(headless=True, browser=range(90, 300))
    assert (seen.began_s, seen.status) == (0, 0)


def neighbour_of(device, folder):
    neighbour = {"name": "camera-1", "host": "127.0.0.1", "port": device.port}
    settings = {"device": "robot-1", "state": str(folder / "robot"), "broker": {"port": 0}}
    return Device(settings | {"neighbour": [neighbour]})


@pytest.mark.slow
async def test_loaded_page_and_further_clients_of_a_real_device_are_an_audience(tmp_path):
    path = tmp_path / "device.toml"
    path.write_text('device = "camera-1"\n[broker]\nport = 0\n[http]\nport = 0\n')
    async with Device(load(path)) as device, neighbour_of(device, tmp_path):
        await until(lambda: device.report()["links"], "the link, which is no client")
        audience = Audience(fleet_with({DEVICES[0]: device.report}), {DEVICES[0]: 2})
        audience.has_terminal = False
        hardware, narrator, watcher = (aiomqtt.Client("127.0.0.1", device.port) for _ in range(3))
        async with hardware, narrator:
            assert not await audience.is_present()
            async with watcher:
                assert await audience.is_present()
        async with aiohttp.ClientSession(device.report()["http"]["address"]) as browser:
            async with browser.post("/page/enter", json={}) as answer:
                ticket = (await answer.json())["ticket"]
            assert not await audience.is_present()
            async with browser.ws_connect("/page/live", params={"ticket": ticket}) as feed:
                await feed.receive()
                assert await audience.is_present()
