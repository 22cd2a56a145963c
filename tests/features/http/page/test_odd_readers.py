"""The page in a real Chromium, on a device without a demo: odd values, readings, phones, and a computer that slept."""

import asyncio

import pytest

from flockmq_broker.security.users.passwords import hash_password
from flockmq_broker.security.users.users_file import Anonymous, Users, UsersAt
from flockmq_broker.topics import topic_names
from tests.features.http.page.measures import CONTRASTS, SHIFTED, WATCH_SHIFTS
from tests.features.http.page.pages import SITE, heartbeat, link, resources, status
from tests.support.users import written
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_computer_that_slept_connects_again(run, tmp_path):
    async def story(here, page):
        entered, frames = [], []
        page.on("request", lambda request: "enter" in request.url and entered.append(request))
        page.on("websocket", lambda feed: feed.on("framereceived", frames.append))
        await page.clock.install()
        await page.goto("/")
        live = page.locator('#feed[data-state="live"]')
        await live.wait_for()
        # About one a second, so for longer than a page waits for a silent device.
        await until(lambda: len(frames) >= 10, "ten frames")
        assert len(entered) == 1
        await page.clock.fast_forward("01:00:00")
        await until(lambda: len(entered) == 2, "a new connection")
        await live.wait_for()

    run(story, tmp_path)


@pytest.mark.long
def test_address_may_contain_name_and_password(run, tmp_path, quick_hashes):
    path = written(tmp_path / "users", f"anna viewer {hash_password(b'secret')}")

    async def story(here, page):
        await page.goto(f"http://anna:secret@127.0.0.1:{here.server.port}")
        await page.locator('#feed[data-state="live"]').wait_for()

    run(story, tmp_path, users=UsersAt(Users(path), Anonymous.REFUSED))


@pytest.mark.long
def test_page_says_what_it_leaves_out(run, tmp_path):
    async def story(here, page):
        for number in range(1_500):
            here.node.publish_nowait(f"many/{number:04}", b"x", retained=True)
        here.node.publish_nowait("odd/binary", b"\0" * 9_999 + b"\xfe", retained=True)
        here.node.publish_nowait("odd/long", b"long " * 4_000, retained=True)
        here.node.publish_nowait("odd/" + "x" * 996, b"1", retained=True)
        await page.goto("/")
        value = page.locator("#value")
        await page.get_by_role("link", name="Topics").click()
        await page.get_by_role("button", name="odd/").click()
        await page.get_by_role("button", name="binary").click()
        await value.get_by_text("9.8 KiB · ").wait_for()
        assert "fe" in await value.locator("pre").inner_text()
        await page.get_by_role("button", name="long").click()
        await value.get_by_text("Only the first 16.0 KiB of 19.5 KiB are shown.").wait_for()
        await value.get_by_role("button", name="Publish…").click()
        assert len(await page.get_by_label("Payload").input_value()) == 20_000
        assert await page.get_by_label("Retained").is_checked()
        await page.get_by_role("button", name="Close").click()
        await page.get_by_role("button", name="x" * 996).click()
        await value.get_by_role("heading", name="odd/" + "x" * 996).wait_for()
        assert await page.evaluate("document.documentElement.scrollWidth <= innerWidth")

        await page.get_by_role("button", name="many/").click()
        for more in ("1,400 more", "1,200 more", "600 more"):
            await page.get_by_role("button", name=more).click()
        await page.get_by_text("500 more; search for them above").wait_for()
        assert await page.locator('#tree button[tabindex="0"]').count() == 1

    run(story, tmp_path)


@pytest.mark.long
def test_page_of_a_single_device_shows_its_readings_at_once(run, tmp_path):
    async def story(here, page):
        topic = topic_names.sensor_topic(site=SITE, device="a", name="hall")
        here.node.publish_nowait(topic, b'{"ppm": 400}')
        here.node.publish_nowait(*status("a"))
        await page.goto("/")
        await page.get_by_role("button", name="hall ppm", exact=True).wait_for()
        await page.locator("#mesh").wait_for(state="hidden")
        assert "Inference" not in await page.locator("#figures").inner_text()
        tops = [
            (await page.locator(each).bounding_box())["y"]
            for each in ("#verdict", "#readings", "#topics")
        ]
        assert tops == sorted(tops)
        assert tops[1] < 400
        here.node.publish_nowait(*status("b"))
        await page.locator("#mesh").wait_for()

    run(story, tmp_path)


@pytest.mark.long
def test_operator_finds_a_reading_and_keeps_the_place(run, tmp_path):
    async def story(here, page):
        def measure(ppm):
            topic = topic_names.sensor_topic(site=SITE, device="a", name="hall")
            here.node.publish_nowait(topic, b'{"ppm": %d, "alarm": false}' % ppm)

        measure(10_000)
        await page.goto("/")
        rows = page.locator("#readings tbody tr")
        await rows.nth(1).wait_for()
        search = page.get_by_label("Find readings")
        await search.fill("hall ppm")
        await rows.filter(has_text="alarm").wait_for(state="detached")
        await rows.get_by_role("button", name="hall ppm", exact=True).click()
        sheet = page.get_by_role("dialog")
        await sheet.get_by_text("add [history]").wait_for()
        now = sheet.locator("dd").first
        await sheet.get_by_text("10,000").wait_for()
        await now.evaluate("element => (element.isMine = true)")
        measure(12_345)
        await sheet.get_by_text("12,345").wait_for()
        assert await now.evaluate("element => element.isMine")  # only its text has changed
        await page.keyboard.press("Escape")
        assert await rows.get_by_role("button", name="hall ppm", exact=True).evaluate(
            "element => element === document.activeElement"
        )

    run(story, tmp_path)


