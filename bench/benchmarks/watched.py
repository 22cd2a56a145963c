"""`watched`: measures what open pages (`http/page`) cost a device, and how smoothly a browser renders them.

The device is started as `flockmq run` does. Its neighbour is this process, which publishes for 99 devices: a heartbeat,
a reading, an inference, resources and an obstacle of each, every second. CPU time is read from outside, in alternating
windows with no page, one page and twenty pages; the time with no page is subtracted.

Frames are counted in Debian's Chromium, which redraws the mesh in each frame. This part needs the extra `browser`.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import random
import shutil
import sys
import time
from dataclasses import dataclass
from statistics import mean
from typing import TYPE_CHECKING, Final

import aiohttp

from bench.common.processes import Processes, free_port
from bench.common.progress import in_parts, note_position
from bench.common.result import BenchResult
from flockmq_agent.apps.demo.measure.procfs import cpu_s
from flockmq_agent.cli.output.text import count_of
from flockmq_agent.contract.messages import (
    Heartbeat,
    Inference,
    Link,
    Obstacle,
    Payload,
    Resources,
    Status,
    encode,
)
from flockmq_broker.node.node import Node
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.storage.store.state_store import Store
from flockmq_broker.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from bench.common.result import Figure

__all__ = ["run"]

SITE: Final = "town"
_CONFIG: Final = """\
device = "watched"
site = "town"
state = "{state}"

[broker]
port = {port}

[http]
port = {http}
"""
_COUNT_FRAMES: Final = """(ms) => new Promise((done) => {
  const mesh = document.querySelector("#mesh canvas");
  let frames = 0;
  const end = performance.now() + ms;
  const step = (now) => {
    frames += 1;
    mesh.dispatchEvent(new PointerEvent("pointermove", { clientX: frames % mesh.clientWidth, clientY: 300 }));
    if (now < end) requestAnimationFrame(step);
    else done((frames * 1000) / ms);
  };
  requestAnimationFrame(step);
})"""


@dataclass(frozen=True, slots=True)
class WatchedPlan:
    """The size of the fleet, and how long it is measured."""

    devices: int = 99
    pages: int = 20
    rounds: int = 3
    settle_s: float = 3.0
    seconds: float = 8.0


QUICK: Final = WatchedPlan(devices=5, pages=2, rounds=1, settle_s=0.5, seconds=0.5)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure the device without a page, with one, and with many."""
    del only  # one system
    plan = QUICK if quick else WatchedPlan()
    result = BenchResult("watched")
    found: dict[int, list[float]] = {0: [], 1: [], plan.pages: []}
    async with Processes() as processes:
        port, http = free_port(), free_port()
        directory = processes.directory("device")
        config = directory / "device.toml"
        config.write_text(_CONFIG.format(state=directory / "state", port=port, http=http))
        command = [sys.executable, "-P", "-m", "flockmq", "run", "--config", str(config)]
        pid = await processes.start_program("device", command, port)
        async with _fleet(processes, port, plan):
            note_position("part", 1, 2, "CPU time")
            for pages in in_parts([*found] * plan.rounds, "window"):
                async with _open_pages(http, pages):
                    await asyncio.sleep(plan.settle_s)
                    before = cpu_s({pid}) or 0.0
                    await asyncio.sleep(plan.seconds)
                    found[pages].append(100 * ((cpu_s({pid}) or 0.0) - before) / plan.seconds)
            note_position("part", 2, 2, "browser")
            frames = await _frames_per_s(http, plan)
    for pages, percents in found.items():
        result.add(count_of(pages, "page"), core_percent=mean(percents))
    alone = mean(found[0])
    result.ratios |= {
        "page_core_percent": mean(found[1]) - alone,
        "pages_core_percent": mean(found[plan.pages]) - alone,
        "frames_per_s": frames,
    }
    return result


