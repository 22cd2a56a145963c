"""The page shows the fleet's counters, sets and tables."""

import json

import pytest

from flockmq.features.http.page.limits import ELEMENTS_SHOWN, SHARED_MAX
from flockmq.features.http.page.shared_state import shared_record
from flockmq_agent.operations.record_feed import RecordFeed
from flockmq_agent.world.views.tables import RECORDS_SHOWN
from flockmq_broker.topics.topic_names import count_topic
from tests.features.http.page.pages import SITE, device_on


def share(device, name, total):
    """Return topic and payload of a device's share of a counter."""
    payload = json.dumps({"replicas": {"1": [total, 0]}})
    return count_topic(site=SITE, device=device, name=name), payload.encode()


def replica(name, elements, additions):
    """Return topic and payload of a set, to which device `a` has added so many times."""
    dots = {element: [["a:1", number]] for number, element in enumerate(elements, 1)}
    payload = json.dumps({"elements": dots, "context": {"a:1": additions}})
    return f"flock/v1/{SITE}/task/a/{name}", payload.encode()


def test_total_that_a_browser_would_round_is_sent_as_text():
    assert shared_record("count", "bytes", 2**53 + 1) == ("count/bytes", "9007199254740993")


def test_element_that_contains_the_separator_reads_as_one():
    assert shared_record("set", "tasks", {"a · b", "c"}) == ("set/tasks", [2, ['"a · b"', "c"]])


@pytest.mark.long
def test_counters_and_sets_are_shown_also_when_they_are_empty(run, tmp_path):
    async def story(here, page):
        async def shows(*texts):
            await page.locator("#shared li", has_text="".join(texts)).wait_for()

        await page.goto("/")
        await page.locator("#topics").wait_for()
        assert await page.locator("#shared").is_hidden()
        for message in (share("a", "rocks", 5), share("b", "rocks", 2), share("a", "holes", 0)):
            here.node.publish_nowait(*message)
        here.node.publish_nowait(*replica("tasks", ["dig", "<b>charge</b>"], 2))
        await shows("rocks", "7")
        await shows("tasks", "2 elements", "<b>charge</b> · dig")
        await shows("holes", "0")
        here.node.publish_nowait(*replica("tasks", [], 2))
        await shows("tasks", "0 elements")

        many = [f"job {number:02}" for number in range(ELEMENTS_SHOWN + 3)]
        here.node.publish_nowait(*replica("jobs", many, len(many)))
        await shows(many[ELEMENTS_SHOWN - 1], " · 3 more")
        for number in range(SHARED_MAX + 1):
            here.node.publish_nowait(*share("a", f"line-{number}", 1))
        await page.locator("#shared").get_by_text("2 more are not shown").wait_for()

    run(story, tmp_path)


@pytest.mark.long
def test_table_is_shown_with_its_first_keys_until_it_is_empty(run, tmp_path):
    async def story(here, page):
        feed = RecordFeed(here.node, here.world)

        def put(key, payload):
            here.node.publish_nowait(topic := f"{feed.prefix}<i>Kühe/{key}", payload, retained=True)
            feed.follow(topic)

        keys = [f"<b>{number}" for number in range(RECORDS_SHOWN + 2)]
        await page.goto("/")
        for key in keys:
            put(key, b"{}")
        listed = " · ".join([*keys[:RECORDS_SHOWN], "2 more"])
        await page.locator("#shared li", has_text=f"<i>Kühe10 records{listed}").wait_for()
        for key in keys:
            put(key, b"")
        await page.locator("#shared").wait_for(state="hidden")

    run(story, tmp_path)


@pytest.mark.slow
def test_counter_that_returns_to_zero_stays_on_the_dashboard(in_browser, tmp_path):
    async def story(page):
        async with device_on(page, tmp_path) as device:
            await page.get_by_label("Find topics").fill("local/flockmq/count/+")
            for total in "30":
                await device.publish("local/flockmq/count/rocks/set", total)
                await page.locator("#shared li", has_text=f"rocks{total}").wait_for()
                await page.locator("#tree .row", has_text=f"count/rocks{total}").wait_for()

    in_browser(story)
