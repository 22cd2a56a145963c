"""A real Chromium for the tests of the page."""

import asyncio
import contextlib
import os
import shutil

import pytest

from tests.agent.http.page.pages import served
from tests.support.waiting import DEADLINE_S

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser")


@pytest.fixture(scope="module")
def run():
    """Run a story with a device and a page that is not open yet. All share one browser, whose start takes seconds."""
    playwright = pytest.importorskip(
        "playwright.async_api", reason="Playwright is not installed: pip install playwright"
    )
    if CHROMIUM is None:
        pytest.skip("Chromium is not installed: apt install chromium")

    async def tick(here):
        while True:
            here.update()
            await asyncio.sleep(1)

    async def whole(story, directory, options):
        async with served(directory, **options) as here:
            page = await browser.new_page(base_url=f"http://127.0.0.1:{here.server.port}")
            page.set_default_timeout(1_000 * DEADLINE_S)
            ticking = asyncio.create_task(tick(here))
            try:
                await story(here, page)
            finally:
                ticking.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await ticking
                await page.context.close()

    arguments = ["--no-sandbox"] if os.geteuid() == 0 else []
    with asyncio.Runner() as runner:
        driver = runner.run(playwright.async_playwright().start())
        browser = runner.run(driver.chromium.launch(executable_path=CHROMIUM, args=arguments))
        yield lambda story, directory, **options: runner.run(whole(story, directory, options))
        runner.run(browser.close())
        runner.run(driver.stop())
