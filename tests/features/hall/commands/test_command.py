"""When a command falls back, on virtual time. The results are made up, and the observers are real."""

import asyncio
import contextlib
import math
import time

import pytest

from flockmq.features.hall.commands.command import Command
from flockmq.testing import LocalFleet
from flockmq_agent.core.config.tables.floor import FloorConfig
from flockmq_agent.core.optional_names.commands import ModelCommandConfig
from flockmq_agent.core.parts.events import Origin
from tests.features.hall.commands.robots import TOPIC, controller

pytestmark = pytest.mark.virtual_time

SCAN = "local/flockmq/scan/door"
SQUARE = [[0, 0], [9, 0], [9, 9], [0, 9]]


def result(value=1.0, age_s=0.0):
    at_ns = time.monotonic_ns() - int(age_s * 1e9)
    return value, Origin(at_ns, at_ns, None)


@contextlib.asynccontextmanager
async def hall(*requires, **floor):
    """Yield a fleet with a camera, a robot's command with an age of 500 ms, and the robot's controller."""
    async with LocalFleet() as fleet:
        await fleet.add_device({"device": "camera"})
        robot = await fleet.add_device({"device": "r1"} | ({"floor": floor} if floor else {}))
        config = ModelCommandConfig(topic=TOPIC, fallback=0.2, age_max_ms=500, requires=requires)
        command = Command(
            config, FloorConfig(**floor) if floor else None, robot.world, {}, robot.node
        )
        robot.node.subscribe(lambda _: command.on_observation())
        async with controller(robot) as motor:
            command.start()
            try:
                yield fleet, command, motor
            finally:
                command.stop()


async def drive(command, seconds, camera=None, topic=SCAN, payload=()):
    """Give a result ten times a second, each after a message of the camera if there is one."""
    for _ in range(round(seconds * 10)):
        if camera is not None:
            await camera.publish(topic, payload or [])
        await asyncio.sleep(0.05)
        command.on_value(*result())
        await asyncio.sleep(0.05)


async def test_result_holds_from_its_capture_until_its_age_and_no_longer():
    async with hall() as (_, command, motor):
        command.on_value(*result(age_s=0.2))
        await asyncio.sleep(0.295)
        assert motor.last == 1.0
        await asyncio.sleep(0.01)
        assert motor.last == 0.2
        assert command.status.why == "the model has given no result for 500 ms"
        assert command.status.fallbacks == 1


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("value", "age_s", "why"),
    [(math.nan, 0, "finite"), (math.inf, 0, "finite"), (1.4, 0.6, "came after more than 500 ms")],
)
async def test_unusable_result_is_replaced_at_once(value, age_s, why):
    async with hall() as (_, command, motor):
        await drive(command, 0.1)
        command.on_value(*result(value, age_s))
        await asyncio.sleep(0.001)
        assert motor.got == [0.2, 1.0, 0.2]
        assert why in command.status.why


@pytest.mark.slow
async def test_fallback_is_repeated_once_a_second_however_often_the_model_fails():
    async with hall() as (_, command, motor):
        for _ in range(35):
            command.on_failure("it fails")
            await asyncio.sleep(0.1)
        assert motor.got == [0.2] * 4


async def test_no_result_is_published_after_the_stop():
    async with hall() as (_, command, motor):
        command.stop()
        await drive(command, 0.2)
        assert set(motor.got) == {0.2}


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("name", ["camera", "camera/door"])
@pytest.mark.parametrize("fault", ["hangs", "is cut off", "is killed"])
async def test_lost_observer_gives_the_fallback_within_the_age_although_results_go_on(name, fault):
    async with hall(name) as (fleet, command, motor):
        camera = fleet.device("camera")
        await drive(command, 0.3)
        assert set(motor.got) == {0.2}
        assert command.status.why == f"no recent scan has come from {name} since the start"
        await drive(command, 2, camera)
        assert (motor.last, command.status.fallbacks) == (1.0, 0)
        if fault == "is cut off":
            fleet.cut("camera")
        elif fault == "is killed":
            await fleet.kill("camera")
        await drive(command, 0.5, camera if fault == "is cut off" else None)
        assert motor.last == 0.2
        assert command.status.why == f"no scan has come from {name} for 500 ms"
        await (fleet.restart("camera") if fault == "is killed" else fleet.heal())
        await drive(command, 1, fleet.device("camera"))
        assert (motor.last, command.status.fallbacks) == (1.0, 1)


