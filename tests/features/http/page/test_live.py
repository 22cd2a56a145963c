"""The live feed, the requests of the page, and who may do what."""

import asyncio
import re
import time

import pytest

from flockmq.features.http.page.limits import FRAMES_MAX
from flockmq.features.http.page.live import _PageQueue
from flockmq_broker.security.users.passwords import hash_password
from flockmq_broker.security.users.users_file import Anonymous, Users, UsersAt
from tests.features.http.page.pages import (
    frame_with,
    heartbeat,
    link,
    obstacle,
    resources,
    served,
    status,
)
from tests.features.http.servers import login
from tests.support.paths import FEATURES
from tests.support.users import STORED, written
from tests.support.waiting import DEADLINE_S, until

IMAGE = '<img src=x onerror="alert(1)">'


async def run(story, directory, **options):
    async with served(directory, **options) as here:
        return await story(here)


async def test_page_gets_the_fleet_and_then_what_changes(tmp_path):
    async def story(here):
        for topic, payload in (status("b"), heartbeat("b"), link("a", "b")):
            here.node.publish_nowait(topic, payload)
        await until(lambda: "b" in here.world.snapshot().peers, "b")
        async with here.open() as one, here.open() as other:
            full = await one.receive_json()
            assert full["full"]
            assert full["fleet"]["states"] == {"a": "up", "b": "up"}
            assert full["fleet"]["links"] == {"a b": [True, 1.0]}
            await other.receive_json()
            here.node.publish_nowait(*obstacle("b", "o-1", x_m=1, y_m=2, frame="self"))
            seen = await frame_with(one, "obstacles")
            assert seen["fleet"]["obstacles"] == {"b o-1": ["car", "north", 5.0, 1.0, 2.0, "self"]}
            assert await frame_with(other, "obstacles") == seen
            here.node.publish_nowait(*obstacle("b", "o-1", "gone", version=2))
            assert (await frame_with(one, "obstacles"))["fleet"]["obstacles"] == {"b o-1": None}

    await run(story, tmp_path)


async def test_devices_with_wrong_clocks_are_marked(tmp_path):
    async def story(here):
        now_ms = time.time_ns() // 1_000_000
        for name, at_ms in (("b", now_ms), ("c", now_ms - 7_200_000)):
            here.node.publish_nowait(*resources(name, at_ms))
        await until(lambda: "c" in here.world.snapshot().resources, "c")
        async with here.open() as feed:
            found = (await feed.receive_json())["fleet"]["resources"]
            assert "ahead" not in found["b"]
            assert found["c"]["ahead"] == pytest.approx(-7_200, abs=60)

    await run(story, tmp_path)


async def test_nothing_runs_without_a_page(tmp_path):
    async def story(here):
        live, topics = here.page._live, here.page._requests._answers._topics
        async with here.open() as feed:
            await feed.receive_json()
            here.node.publish_nowait("home/lamp", b"on")
            await until(lambda: topics._transient, "a value")
        await until(lambda: not live.is_watched, "the end")
        await until(live._task.done, "the end of the updates")
        here.node.publish_nowait("home/lamp", b"off")
        await here.node.committed()
        assert not topics._transient

    await run(story, tmp_path)


def test_slow_page_gets_a_full_frame_instead_of_a_queue():
    page = _PageQueue(None)
    page.is_behind = False
    for number in range(FRAMES_MAX + 3):
        page.add(b"%d" % number)
    assert page.is_behind
    assert not page.frames


async def test_feed_needs_a_fresh_ticket(tmp_path):
    async def story(here):
        _, reader = await here.ask("enter")
        ticket = {"ticket": reader["ticket"]}
        async with here.browser.ws_connect("/page/live", params=ticket):
            async with here.browser.get("/page/live", params=ticket) as again:
                assert again.status == 403
            async with here.browser.get("/page/live") as without:
                assert without.status == 403

    await run(story, tmp_path)


