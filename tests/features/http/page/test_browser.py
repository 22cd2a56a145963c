"""The page in a real Chromium: the demos, a killed device, a rollback, and a payload that looks like a script.

With README_PICTURE=1 in the environment, the pictures of the demos in docs/ are made again.
That needs a quiet machine.
"""

import contextlib
import os
import re
import shutil
import socket
import sys

import pytest

from flockmq.cli.apps.city.plan import DEVICES, KILLED, LINKS
from flockmq.cli.apps.demo.ports import HTTP_PORT_OFFSET, TLS_PORT_OFFSET
from tests.cli.apps.swarm.live import own_swarm
from tests.support.paths import ROOT
from tests.support.ports import free_ports
from tests.support.program import OWN_CPU_SHARE, poll_until, started
from tests.support.waiting import DEADLINE_S

playwright = pytest.importorskip(
    "playwright.sync_api", reason="Playwright is not installed: pip install playwright"
)
CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser")
PICTURES = ROOT / "docs"
PICTURE_BYTES_MAX = 200_000
WITHIN_MS = 2_000 * DEADLINE_S
"""Five devices and a browser start at the same time."""
IMAGE = "<img src=x onerror=\"document.title='run'\">"

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed: apt install chromium"),
]


@contextlib.contextmanager
def running(folder, *demo):
    """Run a demo, and return the address of its page."""
    command = [sys.executable, "-m", "flockmq", "demo", *demo]
    if not os.environ.get("README_PICTURE"):  # the picture shows the README's port
        command.append(f"--port={free_ports(2 * HTTP_PORT_OFFSET, beside=TLS_PORT_OFFSET)}")
    with started(command, env={**os.environ, "TMPDIR": str(folder)}, **OWN_CPU_SHARE) as process:
        addresses = (re.search(r"http://127\.0\.0\.1:(\d+)", line) for line in process.stdout)
        found = next(filter(None, addresses))
        with socket.socket() as probe:
            poll_until(
                lambda: probe.connect_ex(("127.0.0.1", int(found[1]))), lambda code: not code
            )
        yield found[0]


@pytest.fixture
def city(tmp_path):
    with running(tmp_path, "city", "--calm", "--speed=1") as address:
        yield address


@pytest.fixture
def hall(tmp_path):
    with running(
        tmp_path, "hall", "--calm", "--seconds=900"
    ) as address:  # the opening's caption stays
        yield address


@pytest.fixture
def swarm(page, tmp_path):  # the browser starts first, so that it misses nothing of the story
    options = [] if os.environ.get("README_PICTURE") else ["--calm", "--seconds=900"]
    with running(tmp_path, "swarm", *options) as address:
        yield address
        page.close()  # or it would report that its device has gone


@pytest.fixture
def page():
    """Open a page whose scripts must not fail."""
    arguments = ["--no-sandbox"] if os.geteuid() == 0 else []
    with playwright.sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=CHROMIUM, args=arguments)
        page = browser.new_page(viewport={"width": 1440, "height": 900})
        page.set_default_timeout(WITHIN_MS)
        problems = []
        page.on("pageerror", lambda error: problems.append(str(error)))

        def on_console(message):
            # The device answers requests for topics with 409 (Conflict) until the page's feed is open.
            if message.type == "error" and "status of 409" not in message.text:
                problems.append(message.text)

        page.on("console", on_console)
        yield page
        browser.close()
    assert not problems


@pytest.mark.demo
def test_fleet_with_a_fault_a_rollback_and_a_script(city, page):
    page.goto(city)
    rows = page.locator("#devices tbody tr")
    all_answer = page.get_by_text(f"All {len(DEVICES)} devices are up.")
    all_answer.wait_for()
    assert rows.count() == len(DEVICES)
    page.locator("#map img").wait_for()

    page.locator("#devices").get_by_role("button", name=KILLED, exact=True).click()
    page.get_by_role("button", name="Kill it").wait_for()
    page.keyboard.press("Escape")
    page.locator("header").get_by_role("button", name="Kill a device").click()
    page.get_by_role("button", name=f"Kill {KILLED}").click()
    page.get_by_role("heading", name=f"{KILLED} is lost").wait_for()
    assert KILLED in rows.first.inner_text()
    all_answer.wait_for()

    page.get_by_role("button", name="Roll back").click()
    page.get_by_text("forecaster has no usable version older than 1").wait_for()
    page.keyboard.press("Escape")

    page.locator("#mesh .about", has_text=f"{len(LINKS)} links").wait_for()
    rows.filter(has_text=" MB").nth(len(DEVICES) - 1).wait_for()
    for row in (2, 6, 10, 11):
        page.locator("#readings .star").nth(row).click()
    page.locator("#chosen b", has_text=re.compile(r"\d")).nth(3).wait_for()

    page.get_by_role("button", name="Publish…").first.click()
    page.get_by_label("Topic", exact=True).fill("home/note")
    page.get_by_label("Payload").fill(IMAGE)
    page.get_by_role("button", name="Publish", exact=True).click()
    page.get_by_text("Published, and stored").wait_for()
    page.get_by_role("button", name="Close").click()
    page.get_by_label("Find topics").fill("home note")
    page.get_by_role("button", name="home/note").click()
    page.locator("#value pre", has_text=IMAGE).wait_for()
    assert page.locator("img:not([src='page/plan'])").count() == 0
    assert page.title() != "run"

    for width in (800, 360):
        page.set_viewport_size({"width": width, "height": 900})
        assert page.locator("header").evaluate("header => header.scrollWidth") <= width


