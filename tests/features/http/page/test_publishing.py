"""Publishing a message from the dashboard, and reading it there."""

import pytest

from tests.support.power import FullDisk

pytestmark = pytest.mark.slow

PAYLOAD = '{"b":1.0,"2":[1e3,{}],"b":"\\u00fc, \\"{x}\\":  y"}'
INDENTED = '{\n  "b": 1.0,\n  "2": [\n    1e3,\n    {}\n  ],\n  "b": "\\u00fc, \\"{x}\\":  y"\n}'


@pytest.mark.long
def test_double_click_publishes_once_and_json_keeps_its_spelling(run, tmp_path):
    async def story(here, page):
        sent = []
        page.on("request", lambda request: sent.append(request.url.rpartition("/")[2]))
        await page.goto("/")
        await page.get_by_role("button", name="Publish…").click()
        await page.get_by_label("Topic", exact=True).fill("home/note")
        await page.get_by_label("Payload").fill(PAYLOAD)
        await page.get_by_role("button", name="Publish", exact=True).dblclick()
        await page.get_by_text("Published, and stored").wait_for()
        await page.keyboard.press("Escape")

        await page.get_by_label("Find topics").fill("home note")
        await page.get_by_role("button", name="home/note").click()
        shown = page.locator("#value pre", has_text="x")
        assert await shown.text_content() == INDENTED
        assert sent.count("publish") == 1

        await shown.select_text()
        await here.node.publish("home/note", b"newer")
        await page.locator("#tree").get_by_text("newer").wait_for()
        for _ in range(2):
            await page.wait_for_event("response", lambda answer: answer.url.endswith("/topics"))
        assert await page.evaluate("String(getSelection())") == INDENTED
        await page.evaluate("getSelection().empty()")
        await page.locator("#value pre", has_text="newer").wait_for()

    run(story, tmp_path)


def test_message_that_is_not_stored_or_answered_has_an_unknown_outcome(run, tmp_path, monkeypatch):
    async def story(_, page):
        await page.goto("/")
        await page.get_by_role("button", name="Publish…").click()
        await page.get_by_label("Topic", exact=True).fill("home/note")
        await page.get_by_label("Payload").fill("hello")
        await page.get_by_label("Retained").check()
        FullDisk(monkeypatch, tmp_path).room = 0
        button = page.get_by_role("button", name="Publish", exact=True)
        await button.click()
        await page.locator("#sheet").get_by_text("the message was sent and may have").wait_for()
        await page.route("**/page/publish", lambda route: route.abort())
        await button.click()
        await page.locator("#sheet").get_by_text("the request may have taken effect").wait_for()

    run(story, tmp_path)
