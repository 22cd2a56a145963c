"""A real Chromium for the tests of the page."""

import asyncio
import contextlib
import logging
import os
import shutil

import pytest

from tests.features.http.page.pages import served
from tests.support.waiting import DEADLINE_S

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser")

log = logging.getLogger(__name__)


@pytest.fixture(scope="module")
def chromium():
    """Return an event loop's runner and a browser in it. A module's tests share it, since its start takes seconds."""
    playwright = pytest.importorskip(
        "playwright.async_api", reason="Playwright is not installed: pip install playwright"
    )
    if CHROMIUM is None:
        pytest.skip("Chromium is not installed: apt install chromium")

    arguments = ["--no-sandbox"] if os.geteuid() == 0 else []
    with asyncio.Runner() as runner:
        driver = runner.run(playwright.async_playwright().start())
        browser = runner.run(driver.chromium.launch(executable_path=CHROMIUM, args=arguments))
        yield runner, browser
        runner.run(browser.close())
        runner.run(driver.stop())


@contextlib.asynccontextmanager
async def new_page(browser, **options):
    page = await browser.new_page(**options)
    page.set_default_timeout(1_000 * DEADLINE_S)
    # pytest shows this beside a failure; a timeout alone does not say why the page stayed empty.
    page.on("requestfailed", lambda request: log.warning("%s: %s", request.url, request.failure))
    page.on("pageerror", lambda error: log.warning("%s", error.stack))
    try:
        yield page
    finally:
        await page.context.close()


@pytest.fixture
def in_browser(chromium):
    """Run a story with a page that is not open yet."""
    runner, browser = chromium

    async def whole(story, options):
        async with new_page(browser, **options) as page:
            await story(page)

    return lambda story, **options: runner.run(whole(story, options))


@pytest.fixture
def run(chromium):
    """Run a story with a device and a page that is not open yet."""
    runner, browser = chromium

    async def tick(here):
        while True:
            here.update()
            await asyncio.sleep(1)

    async def whole(story, directory, options):
        async with (
            served(directory, **options) as here,
            new_page(browser, base_url=f"http://127.0.0.1:{here.server.port}") as page,
        ):
            ticking = asyncio.create_task(tick(here))
            try:
                await story(here, page)
            finally:
                ticking.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await ticking

    return lambda story, directory, **options: runner.run(whole(story, directory, options))
