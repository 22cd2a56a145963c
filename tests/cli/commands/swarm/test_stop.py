"""`flockmq swarm stop` and `go`."""

import asyncio
import json
import shlex

import aiomqtt
import pytest

from flockmq.cli.apps.swarm.template import create_swarm
from flockmq.cli.commands.swarm.stop import Confirmations, change_stop
from flockmq.cli.connection.connect import Target
from flockmq.testing import LocalFleet, LocalSwarm, until
from flockmq.version import version
from flockmq_agent.contract.local_topics import MOTORS_TOPIC, STOP_TOPIC
from flockmq_agent.core.reports.activity import VARIABLE, read_activity
from flockmq_agent.fleet.settings.stop_set import order_topic, read_order
from tests.agent.fleet.stop_signal.robots import order
from tests.cli.apps.swarm.live import own_swarm
from tests.features.hall.commands.robots import curve_settings
from tests.support.power import FullDisk
from tests.support.program import run_cli

POSE = "flock/v1/farm/sensor/{}/pose"
SPEED = {"topic": "speed", "value": 0.2}
USAGE = {
    "cpu_percent": 1, "rss_mb": 1, "loop_lag_ms": 1, "temperature_c": None, "at_ms": 1, "release": version(),
}  # fmt: skip
STOPPED = {"operator": "an operator has stopped the swarm"}


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "rover.toml").touch()
    return tmp_path


def reasons_of(device):
    return json.loads(device.node.ingress.retained_entry(STOP_TOPIC).payload)


async def operate(device, verb, within_s=60):
    return await asyncio.to_thread(run_cli, "swarm", verb, "-p", device.port, "--within", within_s)


@pytest.mark.slow
async def test_rovers_stop_stay_stopped_and_go_on(folder):
    async def until_speed(rover, condition):
        await swarm.wait_for(rover, POSE.format(rover), lambda pose: condition(pose["speed_mps"]))

    create_swarm(folder / "swarm", "farm", 2)
    async with LocalSwarm(folder / "swarm") as swarm:
        await swarm.publish_model(1)
        for rover in swarm.names:
            await until_speed(rover, bool)
        swarm.cut("r2")
        await until(lambda: swarm.device("r1").world.snapshot().members["r2"].state == "lost", "r2")
        done = await operate(swarm.device("r1"), "stop", within_s=5)
        assert done.code and "not confirmed by r2" in done.err
        assert "still waiting for r2\nstopped: r1\nr2 has not confirmed: it is lost" in done.out
        await until_speed("r1", lambda speed: speed == 0)
        await swarm.heal()
        await until_speed("r2", lambda speed: speed == 0)

        await swarm.publish_model(2)
        results = "flock/v1/farm/inference/+/drive"
        with pytest.raises(AssertionError, match="timed out"):
            await swarm.wait_for("r1", results, lambda result: result["version"] == "2", timeout=1)
        done = await operate(swarm.device("r2"), "go")
        assert (done.code, done.out.splitlines()[-1]) == (0, "resumed: r1, r2")
        for rover in swarm.names:
            await until_speed(rover, bool)


