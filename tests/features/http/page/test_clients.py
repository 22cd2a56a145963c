"""The page lists the MQTT clients of its device, and says which of them has sent a value."""

import aiomqtt
import pytest

from tests.features.http.page.pages import served
from tests.support.waiting import DEADLINE_S


async def test_page_names_clients_and_what_they_send(tmp_path):
    async with (
        served(tmp_path) as here,
        here.open(),
        aiomqtt.Client("127.0.0.1", here.node.port, identifier="esp", timeout=DEADLINE_S) as board,
    ):  # fmt: skip
        await board.subscribe("home/#")
        await board.publish("esp/air", b"21", qos=1)
        here.node.clients.log_cursor("hub", ["esp/#"], 60)
        await board.publish("esp/air", b"21", qos=1)
        _, backlogs = await here.ask("backlogs")
        assert [(each["name"], each["messages"]) for each in backlogs["waiting"]] == [("hub", 1)]
        _, clients = await here.ask("clients")
        _, value = await here.ask("value", topic="esp/air")
    (client,) = clients
    assert (client["name"], client["is_connected"], client["waiting"]) == ("esp", True, 0)
    assert (client["publishes"], client["subscribes"]) == ([["esp/air"], 1], [["home/#"], 1])
    assert (value["origin"], value["clients"]) == ("a", ["esp"])


@pytest.mark.long
def test_dashboard_shows_for_whom_messages_wait(run, tmp_path):
    async def story(here, page):
        here.node.clients.log_cursor("hub", ["esp/#"], 60)
        await here.node.publish("esp/air", b"21", qos=1)
        await page.goto("/")
        await page.locator("#backlogs tr", has_text="hub").get_by_text("1 message").wait_for()

    run(story, tmp_path)
