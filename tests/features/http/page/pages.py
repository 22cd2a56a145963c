"""Pages for tests: an HTTP server on a node without an agent, and a world that the test fills."""

import asyncio
import contextlib
import struct
import time
import zlib
from typing import NamedTuple

import aiohttp
import msgspec

from flockmq.device import Device
from flockmq.features.history.recent_events import EventJournal
from flockmq.features.http.page.routes import LivePage
from flockmq_agent.contract.messages import Heartbeat, Link, Obstacle, Resources, Status, encode
from flockmq_agent.contract.payloads.floor import (
    Coverage,
    FloorLayout,
    Landmark,
    Track,
    TrackReport,
)
from flockmq_agent.core.config.device_config import HttpConfig
from flockmq_agent.core.problems.device_problems import DeviceProblems
from flockmq_agent.core.reports.builder import device_report
from flockmq_agent.world.reducer import World
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.topics import topic_names
from tests.broker.node.fleet import start
from tests.features.http.servers import ServerAtPort
from tests.support.waiting import DEADLINE_S

SITE = "town"
WHOLE_PAGE = {"width": 1280, "height": 3000}
"""A window from which no panel is pushed by one that appears later. Some panels poll only while they are in view."""


class Served(NamedTuple):
    """A device's page and what is behind it."""

    node: BrokerNode
    world: World
    page: LivePage
    server: ServerAtPort
    browser: aiohttp.ClientSession
    problems: DeviceProblems

    def update(self):
        """Do what the device does once a second."""
        report = device_report(self.node.statistics(), self.world, 1.0)
        report["problems"] = msgspec.to_builtins(self.problems.update(report))
        self.page.journal.update(self.world.snapshot(), report)

    async def ask(self, path, **question):
        """Send a request like the page; return the status and the answer."""
        async with self.browser.post(f"/page/{path}", json=question) as answer:
            kind = answer.content_type
            return answer.status, await (answer.json() if "json" in kind else answer.text())

    @contextlib.asynccontextmanager
    async def open(self):
        """Open the live feed, as a tab does."""
        _, reader = await self.ask("enter")
        async with self.browser.ws_connect(
            "/page/live", params={"ticket": reader["ticket"]}
        ) as feed:
            yield feed


@contextlib.asynccontextmanager
async def served(directory, drills=None, recorder=None, plan=None, **options):
    """Serve the page of a device `a`."""
    node = await start("a", directory, **options)
    world = World(SITE, "a")
    node.subscribe(lambda batch: world.apply_batch(batch, time.monotonic_ns()))
    page = LivePage(node, world, EventJournal(), recorder, drills, plan=plan)
    server = ServerAtPort(HttpConfig(port=0), node, [page.add_to])
    await server.start()
    try:
        async with aiohttp.ClientSession(f"http://127.0.0.1:{server.port}") as browser:
            yield Served(node, world, page, server, browser, DeviceProblems(world))
    finally:
        await server.stop()
        await node.stop()


@contextlib.asynccontextmanager
async def device_on(page, directory):
    """Run a whole device `a`, and open its dashboard in a browser's page."""
    config = {"device": "a", "site": SITE, "state": str(directory)}
    async with Device(config | {"broker": {"port": 0}, "http": {"port": 0}}) as device:
        await page.set_viewport_size(WHOLE_PAGE)
        await load(page, device.report()["http"]["address"])
        yield device


async def load(page, address="/"):
    """Open a dashboard, and wait until its header and panels are in place, so that no click misses."""
    await page.goto(address)
    await page.locator("body:not(.loading)").wait_for()


async def choose_row(page, name):
    """Click a row of the topic tree, without the mouse: a new row may move it while the button is down."""
    await page.locator("#tree .name").get_by_text(name, exact=True).dispatch_event("click")


@contextlib.asynccontextmanager
async def repeating(node, messages):
    """Publish what a function returns, five times a second."""

    async def repeat():
        while True:
            for message in messages():
                node.publish_nowait(*message)
            await asyncio.sleep(0.2)

    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(repeat())
        yield
        task.cancel()


def heartbeat(device, incarnation=1):
    """Return topic and payload of a device's heartbeat."""
    beat = Heartbeat(at_ms=0, incarnation=incarnation, uptime_s=1, links=1, sequence=1)
    return topic_names.heartbeat_topic(site=SITE, device=device), encode(beat)


def resources(device, at_ms, **more):
    """Return topic and payload of a device's resources."""
    used = Resources(
        cpu_percent=1, rss_mb=80, loop_lag_ms=1, temperature_c=None, at_ms=at_ms, **more
    )
    return topic_names.resources_topic(site=SITE, device=device), encode(used)


def status(device, state="up"):
    """Return topic and payload of a device's status."""
    known = Status(state=state, incarnation=1, refutation=0, at_ms=0, by=device)
    return topic_names.status_topic(site=SITE, device=device), encode(known)


def link(device, neighbour, state="up", rtt_ms=1.0):
    """Return topic and payload of one end of a link."""
    topic = topic_names.link_topic(site=SITE, device=device, neighbour=neighbour)
    return topic, encode(Link(state=state, rtt_ms=rtt_ms, at_ms=0))


def obstacle(device, name, state="present", version=1, **fields):
    """Return topic and payload of an obstacle."""
    fields = {"kind": "car", "ttl_ms": 60_000, **fields}
    event = Obstacle(
        state=state, approach="north", distance_m=5, version=version, at_ms=0, **fields
    )
    return topic_names.obstacle_topic(site=SITE, device=device, obstacle=name), encode(event)


def track(object_id, kind, x, y, velocity=(0, 0)):
    """Return an observer's estimate of an object."""
    return Track(object_id, kind, (x, y), velocity, (0.01, 0, 0.01, 0.1))


def scan(device, *tracks, sensor="sensor", covers=None, pose=None, ttl_ms=60_000):
    """Return topic and payload of a track report in the frame `hall`."""
    report = TrackReport("hall", ttl_ms, 200, tracks, pose=pose, covers=covers and Coverage(covers))
    return topic_names.tracks_topic(site=SITE, device=device, sensor=sensor), encode(report)


def layout(device, pose=None, **zones):
    """Return topic and payload of a device's place and zones in the frame `hall`."""
    topic = topic_names.floor_topic(site=SITE, device=device, name="hall")
    return topic, encode(FloorLayout("hall", zones, pose))


def landmark(object_id, kind, x, y):
    """Return topic and payload of a remembered object in the frame `hall`."""
    topic = topic_names.landmark_topic(site=SITE, object_id=object_id)
    return topic, encode(Landmark("hall", kind, (x, y), 0.1))


def rectangle(left, bottom, right, top):
    """Return a polygon."""
    return (left, bottom), (right, bottom), (right, top), (left, top)


def white_png():
    """Return an image of one white pixel."""
    header = struct.pack(">IIBBBBB", 1, 1, 8, 0, 0, 0, 0)
    chunks = b"IHDR" + header, b"IDAT" + zlib.compress(b"\0\xff"), b"IEND"
    return b"\x89PNG\r\n\x1a\n" + b"".join(
        struct.pack(">I", len(each) - 4) + each + struct.pack(">I", zlib.crc32(each))
        for each in chunks
    )


async def frame_with(feed, section):
    """Return the next frame of the live feed that changes a section."""
    while True:
        frame = await feed.receive_json(timeout=DEADLINE_S)
        if frame["fleet"].get(section):
            return frame


def finished(steps):
    """Return the result of work that could pause."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        return end.value