@pytest.mark.virtual_time
async def test_stop_holds_only_rovers_outlasts_a_restart_and_is_in_the_status(folder):
    def stopped_rovers():
        problems = fleet.device("camera").report()["problems"]
        return [each["device"] for each in problems if each["what"] == "the rover is told to stop"]

    async with LocalFleet() as fleet:
        await fleet.add_device({"device": "camera"})
        await fleet.add_device({"device": "r1", "swarm": str(folder)})
        await order(fleet.device("camera"), "true")
        await asyncio.sleep(10)
        assert stopped_rovers() == ["r1"]
        fleet.cut("r1")
        await fleet.restart("r1")
        assert reasons_of(fleet.device("r1")) == STOPPED
        await fleet.heal()
        await order(fleet.device("camera"), "null")
        await asyncio.sleep(10)
        assert (reasons_of(fleet.device("r1")), stopped_rovers()) == ({}, [])


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("before", "after"), [(["true", "null"], []), (["true"], ["null"]), ([], ["null", "null"])]
)
async def test_go_beyond_a_partition_does_not_lift_a_stop_that_it_has_not_seen(
    folder, before, after
):
    async with LocalFleet() as fleet:
        r1 = await fleet.add_device({"device": "r1", "swarm": str(folder)})
        r2 = await fleet.add_device({"device": "r2", "swarm": str(folder)})
        fleet.cut("r2")
        for value in before:
            await order(r1, value)
        await order(r2, "true")
        for value in after:
            await order(r1, value)
        await fleet.heal()
        await asyncio.sleep(10)
        assert reasons_of(r1) == reasons_of(r2) == STOPPED
        await order(r1, "null")
        await asyncio.sleep(10)
        assert reasons_of(r1) == reasons_of(r2) == {}


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_installer_learns_that_a_rover_is_stopped(folder, monkeypatch):
    monkeypatch.setenv(VARIABLE, str(file := folder / "activity.json"))
    async with LocalFleet() as fleet:
        device = await fleet.add_device({"device": "r1", "swarm": str(folder)})
        await asyncio.sleep(2)
        assert not read_activity(file).is_withheld
        await order(device, "true")
        await asyncio.sleep(2)
        assert read_activity(file).is_withheld


@pytest.mark.slow
async def test_stop_without_a_rover_fails():
    async with LocalFleet() as fleet:
        done = await operate(await fleet.add_device({"device": "camera"}), "stop")
    assert done.code and "no device of site home runs a swarm folder" in done.err


def answers_of(*, is_stop, state="up", kind=None, **resources):
    """Return the confirmations after the status and any resources of a device `a`, beside a fixed camera."""
    answers = Confirmations("farm", "order", is_stop=is_stop)
    status = {
        "state": "up",
        "incarnation": 1,
        "refutation": 0,
        "at_ms": 1,
        "by": "a",
    }
    messages = {
        "farm/status/a": status | {"state": state} | (kind or {}),
        "farm/status/camera": status,
        "town/status/b": status,
        "farm/resources/camera": USAGE,
    }
    if resources:
        messages["farm/resources/a"] = USAGE | {"orders": ["order"]} | resources
    for topic, value in messages.items():
        assert not answers.is_complete() or topic == "farm/resources/a"
        answers.update(f"flock/v1/{topic}", json.dumps(value).encode())
    return answers


@pytest.mark.parametrize(
    ("case", "why", "is_complete"),
    [
        ({"is_stop": True, "stop": "on"}, "", True),
        ({"is_stop": False, "stop": "off"}, "", True),
        ({"is_stop": True, "stop": "off"}, "may still be moving", False),
        (
            {"is_stop": True, "stop": "unheard"},
            "has not reported that the motors have stopped",
            False,
        ),
        (
            {"is_stop": True, "stop": "unheard", "commands": [SPEED]},
            "publishes 0.2 on speed",
            False,
        ),
        (
            {"is_stop": False, "stop": "off", "stop_reasons": {"start": "it is new"}},
            "it is new; run `flockmq swarm go` again",
            False,
        ),
        ({"is_stop": False, "stop": "unheard"}, "is still stopped", False),
        ({"is_stop": True}, "does not answer", False),
        ({"is_stop": True, "state": "down"}, "it is down, and may be a robot", False),
        ({"is_stop": True, "state": "lost", "kind": {"robot": True}}, "fleet remove a", False),
        ({"is_stop": True, "state": "lost", "stop": "on"}, "", True),
        ({"is_stop": True, "stop": "on", "orders": ["earlier"]}, "may still be moving", False),
        ({"is_stop": True, "stop": "on", "orders": []}, "may still be moving", False),
        ({"is_stop": False, "stop": "off", "orders": ["earlier"]}, "does not have this", False),
        ({"is_stop": True, "state": "lost", "kind": {"robot": False}}, "", True),
        ({"is_stop": True, "kind": {"robot": False}}, "", True),
        ({"is_stop": True, "state": "lost", "kind": {"removed": True}}, "", True),
        ({"is_stop": True, "kind": {"removed": True}, "stop": "off"}, "still be moving", False),
        ({"is_stop": True, "release": "0.13.0"}, "0.13.0 does not support this command", True),
        ({"is_stop": False, "release": "0.13.0"}, "", True),
    ],
)
def test_each_device_that_may_be_a_rover_must_confirm(case, why, is_complete):
    answers = answers_of(**case)
    assert list(answers.unconfirmed()) == (["a"] if why else [])
    assert why in answers.unconfirmed().get("a", "")
    assert answers.is_complete() == is_complete
    assert answers.awaited() == ([] if is_complete else ["a"])


