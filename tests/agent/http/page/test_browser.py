"""The page in a real Chromium: the demo's fleet, a killed device, a rollout, and a payload that looks like a script.

With README_PICTURE=1 in the environment, the picture at the beginning of README.md is made again.
"""

import os
import re
import shutil
import socket
import sys

import pytest

from flockmq_agent.apps.demo.plan import DEVICES, KILLED, LINKS
from flockmq_agent.apps.demo.ports import HTTP_PORT_OFFSET, TLS_PORT_OFFSET
from tests.support.paths import ROOT
from tests.support.ports import free_ports
from tests.support.program import poll_until, started
from tests.support.waiting import DEADLINE_S

playwright = pytest.importorskip(
    "playwright.sync_api", reason="Playwright is not installed: pip install playwright"
)
CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser")
PICTURE = ROOT / "docs" / "page.png"
PICTURE_BYTES_MAX = 200_000
WITHIN_MS = 2_000 * DEADLINE_S
"""Five devices and a browser start at the same time."""
IMAGE = "<img src=x onerror=\"document.title='run'\">"

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed: apt install chromium"),
]


@pytest.fixture
def address(tmp_path):
    """Run the demo, and return the address that it prints first."""
    port = free_ports(2 * HTTP_PORT_OFFSET, beside=TLS_PORT_OFFSET)
    code = (
        f"from flockmq_agent.apps.demo.command import demo; demo(port={port}, calm=True, speed=1.0)"
    )
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    with started([sys.executable, "-c", code], env=environment) as process:
        found = re.match(r"open (http://127\.0\.0\.1:(\d+)) ", process.stdout.readline())
        with socket.socket() as probe:
            poll_until(
                lambda: probe.connect_ex(("127.0.0.1", int(found[2]))), lambda code: not code
            )
        yield found[1]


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


def test_fleet_with_a_fault_a_rollout_and_a_script(address, page, tmp_path):
    page.goto(address)
    rows = page.locator("#devices tbody tr")
    all_answer = page.get_by_text(f"All {len(DEVICES)} devices are up.")
    all_answer.wait_for()
    assert rows.count() == len(DEVICES)

    page.get_by_role("button", name=KILLED, exact=True).click()
    page.get_by_role("button", name="Kill it").click()
    page.get_by_role("heading", name=f"{KILLED}: is lost").wait_for()
    assert KILLED in rows.first.inner_text()
    all_answer.wait_for()

    page.get_by_role("button", name="Roll back").click()
    page.get_by_role("button", name="Publish the previous version").click()
    page.get_by_text("forecaster 2 on 5 of 5 devices").wait_for()

    page.locator("#mesh .about", has_text=f"{len(LINKS)} links").wait_for()
    rows.filter(has_text=" MB").nth(len(DEVICES) - 1).wait_for()
    for row in (2, 6, 10, 11):
        page.locator("#readings .star").nth(row).click()
    page.locator("#chosen b", has_text=re.compile(r"\d")).nth(3).wait_for()
    picture = PICTURE if os.environ.get("README_PICTURE") else tmp_path / "page.png"
    page.evaluate(
        "[window, document.querySelector('#readings .scroll')].forEach((each) => each.scrollTo(0, 0))"
    )
    page.screenshot(path=picture)
    assert picture.stat().st_size <= PICTURE_BYTES_MAX

    page.get_by_role("button", name="Publish…").first.click()
    page.get_by_label("Topic", exact=True).fill("home/note")
    page.get_by_label("Payload").fill(IMAGE)
    page.get_by_role("button", name="Publish", exact=True).click()
    page.get_by_text("Published, and stored").wait_for()
    page.get_by_role("button", name="Close").click()
    page.get_by_label("Find topics").fill("home note")
    page.get_by_role("button", name="home/note").click()
    page.locator("#value pre", has_text=IMAGE).wait_for()
    assert page.locator("img").count() == 0
    assert page.title() != "run"
