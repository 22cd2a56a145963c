"""Another site on the page of a device."""

import os
import shutil
import time
from types import SimpleNamespace

import aiohttp
import aiomqtt
import pytest

from flockmq.features.http.page.topics import TopicTree
from flockmq.features.sites import pages as remote_sites
from flockmq.features.sites.gateway.outbox import SiteMessage
from flockmq.features.sites.part import SitesPart
from flockmq.features.sites.remote_site import RemoteSiteView
from flockmq_agent.contract.messages import Heartbeat, Status, encode
from flockmq_agent.contract.payloads.floor import Landmark
from flockmq_broker.api.node import with_expiry
from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from tests.broker.optional.bridge.brokers import needs_mosquitto
from tests.features.sites.fleets import two_sites, wishes
from tests.support.waiting import DEADLINE_S, until

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser")
S = 1_000_000_000


def alive(device, incarnation=1):
    beat = Heartbeat(at_ms=0, incarnation=incarnation, uptime_s=1, links=1, sequence=1)
    return SiteMessage(f"flock/v1/north/heartbeat/{device}", encode(beat))


def status(device):
    known = Status(state="up", incarnation=1, refutation=0, at_ms=0, by=device)
    return SiteMessage(f"flock/v1/north/status/{device}", encode(known))


def summary(at_ms):
    return SiteMessage("flock/v1/north/summary", b'{"by":"n-1","at_ms":%d}' % at_ms)


@pytest.fixture
def north():
    """A site at a time that the test sets; the fleet's time is 1,000 s ahead."""
    at = SimpleNamespace(s=100)
    at.site = RemoteSiteView(
        "north",
        lambda _: (),
        lambda: int(at.s * S),
        lambda: int((at.s + 1_000) * 1_000) << LOGICAL_BITS,
    )
    at.states = lambda: at.site.snapshot().states(at.site.shown_ns(int(at.s * S)))
    at.silent = lambda: at.site.silent_since_ms(int(at.s * S))
    at.site.begin()
    return at


def test_one_lost_device_is_lost_but_a_silent_site_stays_as_it_was(north):
    north.site.receive([status("n-1"), status("n-2"), alive("n-1"), alive("n-2")])
    assert north.states() == {"n-1": "up", "n-2": "up"}
    for _ in range(8):
        north.s += 1
        north.site.receive([alive("n-1")])
    assert north.states() == {"n-1": "up", "n-2": "lost"}
    north.s += 60
    assert north.states() == {"n-1": "up", "n-2": "lost"}
    assert north.silent() == 108_000
    north.site.receive([alive("n-1")])
    assert north.states() == {"n-1": "up", "n-2": "lost"}
    assert north.silent() is None


def test_site_that_is_opened_again_is_shown_as_before_until_it_answers(north):
    north.site.receive([status("n-1"), status("n-2"), alive("n-1"), alive("n-2")])
    north.s += 3_600
    north.site.begin()
    assert north.states() == {"n-1": "up", "n-2": "up"}
    assert north.silent() is None
    north.s += 11
    assert north.silent() == 100_000
    north.site.receive([status("n-1")])
    assert north.states() == {"n-1": "up", "n-2": "up"}
    north.site.receive([alive("n-1")])
    assert north.states() == {"n-1": "up"}


def test_site_that_was_never_heard_is_away_since_its_summary(north):
    north.s += 11
    assert north.silent() == 0
    north.site.receive([summary(1_050_000)])
    assert north.silent() == 50_000
    assert north.states() == {}


@pytest.mark.slow
@needs_mosquitto
async def test_value_that_expires_at_another_site_is_deleted_here(tmp_path):
    topic, payload = "flock/v1/north/landmark/1-a", encode(Landmark("map", "rock", (1, 2), 0.1))
    async with two_sites(tmp_path) as (north, device, _):
        site_view = RemoteSiteView("north", lambda _: [], time.monotonic_ns, device.node.clock)
        topics = TopicTree(site_view)
        topics.watch(True)
        device._parts.require(SitesPart).watch("north", site_view.receive)
        gateway = north["n-1"].node
        gateway.publish_nowait(topic, payload, properties=with_expiry(3_600))
        await until(lambda: topics.below(topic, 1)["rows"], "the value at the other site")
        gateway.ingress._mesh.expire_retained(time.monotonic_ns() + 7_200 * S)
        await until(lambda: not topics.below(topic, 1)["rows"], "its deletion")


