"""The hardware's other methods keep their order with the motors' commands, and obey every stop."""

import contextlib
import math
import threading
import time
from types import SimpleNamespace

import pytest

from rover_control import Agent, StoppedError
from tests.agent.rover_control.agent_rig import DARK, OPERATOR, Rover, running

pytestmark = pytest.mark.virtual_time


class Robot(Rover):
    """Has a gripper, and can turn round. Its `stop` calls `drive`."""

    def __init__(self):
        super().__init__()
        self.port = self.lock()
        self.arm = SimpleNamespace(lift=self.pick)
        self.arms = {"left": self.arm}
        self.write_s = 0

    lock = contextlib.nullcontext

    def drive(self, speed):
        time.sleep(self.write_s * bool(speed))
        with self.port:
            self.commands.append(speed)

    def stop(self):
        self.drive(0)

    def pick(self, seconds=1):
        with self.port:
            self.commands.append("pick")
            time.sleep(seconds)

    grip = property(pick)

    def turn(self, steps=10):
        try:
            for _ in range(steps):
                self.drive(7)
                time.sleep(0.2)
            self.commands.append("turned")
        finally:
            self.stop()

    def lurch(self):
        self.drive(7)


class WithLock(Robot):
    """Each call takes the port's lock."""

    lock = staticmethod(lambda: threading.Lock())  # noqa: PLW0108 - virtual time replaces it later


class WithLongLock(Robot):
    """Keeps the port for a whole turn."""

    lock = staticmethod(lambda: threading._PyRLock())  # noqa: PLW0108 - the other kind waits on real time

    def turn(self, steps=10):
        with self.port:
            super().turn(steps)


each_robot = pytest.mark.parametrize("robot", [Robot, WithLock, WithLongLock])


def turn(rover):
    rover.stop()
    rover.turn()


def answer_of(rig):
    return rig.reports[-1]["stopped"], rig.reports[-1].get("call")


@each_robot
@pytest.mark.parametrize(
    "act",
    [
        lambda rover: (rover.stop(), rover.pick()),
        lambda rover: (rover.stop(), rover.arm.lift()),
        lambda rover: (rover.stop(), rover.arms["left"].lift()),
        lambda rover: (rover.stop(), rover.grip),
        lambda rover: (rover.drive(0), rover.pick()),
    ],
)
async def test_call_waits_for_the_stop_before_it(robot, act):
    async with running(robot) as rig:
        rig.rover.write_s = 0.1
        await rig.drive(1)
        assert await rig.give(act, 0.5) == [1, 0, "pick"]


async def test_act_that_holds_the_motors_lock_is_ended_so_that_its_stop_arrives(capsys):
    def act(rover):
        with rover.port:
            rover.stop()
            rover.pick()

    async with running(WithLongLock) as rig:
        await rig.drive(1)
        assert set(await rig.give(act, 4)) == {0}
        assert "lock" in capsys.readouterr().out
        assert await rig.drive(1) == [1]


@each_robot
@pytest.mark.parametrize("act", [turn, lambda rover: rover.turn()])
async def test_method_drives_for_longer_than_a_command_lasts(robot, act):
    async with running(robot) as rig:
        for _ in range(10):
            await rig.drive(1, seconds=0.1)
        commands = await rig.give(act) + await rig.give_results(2.1)
        assert commands[commands.index(7) :] == [7] * 10 + ["turned", 0]


@each_robot
@pytest.mark.parametrize("reasons", [OPERATOR, DARK])
async def test_stop_ends_a_method_that_drives_but_not_the_agent(robot, reasons, capsys):
    async with running(robot) as rig:
        assert await rig.give(turn, 0.3) == [7, 7]
        assert set(await rig.signal(reasons, 3)) == {0}
        assert answer_of(rig) == (reasons is OPERATOR, None)
        assert "a method of the hardware may not drive, because " in capsys.readouterr().out
        await rig.signal({})
        assert await rig.drive(1) == [1]


@each_robot
async def test_method_does_not_resume_after_a_short_stop(robot):
    async with running(robot) as rig:
        await rig.give(turn, 0.3)
        assert {*await rig.signal(OPERATOR), *await rig.signal({}, 1)} == {0}


@pytest.mark.parametrize("fault", ["no results", "hanging read", "lost connection", "exit"])
async def test_agents_own_reasons_end_a_method_too(fault):
    async with running(Robot) as rig:
        await rig.give(lambda rover: rover.turn(15))
        rig.rover.read_s = 9 * (fault == "hanging read")
        rig.is_up = fault != "lost connection"
        if fault == "exit":
            rig.runner._process.end()
        commands = await (rig.wait(4) if fault == "no results" else rig.give_results(4))
        assert commands[-1] == 0 and "turned" not in commands


