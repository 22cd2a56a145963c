"""Commands of whole devices, with a real model."""

import io
import os
import signal
import time

import aiomqtt
import msgspec
import pytest
from rich.console import Console

from flockmq.cli.commands.status.summary import render
from flockmq.testing import LocalFleet
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_broker.mesh.dispatch.publish_options import Policy
from tests.features.floor_tracker.simulation import box
from tests.features.hall.commands.robots import (
    LONG_MS,
    READING,
    TOPIC,
    controller,
    model_state,
    settings,
    start_robot,
    status,
    version,
)
from tests.support.waiting import until


def shown(robot):
    out = io.StringIO()
    render(msgspec.convert(robot.report(), DeviceReport), Console(file=out, width=300))
    return out.getvalue()


def problems_of(robot, kind):
    return [each for each in robot.report()["problems"] if each["kind"] == kind]


@pytest.mark.slow
async def test_result_becomes_a_command_within_limits_between_fallbacks_at_start_and_stop(tmp_path):
    async with LocalFleet("desk") as fleet, controller(fleet["desk"]) as motor:
        robot = await start_robot(fleet, tmp_path, template='{"v": {value}}', min=0.25, max=1.5)
        await motor.gets({"v": 0.2})
        assert f"command {TOPIC}: 0.2, the fallback: the model has given no result" in shown(robot)
        assert "All is well" not in shown(robot)
        for gap, speed in ((0.09, 0.3), (9, 1.5), (0, 0.25)):
            await robot.publish(READING, {"m": gap})
            await motor.gets({"v": speed})
        assert (
            status(robot).items()
            >= {"topic": TOPIC, "value": 0.25, "why": "", "fallbacks": 0}.items()
        )
        assert f"command {TOPIC}: 0.25, based on the model's input from " in shown(robot)
        await robot.stop()
        await motor.gets({"v": 0.2})


@pytest.mark.slow
async def test_safe_command_claims_its_topic_with_its_safest_value(tmp_path):
    async with LocalFleet("desk") as fleet:
        await start_robot(fleet, tmp_path, safe="low", min=0.0)
        topic = "flock/v1/home/commands/r1"
        await until(lambda: fleet["desk"].retained_value(topic), "the claim")
        assert msgspec.json.decode(fleet["desk"].retained_value(topic)) == {
            "exclusive": {TOPIC: "0.0"}
        }


async def test_command_precedes_the_message_of_its_result(tmp_path):
    async with LocalFleet() as fleet:
        robot = await start_robot(fleet, tmp_path)
        at_result = []
        publish = robot.node.publish_nowait

        def spy(topic, *arguments, **options):
            if "/inference/" in topic:
                at_result.extend(robot.node.ingress.retained_matching(TOPIC))
            return publish(topic, *arguments, **options)

        robot.node.publish_nowait = spy
        await robot.publish(READING, {"m": 1})
        await until(lambda: at_result, "a result")
        assert at_result == [(TOPIC, b"1.0", 0)]


@pytest.mark.slow
async def test_nan_bad_input_and_a_hung_worker_give_the_fallback_and_others_learn_why(tmp_path):
    async with LocalFleet() as fleet:
        desk = await fleet.add_device({"device": "desk"})
        robot = await start_robot(fleet, tmp_path)

        def why_at_desk():
            resources = desk.world.snapshot().resources.get("r1")
            return resources.message.commands[0].why if resources else ""

        async with controller(robot) as motor:
            for gap, why in ((-1, "NaN"), ("far", "is text")):
                await robot.publish(READING, {"m": 1})
                await motor.gets(1.0)
                await robot.publish(READING, {"m": gap})
                await motor.gets(0.2)
                assert why in status(robot)["why"]
                await until(lambda why=why: why in why_at_desk(), "the reason at the desk")
            await robot.publish(READING, {"m": 1})
            await motor.gets(1.0)
            os.kill(robot.report()["worker"]["pid"], signal.SIGSTOP)
            await robot.publish(READING, {"m": 4})
            await motor.gets(0.2)
            assert status(robot)["fallbacks"] == 3


@pytest.mark.slow
async def test_version_whose_outputs_do_not_fit_fails_and_the_running_one_stays(tmp_path):
    async with LocalFleet() as fleet:
        renamed = version(tmp_path, 2, output="steering")
        robot = await start_robot(fleet, tmp_path, output="speed")
        await robot.publish_model(renamed)
        await until(lambda: model_state(robot)["state"] == "failed", "the refusal")
        assert model_state(robot)["version"] == "1"
        assert model_state(robot)["reason"] == (
            f'wrong shape: [[command]] {TOPIC}: the model has no output "speed" that is a single number; '
            'these would fit: "steering" of shape [1, 1]; --ignore-readers overrides this check'
        )
        async with controller(robot) as motor:
            await robot.publish(READING, {"m": 4})
            await motor.gets(2.0)


@pytest.mark.slow
async def test_first_version_that_does_not_fit_is_refused_and_the_fallback_stays(tmp_path):
    async with LocalFleet() as fleet:
        manifest = version(tmp_path, 1)
        robot = await fleet.add_device(settings(tmp_path, output="speed.1"))
        await robot.publish_model(manifest)
        await until(lambda: model_state(robot).get("state") == "failed", "the refusal")
        assert '"speed" of shape [1, 1]' in model_state(robot)["reason"]
        assert status(robot)["value"] == 0.2