@pytest.mark.slow
@needs_mosquitto
async def test_page_shows_another_site_while_it_is_open(tmp_path):
    async with (
        two_sites(tmp_path) as (north, device, address),
        aiohttp.ClientSession(address) as browser,
        aiomqtt.Client("127.0.0.1", device.node.port) as client,
    ):
        await client.subscribe("#")
        about = {"site": "north"}

        async def ask(path, **question):
            async with browser.post(f"/page/{path}", params=about, json=question) as answer:
                return answer.status, await answer.text()

        assert (await ask("topics"))[0] == 409
        async with browser.post("/page/enter", params=about, json={}) as answer:
            reader = await answer.json()
        assert (reader["other"], reader["acts"], reader["records"]) == ("north", False, False)
        ticket, known = {"ticket": reader["ticket"]}, {}
        async with browser.ws_connect("/page/live", params=ticket) as feed:
            while known.get("states") != {"n-1": "up", "n-2": "up"} or "obstacles" not in known:
                frame = await feed.receive_json(timeout=DEADLINE_S)
                for name, records in frame["fleet"].items():
                    known.setdefault(name, {}).update(records)
            assert list(known["obstacles"]) == ["n-2 seen-1"]
            assert "n-2/seen-1" in (await ask("topics", find="obstacle"))[1]
            assert "bicycle" in (await ask("value", topic="flock/v1/north/obstacle/n-2/seen-1"))[1]
            assert (await ask("history", paths=[]))[0] == 404
            assert north["n-1"].node.retained_value("flock/v1/south/wanted/s-1") is None
        await until(lambda: not wishes(device), "no more wishes")
        await device.node.publish("home/last", b"")
        async for message in client.messages:
            assert not str(message.topic).startswith("flock/v1/north/"), "only named sites cross"
            if str(message.topic) == "home/last":
                break


@pytest.mark.slow
@needs_mosquitto
async def test_unknown_sites_and_too_many_are_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(remote_sites, "SITES_MAX", 1)

    async with (
        two_sites(tmp_path) as (_, _, address),
        aiohttp.ClientSession(address) as browser,
    ):

        async def enter(name):
            async with browser.post("/page/enter", params={"site": name}, json={}) as answer:
                return answer.status, await answer.text()

        for name in ("No Such", "../x", "", "x" * 33):
            status_code, text = await enter(name)
            assert (status_code, "is not a valid site name" in text) == (404, True)
        assert '"other": null' in (await enter("south"))[1]
        _, text = await enter("north")
        ticket = text.partition('"ticket": "')[2].partition('"')[0]
        async with browser.ws_connect("/page/live", params={"ticket": ticket}):
            assert (await enter("east"))[0] == 503
            assert (await enter("north"))[0] == 200


@pytest.mark.long
@needs_mosquitto
@pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed: apt install chromium")
async def test_browser_opens_another_site_and_returns(tmp_path):
    playwright = pytest.importorskip("playwright.async_api", reason="Playwright is not installed")

    problems = []
    async with (
        two_sites(tmp_path) as (north, _, address),
        playwright.async_playwright() as driver,
    ):
        arguments = ["--no-sandbox"] if os.geteuid() == 0 else []
        browser = await driver.chromium.launch(executable_path=CHROMIUM, args=arguments)
        page = await browser.new_page()
        page.set_default_timeout(1_000 * DEADLINE_S)
        page.on("pageerror", lambda error: problems.append(str(error)))
        await page.goto(address)
        await page.locator("#sites a", has_text="north").click()
        await page.get_by_role("heading", name="Site north").wait_for()
        await page.get_by_text("All 2 devices are up.").wait_for()
        assert page.url.endswith("/?site=north")
        await page.reload()
        await page.get_by_text("All 2 devices are up.").wait_for()
        assert not await page.get_by_role("button", name="Publish…").count()
        for device in north.values():
            await device.stop()
        await page.get_by_role("heading", name="north is lost").wait_for()
        await page.locator("#devices").get_by_role("button", name="n-1").click()
        await page.get_by_role("button", name="Show topics").wait_for()
        await page.keyboard.press("Escape")
        await page.get_by_role("link", name="Back to south").click()
        await page.get_by_text("This device knows no other devices.").wait_for()
        await browser.close()
    assert not problems