@pytest.mark.demo
def test_hall_has_its_shelves_robots_with_their_speeds_and_devices_that_agree(hall, page):
    page.goto(hall)
    page.locator("#map").get_by_text("12 solids").wait_for()
    page.locator("#map").get_by_text("all 5 devices agree").wait_for()
    page.locator("#caption").get_by_text("slows down for a person").wait_for()
    page.locator("#map .placed span", has_text=re.compile(r"^speed [\d.]+$")).nth(2).wait_for()
    if os.environ.get("README_PICTURE"):  # wait for a moment that fits the caption
        robot = page.locator("#caption p").inner_text().split()[0]
        page.locator("#map .placed li", has_text=re.compile(rf"{robot}speed 0\.[1-6]")).wait_for()
        page.screenshot(
            path=PICTURES / "hall.png", clip={"x": 0, "y": 0, "width": 1440, "height": 880}
        )
    assert (PICTURES / "hall.png").stat().st_size <= PICTURE_BYTES_MAX


@pytest.mark.demo
def test_swarm_has_its_three_rocks_under_their_ids(swarm, page):
    page.set_viewport_size({"width": 1200, "height": 776})
    page.goto(swarm)
    if os.environ.get("README_PICTURE"):
        page.locator("#caption").get_by_text("has not seen the boulder").wait_for()
        page.locator("#map .objects").get_by_text("boulder").wait_for()
        page.screenshot(path=PICTURES / "swarm.png")
    page.locator("#map .objects li", has_text=re.compile("^3 \u00d7 rock.*a, b and c$")).wait_for()
    assert page.locator("#map .legend .unwatched").is_hidden()
    page.locator("#inputs").scroll_into_view_if_needed()
    page.locator("#inputs table", has_text="rock_m").get_by_role("cell").wait_for()
    assert (PICTURES / "swarm.png").stat().st_size <= PICTURE_BYTES_MAX


@pytest.mark.demo
def test_team_has_its_searched_ground_and_its_targets_on_the_map(tmp_path, page):
    page.set_viewport_size({"width": 1200, "height": 900})
    with own_swarm(shutil.copytree(ROOT / "deploy" / "team", tmp_path / "team")) as team:
        page.goto(re.search(r"dashboard at (\S+)", team.read("runs version 1"))[1])
        for name in "ground", "bottle", "can":
            page.locator("#map .left li").get_by_text(name, exact=True).wait_for()
        if os.environ.get("README_PICTURE"):
            page.locator("#verdict").evaluate("it => it.hidden = true")  # or it may move the map
            team.read("; 21 left")
            page.locator("#map .claims li").nth(3).wait_for()
            page.locator("#map").screenshot(path=PICTURES / "team.png")
        page.goto("about:blank")
    assert (PICTURES / "team.png").stat().st_size <= PICTURE_BYTES_MAX


@pytest.mark.long
def test_ages_count_on_while_no_answer_comes(run, tmp_path):
    async def story(here, page):
        await here.node.publish("flock/v1/town/sensor/a/pose", b'{"x_m": 1}')
        await page.goto("/")
        await page.locator("#readings .star").click()
        await page.locator("#chosen .ageing").wait_for()
        await page.evaluate("""() => {
            const before = Date.now;
            fetch = () => new Promise(() => {});
            Date.now = () => before() + 7_200_000;
        }""")
        for panel in ("#readings", "#chosen"):
            await page.locator(panel).get_by_text("2 h ago").wait_for()
            await page.locator(f"{panel} h2[data-overdue*='2 h ago']").wait_for()

    run(story, tmp_path)
