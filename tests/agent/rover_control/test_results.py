"""A command is as old as its inference result, and an agent that falls behind gets the newest result."""

import asyncio
import json

import pytest

from rover_control.decision import NOT_FINITE, TOO_OLD
from tests.agent.rover_control.rig import TIMEOUT_S, Client

STEP_S = 0.125
"""The time between two results."""


@pytest.fixture
async def mqtt(control):
    await control.obey(mqtt := Client(b"{}"))
    return mqtt


@pytest.fixture
def give(control, mqtt, clock):
    """Lets a step pass in which the event loop and the device run, and then delivers a result."""

    def give(speed, **options):
        clock.now_s += STEP_S
        control._motors._listened_at_s = clock.now_s
        mqtt.receive(b"{}")
        mqtt.receive_result(speed, **options)

    return give


def speed_of(message):
    return json.loads(message.payload)["outputs"]["speed"][0][0]


def take_all(mqtt):
    return [mqtt.messages.get_nowait() for _ in range(mqtt.messages.qsize())]


async def in_another_task(function):
    async def call():
        return function()

    return await asyncio.create_task(call())


@pytest.mark.parametrize("queue_type", [asyncio.Queue, asyncio.LifoQueue, asyncio.PriorityQueue])
async def test_slow_agent_gets_the_newest_result_and_keeps_driving(
    control, motors, clock, queue_type
):
    await control.obey(mqtt := Client(b"{}", queue_type))
    for _ in range(20):
        for speed in range(5):
            clock.now_s += STEP_S
            mqtt.receive_result(speed)
        (message,) = take_all(mqtt)
        control.drive(speed_of(message))
        assert motors.turn() == [(4,)]


async def test_other_messages_and_other_models_results_are_kept(mqtt, give):
    for speed in 1, 2:
        give(speed)
        give(10 + speed, topic="flock/v1/home/inference/r2/drive")
        give(20 + speed, topic="orders")
    assert list(map(speed_of, take_all(mqtt))) == [2, 12, 21, 22]


async def test_result_that_the_agent_skips_does_not_hold_up_the_next(mqtt, give):
    give(1)
    take_all(mqtt)
    give(2)
    assert list(map(speed_of, take_all(mqtt))) == [2]


async def test_command_expires_with_its_result(control, motors, mqtt, give, capsys):
    give(1)
    speed = speed_of(*take_all(mqtt))
    for _ in range(int(TIMEOUT_S / STEP_S) - 1):
        give(2)
    control.drive(speed)
    assert motors.turn() == [(1,)]
    give(2)
    assert motors.turn() == ["stop"]
    assert capsys.readouterr().out == f"the rover stops because {TOO_OLD}\n"
    control.drive(speed_of(*take_all(mqtt)))
    assert motors.turn() == [(2,)]


async def test_agent_that_always_waits_too_long_is_told_once(control, motors, mqtt, give, capsys):
    give(1)
    for commands in ["stop"], []:
        speed = speed_of(*take_all(mqtt))
        for _ in range(20):
            give(1)
        control.drive(speed / 2)
        assert motors.turn() == commands
    assert capsys.readouterr().out == f"the rover stops because {TOO_OLD}\n"


async def test_repeating_a_command_does_not_renew_it(control, motors, mqtt, give, clock):
    give(0.5)
    speed = await in_another_task(lambda: speed_of(*take_all(mqtt)))
    for commands in [(1,)], [(1,)], ["stop"], []:
        control.drive(2 * speed)
        assert motors.turn() == commands
        clock.now_s += 0.6 * TIMEOUT_S


@pytest.mark.parametrize("queued", ["messages", "speeds"])
@pytest.mark.parametrize("steps", [2, 4])
async def test_agent_with_its_own_queue_catches_up(
    control, motors, mqtt, give, clock, queued, steps
):
    def pump():
        waiting.extend(each if queued == "messages" else speed_of(each) for each in take_all(mqtt))

    waiting, driven = [], []
    for _ in range(60):
        for _ in range(steps):
            give(clock.now_s + STEP_S)  # the speed tells when the result has arrived
            await in_another_task(pump)
        item = waiting.pop(0)
        control.drive(speed_of(item) if queued == "messages" else item)
        driven.append([each[0] for each in motors.turn() if each != "stop"])
        assert all(clock.now_s - arrived_at_s < TIMEOUT_S for arrived_at_s in driven[-1])
    assert all(driven[-40:]) and not waiting


async def test_slow_loop_that_reads_a_variable_gets_every_result(control, motors, mqtt, give):
    for speed in range(1, 50):
        give(speed + 0.5)
        newest = await in_another_task(lambda: speed_of(*take_all(mqtt)))
        if speed % 8 == 0:
            control.drive(newest)
            assert motors.turn() == [(speed + 0.5,)]


async def test_results_wait_until_the_socket_is_read(mqtt, give):
    mqtt.connection.has_unread_data = True
    for speed in 1, 2:
        give(speed)
        await asyncio.sleep(0)
        assert mqtt.messages.empty()
    mqtt.connection.has_unread_data = False
    await asyncio.sleep(0)
    assert list(map(speed_of, take_all(mqtt))) == [2]


async def test_result_ages_in_the_socket_of_a_blocked_event_loop(control, motors, mqtt, clock):
    clock.now_s += 1.5 * TIMEOUT_S
    mqtt.receive_result(1)
    control.drive(speed_of(*take_all(mqtt)))
    assert motors.turn() == ["stop"]


async def test_retained_result_does_not_move_the_rover(control, motors, mqtt, give):
    give(1, retain=True)
    give(2)
    for message, commands in zip(take_all(mqtt), (["stop"], [(2,)]), strict=True):
        control.drive(speed_of(message))
        assert motors.turn() == commands


async def test_result_from_before_a_stop_is_not_carried_out_after_it(
    control, motors, mqtt, give, clock
):
    give(1)
    mqtt.receive(b'{"operator": "an operator says so"}')
    clock.now_s += STEP_S
    mqtt.receive(b"{}")
    control.drive(speed_of(*take_all(mqtt)))
    assert motors.turn() == []
    give(2)
    control.drive(speed_of(*take_all(mqtt)))
    assert motors.turn() == [(2,)]


async def test_null_in_a_result_stops_the_rover(control, motors, mqtt, give, capsys):
    for speed, commands in (1, [(1,)]), (None, ["stop"]):
        give(speed)
        control.drive(speed_of(*take_all(mqtt)))
        assert motors.turn() == commands
    assert NOT_FINITE in capsys.readouterr().out