def stop_order(*seen):
    """Return the id, the topic and the payload of a stop."""
    manifest = {"site": "farm", "name": "flockmq-stop", "counter": 1, "made_ms": 1, "value": True}
    payload = json.dumps({"manifest": manifest | {"seen": seen}}).encode()
    order_id = read_order("farm", payload).id
    return order_id, order_topic("farm", order_id), payload


def is_confirmed_by(answers, **resources):
    payload = json.dumps(USAGE | {"stop": "on"} | resources).encode()
    answers.update("flock/v1/farm/resources/a", payload)
    return answers.confirmed() == ["a"]


@pytest.mark.parametrize("seen", ["order", "other"])
def test_confirmation_of_another_stop_counts_only_if_that_has_followed_the_order(seen):
    answers = Confirmations("farm", "order", is_stop=True)
    other_id, topic, payload = stop_order(seen)
    for each in payload, b"", b"[]":
        answers.update(topic, each)
    assert is_confirmed_by(answers, orders=[other_id]) == (seen == "order")


def test_confirmation_that_lists_no_orders_counts_only_after_the_order():
    order_id, *message = stop_order()
    answers = Confirmations("farm", order_id, is_stop=True)
    assert not is_confirmed_by(answers)
    answers.update(*message)
    assert not answers.confirmed()
    assert is_confirmed_by(answers)


@pytest.mark.slow
def test_version_is_rolled_out_in_a_stopped_swarm(folder):
    create_swarm(folder / "swarm", "farm", 1)
    with own_swarm(folder / "swarm") as swarm:
        printed = swarm.read("runs version 1 of drive", "--wait-for", "flockmq swarm stop --host")
        publish, stop = (
            shlex.split(line)[1:] for line in printed.splitlines() if "--identity" in line
        )
        assert run_cli(*stop).code == 0
        done = run_cli(*publish, "--health-window", 1, "--within", 120)
        assert (done.code, done.out.splitlines()[-1]) == (0, "1 device running it")


@pytest.mark.slow
async def test_rover_is_stopped_only_once_its_agent_says_so(folder):
    async with LocalFleet() as fleet:
        r1 = await fleet.add_device({"device": "r1", "swarm": str(folder)})
        async with aiomqtt.Client("127.0.0.1", r1.port) as agent:
            await agent.subscribe(STOP_TOPIC)
            await agent.publish(MOTORS_TOPIC, '{"stopped": true}', qos=1)  # before the stop
            done = await operate(r1, "stop", within_s=1)
            assert done.code and "not confirmed by r1" in done.err
            assert "stopped:" not in done.out
            for report in "true", '{"stopped": true}':
                await agent.publish(MOTORS_TOPIC, report, qos=1)
            done = await operate(r1, "stop")
            assert (done.code, done.out.splitlines()[-1]) == (0, "stopped: r1")
        assert "resumed: r1" in (await operate(r1, "go")).out