@pytest.mark.long
def test_lost_devices_and_silent_sensors_on_a_phone(run, tmp_path):
    names = ["a-device-with-a-very-long-name-1", "b", "c"]

    async def beat(here):
        while True:
            for name in names:
                here.node.publish_nowait(*heartbeat(name))
            await asyncio.sleep(1)

    async def story(here, page):
        await page.set_viewport_size({"width": 360, "height": 740})
        beating = asyncio.create_task(beat(here))
        for name in names:
            for topic, payload in (status(name), link("a", name)):
                here.node.publish_nowait(topic, payload)
        here.node.publish_nowait(*resources("b", 0, sensors={"door": "away"}))
        await page.goto("/")
        await page.get_by_role("heading", name="b: door is silent").wait_for()
        await page.locator("#devices").get_by_text("door is silent").wait_for()
        await page.get_by_role("navigation").get_by_role("link", name="Topics").click()
        await page.locator("#topics").get_by_text("flock/").first.wait_for()
        topics = page.locator("#topics")
        async with asyncio.timeout(DEADLINE_S):
            while not await topics.evaluate(
                "each => each.getBoundingClientRect().top < innerHeight - 200"
            ):
                await asyncio.sleep(0.05)
        assert await page.evaluate("document.documentElement.scrollWidth <= innerWidth")
        table = page.locator("#devices .scroll")
        assert await table.evaluate("element => element.scrollWidth <= element.clientWidth")
        beating.cancel()
        await page.get_by_role("heading", name="the network seems split").first.wait_for()
        await page.locator("#devices").get_by_text("lost since").first.wait_for()

    run(story, tmp_path)


@pytest.mark.long
@pytest.mark.parametrize(("width", "height", "colours"), [(1440, 900, "light"), (390, 844, "dark")])
def test_page_stands_still_and_can_be_read_also_without_a_connection(
    run, tmp_path, width, height, colours
):
    async def story(here, page):
        await page.set_viewport_size({"width": width, "height": height})
        await page.emulate_media(color_scheme=colours)
        await page.add_init_script(WATCH_SHIFTS)
        reading = topic_names.sensor_topic(site=SITE, device="a", name="hall"), b'{"ppm": 400}'
        for topic, payload in (reading, status("a"), status("b", "lost"), status("c", "lost")):
            here.node.publish_nowait(topic, payload)
        await until(lambda: here.update() or len(here.problems.now) == 2, "the problems")
        await page.goto("/")
        await page.get_by_role("button", name="hall ppm", exact=True).wait_for()
        assert await page.evaluate(SHIFTED) <= 0.1
        texts = await page.evaluate(CONTRASTS)
        await page.context.set_offline(offline=True)
        await page.clock.fast_forward("01:00:00")
        await page.locator('#feed[data-state="lost"]').wait_for()
        texts += await page.evaluate(CONTRASTS)
        assert len(texts) > 100
        assert [each for each in texts if each[0] < 4.5] == []

    run(story, tmp_path)


def test_page_shows_nothing_outdated_and_leaves_nothing_out(run, tmp_path):
    """Its parts are given what is hard to stage on a device."""
    script = """async () => {
      const from = (name) => import(new URL(name, document.querySelector("script[type=module]").src));
      const [{ Events, Verdict }, { Fleet }, { rounded }, { Chosen }] = await Promise.all(
        ["panels.js", "fleet.js", "dom.js", "chosen.js"].map(from));
      const copy = (id) => document.getElementById(id).cloneNode(true);
      const [fleet, events, verdict] = [new Fleet(), new Events(copy("events")), new Verdict(copy("verdict"))];
      for (const list of [events.list, verdict.others]) list.replaceChildren();
      const problems = ["worst", "one", "other"].map((why) => ({ what: "the same", why }));
      for (const [at, text] of [[1, "before the restart"], [2, "after it"]]) {
        const figures = { links: {}, problems, rate: 0 };
        fleet.apply({ full: true, now: at, fleet: {}, events: [[1, at, "device", "note", text]], figures });
        events.update(fleet);
      }
      verdict.update(fleet);
      localStorage.setItem("flockmq readings ", "{}");
      const chosen = new Chosen(copy("chosen"));
      chosen.about.textContent = "The device is not responding.";
      await chosen.draw({ rows: [], units: {} }).catch(() => null);
      return {
        events: [...events.list.querySelectorAll("li > span")].map((each) => each.textContent),
        problems: [...verdict.others.querySelectorAll("span")].map((each) => each.textContent),
        small: [rounded(0.0004, 0), rounded(2.5e-8, 1e-8)],
        chosen: [chosen.paths, chosen.about.textContent],
      };
    }"""

    async def story(here, page):
        await page.goto("/")
        assert await page.evaluate(script) == {
            "events": ["after it"],
            "problems": ["Details: one.", "Details: other."],
            "small": ["0.0004", "0.000000025"],
            "chosen": [[], ""],
        }

    run(story, tmp_path)
