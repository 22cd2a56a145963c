"""The tree of topics in a real Chromium."""

import pytest

from flockmq.features.http.page.limits import BRANCHES_MAX
from tests.features.http.page.pages import WHOLE_PAGE, choose_row, load

pytestmark = pytest.mark.slow

IS_ON_SCREEN = """() => {
  const { top, bottom } = document.querySelector("#value pre").getBoundingClientRect();
  return top >= 0 && bottom <= innerHeight;
}"""


@pytest.mark.long
def test_tapped_value_comes_onto_the_screen_of_a_phone(run, tmp_path):
    async def story(here, page):
        for number in range(30):
            here.node.publish_nowait(f"lamp-{number:02}", b"on", retained=True)
        await page.set_viewport_size({"width": 390, "height": 400})
        await load(page)
        await page.locator("#topics").scroll_into_view_if_needed()
        await choose_row(page, "lamp-00")
        await page.locator("#value pre", has_text="on").wait_for()
        await page.wait_for_function(IS_ON_SCREEN)

    run(story, tmp_path)


def test_branch_beyond_the_limit_opens_and_the_oldest_one_closes(run, tmp_path):
    rooms = [f"room-{number:02}/" for number in range(BRANCHES_MAX - 1)]

    async def story(here, page):
        for room in rooms:
            for name in "door", "lamp":
                here.node.publish_nowait(f"home/{room}{name}", f"in {room}", retained=True)
        await page.set_viewport_size(WHOLE_PAGE)
        await load(page)
        for branch in "home/", *rooms:
            await choose_row(page, branch)
        await page.get_by_role("button", name=f"lamp in {rooms[-1]}").wait_for()
        await page.get_by_role("button", name=rooms[0], expanded=False).wait_for()

    run(story, tmp_path)
