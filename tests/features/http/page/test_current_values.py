"""The page in a real Chromium shows no old value as a current one."""

import time

import pytest

from flockmq_broker.api.node import with_expiry
from flockmq_broker.topics.delivered import Delivered
from tests.broker.optional.bridge.brokers import needs_mosquitto
from tests.features.http.page.pages import WHOLE_PAGE, choose_row, device_on, load, obstacle
from tests.features.sites.fleets import two_sites

pytestmark = pytest.mark.slow


async def open_topics(page):
    await page.goto("/")
    await page.get_by_role("link", name="Topics").click()
    await page.locator("#topics input").fill("home/")
    return page.locator("#tree"), page.locator("#value")


@pytest.mark.long
def test_expired_values_leave_topics(run, tmp_path):
    async def story(here, page):
        def retain(topic, seconds):
            here.node.publish_nowait(topic, b"1", retained=True, properties=with_expiry(seconds))

        retain("home/before", 3_600)
        tree, _ = await open_topics(page)
        await tree.get_by_text("home/before").wait_for()
        retain("home/after", 3_600)
        retain("home/stays", 86_400)
        await tree.get_by_text("home/stays").wait_for()
        here.node.ingress._mesh.expire_retained(time.monotonic_ns() + 7_200 * 10**9)
        await tree.get_by_text("home/before").wait_for(state="detached")
        assert await tree.locator(".name").all_text_contents() == ["home/stays"]

    run(story, tmp_path)


def old_obstacle(site, left_s):
    """Return an event that has lasted for nearly ten minutes."""
    topic, payload = obstacle("b", "old", ttl_ms=600_000)
    published_ns = time.monotonic_ns() - (600 - left_s) * 10**9
    topic = topic.replace("/town/", f"/{site}/")
    return Delivered("b", 1, 1, 0, topic, payload, False, False, published_ns=published_ns)


@pytest.mark.long
@needs_mosquitto
def test_obstacle_of_another_site_from_before_the_page_leaves_when_it_expires(in_browser, tmp_path):
    async def story(page):
        async with two_sites(tmp_path) as (north, _, address):
            north["n-1"]._world.apply_batch([old_obstacle("north", 15)], time.monotonic_ns())
            await load(page, f"{address}/?site=north")
            await page.get_by_label("Find topics").fill("obstacle")
            row = page.locator("#tree").get_by_text("obstacle/b/old")
            await row.wait_for()
            await row.wait_for(state="detached")
            assert await page.locator("#tree").get_by_text("n-2/seen-1").is_visible()

    in_browser(story, viewport=WHOLE_PAGE)


@pytest.mark.long
def test_value_says_what_is_still_retained_and_that_a_selection_holds_it(run, tmp_path):
    async def story(here, page):
        here.node.publish_nowait("home/lamp", b"A", retained=True)
        tree, value = await open_topics(page)
        await tree.get_by_text("home/lamp").click()
        await value.get_by_text("· retained").wait_for()
        await value.locator("pre").select_text()
        here.node.publish_nowait("home/lamp", b"B")
        await value.get_by_text("This value has changed").wait_for()
        assert await value.locator("pre").text_content() == "A"
        await page.evaluate("getSelection().removeAllRanges()")
        await value.get_by_text("still retained: A").wait_for()
        assert await value.locator("pre").text_content() == "B"

    run(story, tmp_path)


def test_empty_list_of_obstacles_is_a_value(in_browser, tmp_path):
    async def story(page):
        async with device_on(page, tmp_path) as device:
            await device.report_obstacle("rock-1", "rock", 1, 2, ttl_s=3_600)
            await page.get_by_label("Find topics").fill("local/flockmq/obstacles")
            await choose_row(page, "local/flockmq/obstacles")
            await page.locator("#value pre", has_text="rock-1").wait_for()
            await device.remove_obstacle("rock-1")
            await page.locator("#value pre").get_by_text("[]", exact=True).wait_for()

    in_browser(story)