@pytest.mark.slow
async def test_lasting_fallback_is_a_problem_that_names_the_missing_observer(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq.features.hall.commands.problems.START_S", 0)

    async with LocalFleet() as fleet:
        robot = await start_robot(fleet, tmp_path, requires=["r1/lidar"])
        (problem,) = problems_of(robot, "command")
        assert problem["what"] == f"{TOPIC} is using its fallback, 0.2"
        assert "r1/lidar" in problem["why"]
        await robot.publish("local/flockmq/scan/lidar", [])
        await until(lambda: "r1/lidar" not in status(robot)["why"], "the observer")
        await robot.publish(READING, {"m": 1})
        await until(lambda: not problems_of(robot, "command"), "the end of the problem")


@pytest.mark.slow
async def test_neighbour_publishes_the_will_of_a_killed_device_and_the_restart_begins_safely(
    tmp_path,
):
    """The lease outlasts the test, so the fallback can only be the will, on which earlier releases depend."""
    async with LocalFleet("desk") as fleet, controller(fleet["desk"]) as motor:
        robot = await start_robot(fleet, tmp_path)
        await robot.publish(READING, {"m": 1})
        await motor.gets(1.0)
        await fleet.kill("r1")
        await motor.gets(0.2)
        await fleet.restart("r1")
        assert list(fleet["desk"]._node.ingress.retained_matching(TOPIC)) == [(TOPIC, b"0.2", 0)]
        assert len(fleet.device("r1").node.clients.wills.all_wills()) == 1


@pytest.mark.slow
async def test_reading_that_was_long_on_its_way_is_old_for_the_world_and_for_the_command(tmp_path):
    async with LocalFleet("desk") as fleet:
        robot = await start_robot(fleet, tmp_path)
        desk, published_ns = fleet["desk"]._node, time.monotonic_ns() - 10**9
        await until(lambda: desk.replication.progress().neighbours, "the link")
        async with controller(robot) as motor:
            desk._mesh.publish(READING, b'{"m": 1}', published_ns, Policy(lifetime_ms=60_000))
            desk.request_flush()
            await motor.gets(1)
        assert robot.world.reading("r1", "gap").published_ns <= published_ns
        assert robot.node.leased_topics.end_ns(TOPIC) < published_ns + (LONG_MS + 500) * 10**6


@pytest.mark.slow
async def test_fifth_lapse_is_a_problem_although_the_command_has_its_result(tmp_path):
    async with LocalFleet() as fleet:
        robot = await start_robot(fleet, tmp_path)
        async with controller(robot) as motor:
            for gap, speed in [(1, 1.0), *[("far", 0.2), (1, 1.0)] * 5]:
                await robot.publish(READING, {"m": gap})
                await motor.gets(speed)
                if speed == 1.0:
                    assert len(problems_of(robot, "command")) == status(robot)["fallbacks"] // 5
        (problem,) = problems_of(robot, "command")
        assert problem["what"].startswith(
            f"{TOPIC} has switched to its fallback 5 times in a minute"
        )
        assert "is text" in problem["why"]


@pytest.mark.slow
@pytest.mark.parametrize("guard", [{}, {"safe": "low", "min": 0}])
async def test_second_writer_is_named_and_with_safe_does_not_reach_the_motor(tmp_path, guard):
    async with LocalFleet() as fleet:
        robot = await start_robot(fleet, tmp_path, **guard)
        assert not problems_of(robot, "command_writer")
        async with controller(robot) as motor, aiomqtt.Client("127.0.0.1", robot.port) as joystick:
            await joystick.publish(TOPIC, "9")
            await until(lambda: problems_of(robot, "command_writer"), "the problem")
            await robot.publish(READING, {"m": 1})
            await motor.gets(1.0)
        assert (9 in motor.got) == (not guard)
        assert problems_of(robot, "command_writer")[0]["why"] == "a client of r1"


@pytest.mark.slow
async def test_watched_guards_a_model_without_floor_inputs(tmp_path):
    async def scan(covers):
        await robot.publish("local/flockmq/scan/lidar", {"objects": [], "covers": covers})
        await until(
            lambda: [each.outline for each in robot.world.floor("map").coverages] == [covers],
            "the scan",
        )
        await robot.publish(READING, {"m": 1})

    async with LocalFleet() as fleet:
        robot = await start_robot(fleet, tmp_path, {"pose": [0, 0, 0]}, watched={"range_m": 2})
        async with controller(robot) as motor:
            for east_m, speed in ((3, 1.0), (1, 0.2)):
                await scan(box(-3, -3, east_m, 3))
                await motor.gets(speed)
                assert ("is not watched" in status(robot)["why"]) == (speed == 0.2)


@pytest.mark.slow
async def test_model_of_an_unwatched_zone_makes_its_command_safer_but_publishes_no_result(tmp_path):
    table = settings(tmp_path, safe="high", max=3.0, fallback=0.5)
    table["model"] |= {"inputs": {"x": ["floor/map/zones.press.person"]}, "deadline_ms": 60_000}
    async with LocalFleet() as fleet:
        manifest = version(tmp_path, 1)
        robot = await fleet.add_device(table | {"floor": {"zones": {"press": box(0, 0, 9, 9)}}})
        await robot.publish_model(manifest)
        await robot.publish("local/flockmq/release", "now")
        async with (
            controller(robot) as motor,
            controller(robot, "flock/v1/home/inference/#") as results,
        ):
            await motor.gets(0.5)
            await until(lambda: model_state(robot).get("version") == "1", "version 1")
            people = [{"kind": "person", "x": x, "y": 1} for x in (1, 3, 5, 7)]
            await robot.publish(
                "local/flockmq/scan/door", {"objects": people, "covers": box(0, 0, 9, 2)}
            )
            await motor.gets(2.0)
        assert "the zone press is not watched" in status(robot)["why"]
        assert not results.got
