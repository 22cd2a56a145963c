"""The headline is never "All is well" beside a fault, and a robot has a speed only if its motors have it."""

import json

import pytest

from flockmq.device import Device
from flockmq.features.http.part import HttpPart
from flockmq.testing import LocalFleet
from flockmq_agent.contract.local_topics import MOTORS_TOPIC
from flockmq_agent.contract.messages import Inference, ModelStatus, encode
from flockmq_agent.contract.payloads.problem import NOTE, Problem
from flockmq_agent.contract.payloads.resources import STOP_OFF
from flockmq_agent.fleet.stop_signal.keeper import PermitKeeper
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.topics.topic_names import model_status_topic
from tests.agent.fleet.stop_signal.robots import GO, STOP, order, with_permit
from tests.features.hall.commands.robots import curve_settings
from tests.features.http.page.pages import heartbeat, repeating, resources, status

pytestmark = pytest.mark.slow

RESULT = Inference(
    name="drive", version="1", at_ms=0, tick_s=0, horizon_s=0, latency_ms=1, state_age_ms=0, forecast=(),
    outputs={"speed": [[0.5]]},
)  # fmt: skip


@pytest.mark.long
def test_rover_has_a_speed_only_while_its_motors_follow_the_model(in_browser, tmp_path):
    (tmp_path / "rover.toml").touch()
    config = {
        "device": "r1", "site": "town", "swarm": str(tmp_path), "state": str(tmp_path / "state"),
        "broker": {"port": 0}, "http": {"port": 0},
    }  # fmt: skip
    motors = {"stopped": False}

    def messages():
        yield "flock/v1/town/inference/r1/drive", encode(RESULT)
        yield MOTORS_TOPIC, json.dumps(motors).encode()

    async def story(page):
        async with with_permit(Device(config)) as device, repeating(device.node, messages):
            await page.goto(f"http://127.0.0.1:{device._parts.require(HttpPart).port}")
            verdict, speed = (
                page.locator("#verdict"),
                page.locator("#devices").get_by_text("speed 0.5"),
            )
            for report, text in (
                ({}, "the agent does not report what the motors do"),
                ({"follows": "nothing", "why": "a read hangs", "fault": True}, "a read hangs."),
            ):
                motors.update(report)
                await verdict.filter(has_text=text).wait_for()
                await speed.wait_for(state="hidden")
                motors.update(follows="model", why="", fault=False)
                await speed.wait_for()

    in_browser(story)


@pytest.mark.long
def test_rover_whose_stop_is_lifted_says_what_it_waits_for(in_browser, tmp_path):
    async def story(page):
        async with LocalFleet(sends_go=False) as fleet:
            rover = await fleet.add_device(curve_settings() | {"http": {"port": 0}})
            await order(rover, STOP)
            rover._parts.require(PermitKeeper).permit.on_go = lambda *_: (
                None
            )  # as if it is sent elsewhere
            await order(rover, GO)
            await page.goto(rover.report()["http"]["address"])
            verdict = page.locator("#verdict")
            await verdict.filter(has_text="its stop is lifted").wait_for()
            text = await verdict.text_content()
            assert "waiting for a device with a permit to confirm that" in text
            assert "if it stays stopped" in text

    in_browser(story)


@pytest.mark.long
def test_crashed_agent_replaces_the_speed_and_the_reasons_that_it_causes(run, tmp_path):
    told = {"stop": STOP_OFF}

    def messages():
        yield from (status("r2"), heartbeat("r2"), resources("r2", wall_ms(), **told))
        yield "flock/v1/town/inference/r2/drive", encode(RESULT)

    async def story(here, page):
        async with repeating(here.node, messages):
            await page.goto("/")
            row = page.locator("#devices tr", has_text="r2")
            await row.get_by_text("speed 0.5").wait_for()
            told["problems"] = (Problem("agent", "the agent has restarted", NOTE),)
            await row.get_by_text("speed 0.5").wait_for(state="hidden")
            told["problems"] = (Problem("agent", "the agent has crashed"),)
            told["stop_reasons"] = {"model": "it has no current pose"}
            await row.get_by_text("may not move: the agent has crashed", exact=True).wait_for()

    run(story, tmp_path)


@pytest.mark.long
def test_lost_device_is_the_headline_before_its_problem_is_listed(run, tmp_path):
    async def story(here, page):
        here.problems.update = lambda _: ()
        await page.goto("/")
        await page.get_by_role("heading", name="All is well").wait_for()
        here.node.publish_nowait(*status("b", "lost"))
        await page.get_by_role("heading", name="b is lost").wait_for()

    run(story, tmp_path)


@pytest.mark.long
def test_refused_login_is_listed_below_the_headline(run, tmp_path):
    refused = Problem("clients_logins_refused", "logins refused", NOTE, "a", why="r1 tried it")

    async def story(here, page):
        here.problems.update = lambda _: (refused,)
        await page.goto("/")
        await page.get_by_text("a: logins refused Details: r1 tried it.").wait_for()
        assert "r1 tried" in await page.locator("#verdict ol").text_content()
        assert await page.locator("h1").text_content() == "All is well"

    run(story, tmp_path)


@pytest.mark.long
def test_name_at_the_beginning_of_a_text_keeps_its_case(run, tmp_path):
    split = Problem("split", "cellar is cut off", why="gateway hears it", do="mosquitto must run")

    async def story(here, page):
        here.problems.update = lambda _: (split,)
        await page.goto("/")
        await page.get_by_role("heading", name="is cut off").wait_for()
        await page.get_by_text("cellar is cut off", exact=True).wait_for()
        text = "Details: gateway hears it. Suggested fix: mosquitto must run."
        await page.get_by_text(text, exact=True).wait_for()

    run(story, tmp_path)


def test_version_that_a_failed_canary_holds_back_is_not_awaited(run, tmp_path):
    held = ModelStatus(
        name="drive", version="2", manifest="0" * 64, sha256="0" * 64, state="held", reason="failed on b",
        running="1", refused={}, at_ms=0,
    )  # fmt: skip
    current = ModelStatus(
        name="drive", version="2", manifest="0" * 64, sha256="0" * 64, state="active", reason="", running="2",
        refused={}, at_ms=0,
    )  # fmt: skip

    async def story(here, page):
        for device, state in ("a", held), ("b", current):
            here.node.publish_nowait(
                model_status_topic(site="town", device=device, name="drive"), encode(state)
            )
        await page.goto("/")
        await page.locator("#models").get_by_text("a: 2, held, still runs 1").wait_for()

    run(story, tmp_path)