@pytest.mark.slow
async def test_first_scan_is_not_called_the_return_of_an_observer():
    async with hall("camera") as (fleet, command, _):
        await fleet.device("camera").publish(SCAN, [])
        await asyncio.sleep(0.05)
        assert command.status.why == "the model has given no result yet"


@pytest.mark.slow
async def test_result_from_before_an_observer_returned_is_not_used():
    async with hall("camera") as (fleet, command, motor):
        command.on_value(*(blind := result()))
        await fleet.device("camera").publish(SCAN, [])
        await asyncio.sleep(0.05)
        command.on_value(*blind)
        await asyncio.sleep(0.01)
        assert set(motor.got) == {0.2}
        assert "since its observers returned" in command.status.why


@pytest.mark.slow
async def test_observer_that_stops_saying_what_it_covers_is_blind():
    async with hall("camera") as (fleet, command, motor):
        camera = fleet.device("camera")
        await drive(command, 1, camera, payload={"objects": [], "covers": SQUARE})
        assert motor.last == 1.0
        await drive(command, 0.6, camera)
        assert motor.last == 0.2


@pytest.mark.slow
async def test_observer_in_another_frame_does_not_count():
    async with hall("camera", frame="hall") as (fleet, command, motor):
        await drive(command, 1, fleet.device("camera"))
        assert set(motor.got) == {0.2}
        assert 'in the frame "hall"' in command.status.why


@pytest.mark.slow_cases
@pytest.mark.parametrize(("name", "value"), [("camera/gap", 1.0), ("camera", 0.2)])
async def test_reading_counts_only_if_it_is_named(name, value):
    async with hall(name) as (fleet, command, motor):
        await drive(command, 1, fleet.device("camera"), "flock/v1/home/sensor/camera/gap", {"m": 1})
        assert motor.last == value
        await drive(command, 0.5)
        assert motor.last == 0.2


@pytest.mark.slow
async def test_observer_that_leaves_out_an_object_does_not_count():
    person, pallet = {"kind": "person", "x": 2.5, "y": 0}, {"kind": "pallet", "x": 9, "y": 9}
    async with hall("camera") as (fleet, command, motor):
        camera = fleet.device("camera")
        await drive(command, 1, camera, payload=[person, pallet])
        assert motor.last == 1.0
        await drive(command, 0.6, camera, payload=[{**person, "x": "2.5m"}, pallet])
        assert motor.last == 0.2
        assert "have objects that were refused" in command.status.why
        await drive(command, 0.3, camera, payload=[person, pallet])
        assert motor.last == 1.0


@pytest.mark.slow
async def test_pose_that_stops_gives_the_fallback_within_the_age():
    async with hall(pose="pose") as (fleet, command, motor):
        pose = {"x_m": 0, "y_m": 0, "heading_rad": 0}
        await drive(command, 1, fleet.device("r1"), "flock/v1/home/sensor/r1/pose", pose)
        assert motor.last == 1.0
        await drive(command, 0.5)
        assert motor.last == 0.2
        assert command.status.why == "the pose r1/pose is missing, or older than 500 ms"


@pytest.mark.slow
async def test_program_that_subscribes_gets_the_command_without_the_retain_flag():
    async with hall() as (fleet, command, _):
        await drive(command, 0.1)
        async with fleet.device("r1").messages(TOPIC) as stream:
            message = await anext(stream)
        assert (message.payload, message.retained) == (b"1.0", False)


@pytest.mark.slow
async def test_result_that_expires_while_its_evidence_is_judged_is_not_used(monkeypatch):
    async with hall() as (_, command, motor):
        judge, later_ns = command._decided, time.monotonic_ns() + 200_000_000
        with monkeypatch.context() as patch:

            def slowly(*arguments):
                patch.setattr(time, "monotonic_ns", lambda: later_ns)
                return judge(*arguments)

            patch.setattr(command, "_decided", slowly)
            command.on_value(*result(age_s=0.4))
        assert command.status.why
        await asyncio.sleep(0.01)
        assert 1.0 not in motor.got