async def test_feed_needs_no_password_but_ends_with_the_user(tmp_path, monkeypatch, quick_hashes):
    """Apple's browsers send none when they open a WebSocket."""
    monkeypatch.setattr("flockmq.features.http.server.CHECK_S", 0.01)
    path = written(tmp_path / "users", f"anna viewer {hash_password(b'secret')}")

    async def story(here):
        async with here.browser.post("/page/enter", json={}) as refused:
            assert refused.status == 401
        anna = login("anna", "secret")
        async with here.browser.post("/page/enter", json={}, headers=anna) as answer:
            ticket = {"ticket": (await answer.json())["ticket"]}
        async with here.browser.ws_connect("/page/live", params=ticket) as feed:
            assert (await feed.receive_json())["full"]
            written(path, f"bert viewer {STORED}")
            async with asyncio.timeout(DEADLINE_S):
                async for _ in feed:
                    pass

    await run(story, tmp_path, users=UsersAt(Users(path), Anonymous.REFUSED))


async def test_operator_publishes_and_sees_the_value_as_text(tmp_path):
    async def story(here):
        async with here.open():
            assert (await here.ask("publish", topic="home/note", payload=IMAGE, retained=True))[
                0
            ] == 204
            _, value = await here.ask("value", topic="home/note")
            assert (value["text"], value["retained"], value["origin"]) == (IMAGE, True, "a")
            assert (await here.ask("publish", topic="home/#"))[0] == 400
            assert (await here.ask("publish", topic="flock/v1/town/heartbeat/b"))[0] == 403
            assert (await here.ask("publish", topic=5))[0] == 400
            assert (await here.ask("topics", find="a/#/b"))[0] == 400
            assert (
                here.page.journal.events[-1].text
                == "somebody on this device published on home/note"
            )

    await run(story, tmp_path)


async def test_viewer_only_reads(tmp_path):
    async def story(here):
        _, reader = await here.ask("enter")
        assert not reader["acts"]
        assert (await here.ask("publish", topic="home/lamp", payload="on"))[0] == 403
        assert (await here.ask("drill", drill="kill", subject="b"))[0] == 403
        assert (await here.ask("rollback", model="m", version="2"))[0] == 403
        assert (await here.ask("topics"))[0] == 409  # nothing is collected without a page
        async with here.open():
            assert (await here.ask("topics"))[0] == 200

    users = tmp_path / "users"
    users.touch(mode=0o600)
    await run(story, tmp_path, users=UsersAt(Users(users), Anonymous("viewer")))


async def test_only_a_demo_offers_drills(tmp_path):
    async def story(here, demo):
        assert (await here.ask("drill", drill="kill", subject="b"))[0] == (204 if demo else 404)
        assert (await here.ask("drill", drill="explode"))[0] == 404

    await run(lambda here: story(here, demo=False), tmp_path)
    killed = []
    await run(
        lambda here: story(here, demo=True), tmp_path / "demo", drills={"kill": killed.append}
    )
    assert killed == ["b"]


@pytest.mark.parametrize("encoding", ["gzip", "identity"])
async def test_browsers_keep_all_files_but_the_first(tmp_path, encoding):
    async def story(here):
        async def load(path):
            async with here.browser.get(path, headers={"Accept-Encoding": encoding}) as answer:
                assert answer.status == 200
                assert "script-src 'self'" in answer.headers["Content-Security-Policy"]
                return answer.headers["Cache-Control"], await answer.text()

        kept, first = await load("/")
        assert kept == "no-store"
        others = re.findall(r'="(page/.*?)"', first)
        assert len(others) > 2
        sources = {path.name: path.read_text() for path in FEATURES.glob("**/browser/*")}
        for path in others:
            kept, text = await load(f"/{path}")
            assert "immutable" in kept
            assert text == sources[path.rpartition("/")[2]].replace("../../http/page/browser", ".")
        async with here.browser.get("/page/earlier/main.js") as answer:
            assert answer.status == 404

    await run(story, tmp_path)
