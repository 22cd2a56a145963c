"""The chart of a reading's history in a real Chromium."""

import pytest

from tests.features.history.recorders import Here

pytestmark = pytest.mark.slow

SIX_PM_MS = 1_750_010_400_000
SPANS = """(paths) => paths.map((path) => path.getBBox()).map(({ x, width }) => [x, x + width])"""


def test_chart_shows_gaps_times_and_resolution_in_every_range(run, tmp_path):
    history = Here(tmp_path)
    history.now_ms = SIX_PM_MS + 2_000

    async def story(here, page):
        await history.recorder.start()
        try:
            for ppm, minutes in (10, 1), (20, 3), (60, 6):
                history.send(ppm=ppm)
                await history.pass_time(minutes)
            await page.goto("/")
            await page.locator("#readings").scroll_into_view_if_needed()
            await page.locator("#readings button.plain", has_text="ppm").click()
            chart = page.locator("#sheet figure")
            await chart.get_by_text("one point per 1 min").wait_for()
            start = await page.evaluate(
                "(ms) => new Date(ms).toLocaleTimeString(undefined, { timeStyle: 'medium' })",
                SIX_PM_MS,
            )
            for name in "Week", "Hour":
                await chart.locator("svg").evaluate("(svg) => svg.remove()")
                await chart.get_by_role("button", name=name).click()
                await chart.locator("svg").wait_for()
                assert await chart.locator(".mean").evaluate_all(SPANS) == [[0, 2], [4, 5]]
                await chart.get_by_text("mean 30 ppm").wait_for()
                assert start in await chart.locator(".ends span").first.text_content()
            await chart.locator(".plot").focus()
            for _ in range(3):
                await page.keyboard.press("ArrowLeft")
            await chart.get_by_text(f"{start}: 10 ppm").wait_for()
        finally:
            await history.recorder.stop()

    (tmp_path / "node").mkdir()
    run(story, tmp_path / "node", recorder=history.recorder)
