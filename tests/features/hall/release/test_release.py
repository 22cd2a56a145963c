"""Who and what releases which robot, and how that is recorded."""

import asyncio
import logging
from unittest.mock import patch

import aiohttp
import pytest

from flockmq.features.hall.release.part import ReleasePart
from flockmq.features.hall.release.payloads import asks_for_release
from flockmq.features.http.part import HttpPart
from flockmq.testing import LocalFleet, until
from flockmq_agent.contract.payloads.release import ReleaseAnswer
from flockmq_broker.security.acl.topic_rules import Access, Acl
from tests.features.hall.commands.vehicles import Vehicle, add_camera
from tests.features.hall.release.robots import add_robot, speed_of
from tests.support.program import assert_one_line, output_of, run_cli

ON_ITS_BOARD = "`flockmq pub local/flockmq/release now`"


async def answer_to(device, robot):
    answers = device.messages("local/flockmq/released")
    await device.publish(f"local/flockmq/release/{robot}", "now")
    return (await anext(answers)).json()["problem"]


@pytest.mark.parametrize(
    "payload",
    [b"now", b" NOW\n", b'"now"', b"1", b"true", b"ON", b"PRESS", b"checked by Anna, no one there at 10:00",
     b'{"by": "anna", "note": null}', b"1772373780000"],
)  # fmt: skip
def test_any_text_still_releases(payload):
    assert asks_for_release(payload)


@pytest.mark.parametrize(
    "payload",
    [b"", b" \n", b"\0", b"\xff", b"false", b"False\r\n", b"\xef\xbb\xbfOFF", b'"off"', b"0", b"0.0", b"00", b"no",
     b"null", b"None", b"unavailable", b"{}", b"[]", b'""', b"state=OFF", b'{"release": false}', b"[0]",
     b'{"id": 7, "switch": {"state": "OFF"}}', b'{"value": null}'],
)  # fmt: skip
def test_payload_that_says_no_or_nothing_releases_nothing(payload):
    assert not asks_for_release(payload)


@pytest.mark.virtual_time
async def test_switch_at_rest_is_logged_once_and_leaves_the_robot_held(caplog):
    async with LocalFleet() as fleet:
        robot = await add_robot(fleet, "r1")
        await robot.publish("local/flockmq/release", "", retain=True)
        await robot.publish("local/flockmq/release/r1", "ON")
        for _ in range(3):
            await robot.publish("local/flockmq/release", "OFF")
            await asyncio.sleep(1)
        assert speed_of(robot) == 0
        assert caplog.text.count("b'OFF' by a program of the device releases nothing") == 1
        await robot.publish("local/flockmq/release", "now")
        await until(lambda: speed_of(robot) == 0.2, "the fallback")


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_advice_names_the_robot_and_a_late_request_releases_nothing():
    async with LocalFleet("plain") as fleet:
        desk, robot = await fleet.add_device({"device": "desk"}), await add_robot(fleet, "r2")
        await asyncio.sleep(12)
        (problem,) = (each for each in robot.report()["problems"] if each["kind"] == "command")
        # It promises no speed, since a released robot drives at full speed where others watch.
        assert problem["do"].endswith("`flockmq release r2`")
        assert "desk has no command" in await answer_to(desk, "desk")
        assert "r3" in await answer_to(desk, "r3")
        fleet.cut("r2")
        assert ON_ITS_BOARD in await answer_to(desk, "r2")
        await fleet.heal()
        await asyncio.sleep(5)
        assert speed_of(robot) == 0


@pytest.mark.slow
async def test_command_and_page_release_one_robot_each_and_are_recorded(caplog, monkeypatch):
    monkeypatch.setenv("LOGNAME", "anna")
    caplog.set_level(logging.INFO, "flockmq")
    async with LocalFleet() as fleet:
        r1, r2 = (
            await add_robot(fleet, "r1", http={"port": 0}),
            await add_robot(fleet, "r2", history={}),
        )

        async def cli(*words):
            return await asyncio.to_thread(run_cli, *words, "-p", r1.port)

        assert_one_line(await cli("release", "R 2"), "not a valid device id")
        assert (await cli("release", "r2")).out.startswith("r2 is released")
        await until(lambda: speed_of(r2) == 0.2, "the fallback")
        assert speed_of(r1) == 0
        assert "r2: released by anna-" in caplog.text
        async with asyncio.timeout(30):
            while "robots/r2/speed was released by anna-" not in (await cli("stops", "r2")).out:
                await asyncio.sleep(0.02)

        address = f"http://127.0.0.1:{r1._parts.require(HttpPart).port}/page/release"
        async with aiohttp.request("POST", address, json={"device": "r1"}) as answer:
            assert answer.status == 204
        await until(lambda: speed_of(r1) == 0.2, "the fallback")
        assert "r1: released by somebody on the dashboard at r1" in caplog.text

        half_done = ReleaseAnswer("r2", keeps_pose=True)
        with patch.object(ReleasePart, "request", return_value=half_done):
            async with aiohttp.request("POST", address, json={"device": "r2"}) as answer:
                assert "release it again" in (await answer.json())["text"]


def test_acl_that_denies_the_release_also_denies_it_by_name():
    rules = Acl("topic #\ntopic deny local/flockmq/release", "acl").rules_for(None, "x")
    assert not rules.allow(Access.WRITE, "local/flockmq/release/r1")
    assert rules.allow(Access.WRITE, "local/flockmq/explain")


@pytest.mark.slow
async def test_only_an_operator_releases_by_name_and_the_log_names_the_user(
    tmp_path, quick_hashes, caplog
):
    caplog.set_level(logging.INFO, "flockmq")
    users, password = tmp_path / "users", tmp_path / "password"
    password.touch(0o600)
    password.write_text("long-secret")
    for user, role in ("board", "device"), ("admin", "operator"):
        output_of("user", "add", user, "--role", role, "--file", users, given="long-secret\n")
    async with LocalFleet() as fleet:
        robot = await add_robot(fleet, "r1", users={"file": str(users), "anonymous": "device"})
        release = "release", "r1", "-p", robot.port, "--password-file", password, "--user"
        refusal = await asyncio.to_thread(run_cli, *release, "board")
        assert_one_line(refusal, "only an operator")
        assert_one_line(refusal, ON_ITS_BOARD)
        assert "released by" not in caplog.text
        await asyncio.to_thread(output_of, *release, "admin")
        assert "r1: released by user admin (operator) at r1" in caplog.text


@pytest.mark.slow
async def test_command_names_what_the_robot_has_kept_and_clears_it_on_request():
    async with LocalFleet() as fleet:
        await add_camera(fleet, [{"kind": "robot", "x": 25, "y": 0}])
        robot = (await Vehicle("r1").start(fleet)).device
        await until(lambda: robot.world.floor("map").observer("camera", "top"), "the camera")
        await fleet.kill("camera")
        await until(robot.world.floor_state.lasting_lost, "the lost object")
        words = "release", "r1", "-p", robot.port
        said = (await asyncio.to_thread(run_cli, *words)).out
        assert (
            "a robot at (25.0, 0.0); once you have checked each place, run `flockmq release r1 --all`"
            in said
        )
        said = (await asyncio.to_thread(run_cli, *words, "--all")).out
        assert said == "r1 is released; it still stops for whatever is detected\n"
        assert robot.world.floor_state.lasting_lost() == []