@pytest.mark.parametrize("robot", [Robot, WithLock])
@pytest.mark.parametrize("caller", ["act", "thread"])
async def test_drive_that_arrives_after_the_stop_is_stopped_before_the_confirmation(robot, caller):
    def lurch(rover):
        return rover.lurch() if caller == "act" else threading.Thread(target=rover.lurch).start()

    async with running(robot) as rig:
        rig.rover.write_s = 0.2
        await rig.give(lurch)
        assert (await rig.signal(OPERATOR), answer_of(rig)[0]) == ([0], False)
        assert (await rig.wait(0.3), answer_of(rig)) == ([7, 0], (True, None))


@each_robot
async def test_stop_is_confirmed_only_after_the_running_call_which_it_names(robot):
    async with running(robot) as rig:
        await rig.give(lambda rover: (rover.pick(2), rover.pick(2)))
        rig.reports.clear()
        await rig.signal(OPERATOR, 1)
        assert answer_of(rig) == (False, "pick")
        assert "pick" in await rig.wait(2.9), "the gripper finishes its work"
        assert not any(report["stopped"] for report in rig.reports)
        assert (await rig.wait(0.2))[-1] == 0, "the call may have moved the wheels by itself"
        assert answer_of(rig) == (True, None)


async def test_act_that_has_not_used_the_hardware_delays_no_confirmation_and_may_not_begin():
    async with running(Robot) as rig:
        await rig.give(lambda rover: (time.sleep(1), rover.pick()))
        assert (await rig.signal(OPERATOR), answer_of(rig)) == ([0], (True, None))
        assert (await rig.wait(3), answer_of(rig)) == ([], (True, None))


async def test_what_a_method_has_left_running_is_stopped_like_a_command():
    async with running(Robot) as rig:
        assert await rig.give(lambda rover: rover.lurch()) == [7]
        assert await rig.give_results(3) == [0]
        assert await rig.give(lambda rover: (rover.lurch(), rover.stop())) == [7, 0]


async def test_invalid_command_stops_what_a_method_has_left_running_each_time():
    class Quick(Rover):
        lurch = Robot.lurch

    async with running(Quick) as rig:
        for _ in range(2):
            commands = await rig.give(lambda rover: (rover.lurch(), rover.drive(math.nan)))
            assert commands == [(7,), "stop"]


async def test_drive_may_call_itself_in_any_thread():
    class Reversing(Robot):
        def drive(self, speed):
            if speed > 1:
                self.drive(1)
            super().drive(speed)

    async with running(Reversing) as rig:
        assert await rig.give(lambda rover: threading.Thread(target=rover.lurch).start()) == [1, 7]


async def test_stop_after_another_call_always_reaches_the_hardware():
    async with running(Robot) as rig:
        assert await rig.give(lambda rover: (rover.arm.lift(0), rover.stop())) == ["pick", 0]


async def test_joystick_overrules_a_method():
    class Car(Robot):
        position = None

        def stick(self):
            return self.position

    async with running(Car) as rig:
        await rig.give(turn)
        assert await rig.steer(3) == [3]
        assert 7 not in await rig.wait(1)


async def test_sensor_that_drives_during_a_stop_is_ended_but_called_again():
    def sense(agent, _report):
        calls.append(agent.rover.drive)
        agent.rover.lurch()

    calls = []
    async with running(Robot, OPERATOR, sense=sense) as rig:
        assert {*rig.first_commands, *await rig.wait(1)} == {0}
        assert len(calls) > 5


async def test_thread_of_the_hardware_may_stop_the_motors_during_a_stop_but_not_start_them():
    class WithThread(Robot):
        def __init__(self):
            super().__init__()
            threading.Thread(target=self.watch).start()

        def watch(self):
            time.sleep(1)
            self.drive(0.0)
            self.commands.append("stopped")
            self.drive(7)

    async with running(WithThread, OPERATOR) as rig:
        assert await rig.wait(2) == [0, "stopped"]


async def test_agents_constructor_cannot_move_the_rover_and_goes_on(capsys):
    def construct(agent, rover):
        Agent.__init__(agent, rover)
        rover.turn()

    async with running(Robot, __init__=construct) as rig:
        assert set(rig.first_commands) == {0}
        assert "may not drive" in capsys.readouterr().out
        assert await rig.drive(1) == [1]


async def test_hardware_with_slots_passes_the_gate_and_act_may_catch_the_error():
    class Slim:
        __slots__ = ("commands",)
        lurch, stop = Robot.lurch, Robot.stop

        def __init__(self):
            self.commands = []

        def drive(self, speed):
            self.commands.append(speed)

    def act(rover):
        time.sleep(0.1)
        try:
            rover.lurch()
        except StoppedError:
            rover.commands.append("caught")

    async with running(Slim) as rig:
        await rig.give(act)
        assert await rig.signal(DARK, 1) == [0, "caught", 0]
        (other := Slim()).lurch()
        assert other.commands == [7], "the rovers of a swarm may share their class"