@pytest.mark.slow
async def test_only_a_rover_that_has_never_had_an_agent_needs_no_answer(folder):
    async with LocalFleet() as fleet:
        r1 = await fleet.add_device({"device": "r1", "swarm": str(folder)})
        done = await operate(r1, "stop")
        assert done.code == 0 and "no agent has ever run on r1" in done.out
        assert "stopped:" not in done.out
        async with aiomqtt.Client("127.0.0.1", r1.port):
            pass
        await order(r1, "null")
        assert (await operate(r1, "stop", within_s=1)).code
        await fleet.restart("r1")
        assert (await operate(fleet.device("r1"), "stop", within_s=1)).code


@pytest.mark.slow
async def test_robot_with_a_command_is_stopped_once_its_machine_reports_the_pause():
    state = {"topic": "agv/state", "field": "paused"}
    pause = {"topic": "agv/do", "at": 0, "until": 0.3, "on": "pause", "off": "go", "state": state}
    async with LocalFleet() as fleet:
        r1 = await fleet.add_device(curve_settings(pause=pause))
        done = await operate(r1, "stop", within_s=1)
        assert done.code and "not confirmed by r1" in done.err
        await r1.node.publish("agv/state", b'{"paused": true}')
        assert "stopped: r1" in (await operate(r1, "stop")).out


@pytest.mark.slow
async def test_rover_that_was_stopped_alone_is_told_what_lifts_that_stop(folder):
    async with LocalFleet() as fleet:
        r1 = await fleet.add_device({"device": "r1", "swarm": str(folder)})
        await order(r1, "true", device="r1")
        done = await operate(r1, "go")
        assert done.code and "swarm go" not in done.out
        advice = shlex.split(done.out.split("`")[-2])[1:]
        assert (await asyncio.to_thread(run_cli, *advice, "-p", r1.port)).code == 0
        assert "resumed: r1" in (await operate(r1, "go")).out


@pytest.mark.slow
async def test_command_waits_for_a_lost_rover_which_confirms_when_it_returns(folder, capsys):
    async with LocalFleet() as fleet:
        r1 = await fleet.add_device({"device": "r1", "swarm": str(folder)})
        await fleet.add_device({"device": "r2", "swarm": str(folder)})
        fleet.cut("r2")
        await until(lambda: r1.world.snapshot().members["r2"].state == "lost", "the loss")
        command = asyncio.create_task(change_stop(Target("127.0.0.1", r1.port), 60, is_stop=True))
        await until(lambda: "still waiting for r2" in capsys.readouterr().out, "the awaited rover")
        await fleet.heal()
        await command
        assert "lost" not in capsys.readouterr().out


@pytest.mark.slow
async def test_dead_camera_does_not_fail_a_stop(folder):
    async with LocalFleet() as fleet:
        r1 = await fleet.add_device({"device": "r1", "swarm": str(folder)})
        await fleet.add_device({"device": "camera"})
        await until(lambda: "camera" in r1.world.snapshot().members, "the camera")
        await fleet.kill("camera")
        for state in "up", "lost":
            await until(lambda s=state: r1.world.snapshot().members["camera"].state == s, state)
            done = await operate(r1, "stop")
            assert done.code == 0 and "camera" not in done.out


@pytest.mark.slow
async def test_orders_through_a_device_with_a_full_disk_report_what_the_rovers_did(
    folder, monkeypatch
):
    async with LocalFleet() as fleet:
        r1 = await fleet.add_device({"device": "r1", "swarm": str(folder)})
        r2 = await fleet.add_device({"device": "r2", "swarm": str(folder)})
        assert (await operate(r1, "stop")).code == 0
        FullDisk(monkeypatch, fleet._folder / "r1").room = 0
        done = await operate(r1, "go")
        assert "the outcome is unknown" in done.out and "cannot store" in done.out
        assert (done.code, done.out.splitlines()[-1]) == (0, "resumed: r1, r2")
        async with aiomqtt.Client("127.0.0.1", r2.port):  # an agent that confirms nothing
            done = await operate(r1, "stop", within_s=1)
        assert "r2 has not confirmed" in done.out
        assert done.code and "the outcome is unknown, and robots may still be moving" in done.err
        await until(lambda: "operator" in reasons_of(r2), "the stop")