@contextlib.asynccontextmanager
async def _fleet(processes: Processes, port: int, plan: WatchedPlan) -> AsyncIterator[None]:
    """Publish for all other devices."""
    store = Store(processes.directory("fleet"))
    node = Node("lot-00", store, port=0, neighbours=[Neighbour("watched", "127.0.0.1", port)])
    await node.start()
    names = [f"lot-{number:02}" for number in range(plan.devices)]
    for number, name in enumerate(names):
        up = Status(state="up", incarnation=1, refutation=0, at_ms=0, by=name)
        node.publish_nowait(topic_names.status_topic(site=SITE, device=name), encode(up))
        for step in (1, 2, 7):
            other = names[(number + step) % len(names)]
            link = Link(state="up", rtt_ms=step, at_ms=0)
            topic = topic_names.link_topic(site=SITE, device=name, neighbour=other)
            node.publish_nowait(topic, encode(link))
    task = asyncio.create_task(_publish(node, names))
    try:
        yield
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        await node.stop()


async def _publish(node: Node, names: list[str]) -> None:
    for second in itertools.count(1):
        for name in names:
            for topic, message in _messages(name, second):
                node.publish_nowait(topic, encode(message))
            reading = topic_names.sensor_topic(site=SITE, device=name, name="pose")
            node.publish_nowait(reading, b'{"x_m": %d}' % second)
            await asyncio.sleep(1 / len(names))


def _messages(device: str, second: int) -> Iterator[tuple[str, Payload]]:
    """Return what a device publishes in one second, besides its reading."""
    now_ms, chance = time.time_ns() // 1_000_000, random.random()
    yield (
        topic_names.heartbeat_topic(site=SITE, device=device),
        Heartbeat(at_ms=now_ms, incarnation=1, uptime_s=second, links=6, sequence=second),
    )
    yield (
        topic_names.resources_topic(site=SITE, device=device),
        Resources(
            cpu_percent=100 * chance, rss_mb=80, loop_lag_ms=1, temperature_c=50, at_ms=now_ms
        ),
    )
    yield (
        topic_names.inference_topic(site=SITE, device=device, name="m"),
        Inference(
            name="m",
            version="1",
            tick_s=second,
            horizon_s=1,
            forecast=(1,),
            latency_ms=10 * chance,
            state_age_ms=1,
            at_ms=now_ms,
        ),
    )
    yield (
        topic_names.obstacle_topic(site=SITE, device=device, obstacle=f"o-{second % 5}"),
        Obstacle(
            kind="car",
            state="present",
            approach="north",
            distance_m=50 * chance,
            version=second,
            at_ms=now_ms,
            ttl_ms=10_000,
        ),
    )


@contextlib.asynccontextmanager
async def _open_pages(http: int, pages: int) -> AsyncIterator[None]:
    """Keep the live feeds of some pages open, and read them."""
    async with aiohttp.ClientSession(f"http://127.0.0.1:{http}") as browser:
        tasks = [asyncio.create_task(_follow(browser)) for _ in range(pages)]
        try:
            yield
            for task in tasks:
                if task.done():
                    task.result()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


async def _follow(browser: aiohttp.ClientSession) -> None:
    async with browser.post("/page/enter", json={}) as answer:
        ticket = (await answer.json())["ticket"]
    async with browser.ws_connect("/page/live", params={"ticket": ticket}) as feed:
        async for _ in feed:
            pass


async def _frames_per_s(http: int, plan: WatchedPlan) -> Figure:
    """Return the page's frame rate in a browser, or the reason if there is no browser."""
    chromium = shutil.which("chromium")
    if chromium is None:
        return "Chromium is not installed"
    try:
        from playwright.async_api import async_playwright  # noqa: PLC0415 - an extra
    except ImportError:
        return "Playwright is not installed"
    arguments = ["--no-sandbox"] if os.geteuid() == 0 else []
    async with async_playwright() as driver:
        browser = await driver.chromium.launch(executable_path=chromium, args=arguments)
        page = await browser.new_page(viewport={"width": 1440, "height": 900})
        await page.goto(f"http://127.0.0.1:{http}")
        await page.get_by_text(f"All {plan.devices + 1} devices are up.").wait_for()
        frames: float = await page.evaluate(_COUNT_FRAMES, 1000 * plan.seconds)
        await browser.close()
    return frames
