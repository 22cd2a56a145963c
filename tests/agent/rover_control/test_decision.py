"""Which commands of an `Agent` reach the motors, when the rover stops, and what its device is told."""

import math
import time
from dataclasses import make_dataclass
from decimal import Decimal
from types import SimpleNamespace

import numpy as np
import pytest

from rover_control.decision import (
    AWAITS_JOYSTICK,
    HANGING,
    NO_COMMAND,
    NO_RESULTS,
    NOT_FINITE,
    TOO_OLD,
)
from rover_control.motors import QUIET_S, SIGNAL_S
from tests.agent.rover_control.agent_rig import DARK, OPERATOR, Car, Rover, running

pytestmark = pytest.mark.virtual_time


def stop(rover):
    rover.stop()


def reasons_in(capsys):
    lines = capsys.readouterr().out.splitlines()
    return [line.partition("because ")[2] for line in lines if line.startswith("the rover stops")]


def states_of(rig):
    reports, rig.reports = rig.reports, []
    return [(each["follows"], each["why"], each["fault"]) for each in reports]


class SlowRover(Rover):
    def drive(self, seconds):
        super().drive(seconds)
        time.sleep(seconds)


async def test_first_and_last_command_is_a_stop_and_a_waiting_one_is_dropped():
    async with running(SlowRover) as rig:
        assert set(rig.first_commands) == {"stop"}
        assert [await rig.drive(0.2), await rig.drive(0.1)] == [[(0.2,)], []]
        rig.runner._process.end()
        assert await rig.wait(1) == ["stop"]


@pytest.mark.parametrize(
    "command", [(0.5,), ((0.1, 0.5),), (0.1, 0.5), ({"left": 1},), ("nan", b"", True, 10**400)]
)
async def test_command_is_any_value(command):
    async with running() as rig:
        assert await rig.drive(*command) == [command]


async def test_motors_get_only_the_newest_command_and_only_once():
    async with running(SlowRover) as rig:
        for seconds in 0.3, 0.2, 0.1:
            await rig.drive(seconds)
        assert await rig.wait(1) == [(0.1,)]


async def test_rover_stops_before_its_command_times_out(capsys):
    async with running() as rig:
        assert await rig.drive(1, seconds=1.44) == [(1,)]
        assert [await rig.wait(0.02), await rig.wait(5)] == [["stop"], []]
        assert reasons_in(capsys) == [NO_RESULTS]
        assert await rig.drive(2) == [(2,)]


async def test_command_that_has_timed_out_behind_a_slow_one_is_dropped():
    async with running(SlowRover) as rig:
        await rig.drive(2)
        assert await rig.drive(0.1, seconds=3) == ["stop"]


async def test_command_is_as_old_as_its_result(capsys):
    async with running() as rig:
        await rig.give(lambda rover: (time.sleep(1.6), rover.drive(1)))
        assert await rig.give_results(2) == ["stop"]
        assert reasons_in(capsys) == [TOO_OLD]


async def test_deliberate_stop_is_not_logged_as_a_fault(capsys):
    async with running() as rig:
        await rig.drive(1)
        assert await rig.give(stop, 5) == ["stop"]
        assert reasons_in(capsys) == []
        assert await rig.drive(2) == [(2,)]


async def test_stop_withdraws_a_waiting_command():
    async with running() as rig:
        assert await rig.give(lambda rover: (rover.drive(1), rover.stop())) == []


async def test_hanging_read_stops_the_rover_until_it_returns(capsys):
    async with running() as rig:
        rig.rover.read_s = 3
        assert await rig.drive(1, seconds=1) == [(1,)]
        rig.rover.read_s = 0
        assert await rig.drive(2, seconds=0.4) == [(2,)]
        assert [await rig.wait(0.2), await rig.drive(3, seconds=2)] == [["stop"], []]
        assert reasons_in(capsys) == [HANGING]
        assert await rig.drive(4) == [(4,)]


async def test_device_stops_the_rover_from_the_connect_on(capsys):
    async with running(reasons=DARK) as rig:
        assert (await rig.drive(1), reasons_in(capsys)) == ([], []), "it may only be starting"
        assert (await rig.wait(QUIET_S + 1), reasons_in(capsys)) == ([], ["it is dark"])
        assert [await rig.signal(b""), await rig.drive(2)] == [[], [(2,)]]


async def test_command_from_before_the_end_of_a_stop_is_never_carried_out():
    async with running() as rig:
        await rig.give(lambda rover: (time.sleep(0.2), rover.drive(1)))
        assert [await rig.signal(OPERATOR), await rig.signal({}, 1)] == [["stop"], []]


@pytest.mark.parametrize("payload", [OPERATOR, b"stop", b"[]", b'{"operator": ""}', b"\xff"])
async def test_any_reason_stops_the_rover_at_once(payload):
    async with running() as rig:
        assert [await rig.drive(1), await rig.signal(payload)] == [[(1,)], ["stop"]]


@pytest.mark.parametrize(
    "value",
    [
        math.nan,
        -math.inf,
        np.float32("nan"),
        np.longdouble("inf"),
        np.array([[0, np.inf]], "float16"),
        Decimal("NaN"),
        [0.5, None],
        {"wheels": [(0, np.array(np.nan))]},
        SimpleNamespace(left=math.nan),
        make_dataclass("Twist", ["turn"], slots=True)(math.nan),
    ],
    ids=repr,
)
async def test_value_that_is_not_finite_stops_the_rover(capsys, value):
    async with running() as rig:
        assert [await rig.drive(each) for each in (1, value, value)] == [[(1,)], ["stop"], []]
        assert reasons_in(capsys) == [NOT_FINITE]
        assert await rig.drive(np.float32(2)) == [(2,)]


@pytest.mark.parametrize("value", [math.nan, [0.5, None], np.array([0, np.inf])], ids=repr)
async def test_stick_that_is_not_finite_stops_the_rover(capsys, value):
    async with running(Car) as rig:
        commands = [await rig.steer(each) for each in (1, value, value, 2)]
        assert (commands, reasons_in(capsys)) == ([[(1,)], ["stop"], [], [(2,)]], [NOT_FINITE])


async def test_frozen_device_stops_even_the_joystick(capsys):
    async with running(Car) as rig:
        await rig.signal({})
        rig.is_frozen, rig.rover.position = True, 1
        assert set(await rig.wait(SIGNAL_S - 0.01)) == {(1,)}
        assert await rig.wait(9) == ["stop"]
        assert "no longer repeats the stop signal" in "".join(reasons_in(capsys))
        assert [await rig.signal({}), await rig.steer(2)] == [[], [(2,)]]


async def test_lost_connection_stops_the_rover():
    async with running() as rig:
        await rig.drive(1)
        rig.is_up = False
        assert await rig.wait(0.2) == ["stop"]
        rig.is_up = True
        assert [await rig.wait(1), await rig.drive(2)] == [[], [(2,)]]


async def test_operators_stop_is_confirmed_only_after_the_motors_have_stopped():
    async with running(SlowRover) as rig:
        await rig.drive(0.5)
        assert (await rig.signal(OPERATOR, 0.4), rig.reports[-1]["stopped"]) == ([], False)
        assert (await rig.wait(0.2), rig.reports[-1]["stopped"]) == (["stop"], True)
        rig.reports.clear()
        assert (await rig.wait(5), rig.reports) == ([], []), "a repeated signal needs no answer"


async def test_stick_overrules_the_model_until_it_hands_over(capsys):
    async with running(Car) as rig:
        assert await rig.steer((0.1, 0.2)) == [(0.1, 0.2)]
        assert [await rig.drive(1, 1), await rig.give(stop)] == [[], []]
        assert [await rig.steer(None), await rig.drive(2, 2)] == [["stop"], [(2, 2)]]
        assert reasons_in(capsys) == []


@pytest.mark.parametrize("stick", [0, 0.5, "left", {"left": 1, "right": 2}])
async def test_stick_may_give_a_single_value(stick):
    async with running(Car) as rig:
        assert await rig.steer(stick) == [(stick,)]


@pytest.mark.parametrize("reasons", [DARK, {"start": "it does not know yet"}])
async def test_hand_moves_a_blind_or_booted_rover_but_not_one_that_an_operator_has_stopped(reasons):
    async with running(Car, reasons) as rig:
        assert await rig.steer(1) == [(1,)]
        assert [await rig.signal(reasons | OPERATOR), await rig.steer(2)] == [["stop"], []]
        assert [await rig.signal({}), await rig.steer(3)] == [[], [(3,)]]


async def test_model_does_not_take_over_from_a_silent_joystick():
    async with running(Car) as rig:
        assert await rig.steer(1) == [(1,)]
        rig.rover.stick = lambda: time.sleep(9)
        commands = [await rig.drive(2, seconds=1) for _ in range(4)]
        assert {each for some in commands for each in some} == {"stop"}


async def test_joystick_hands_over_again_after_each_connect():
    async with running(Car) as rig:
        assert await rig.drive(1) == [(1,)]
        rig.is_up, rig.rover.stick = False, lambda: time.sleep(1)
        await rig.wait(0.2)
        rig.is_up = True
        await rig.wait(0.55)
        assert rig.reports[-1]["why"] == AWAITS_JOYSTICK
        assert (2,) not in await rig.drive(2, seconds=2)
        assert await rig.drive(3) == [(3,)]


async def test_motors_say_what_they_follow():
    async with running(Car) as rig:
        await rig.wait(2)
        assert states_of(rig)[-1] == ("nothing", "the agent gets no inference results", False)
        for change, state in (
            (lambda: rig.drive(1), ("model", "", False)),
            (lambda: rig.drive(math.nan), ("nothing", NOT_FINITE, True)),
            (lambda: rig.give(stop), ("nothing", "the agent has stopped the motors", False)),
            (lambda: rig.steer(1), ("joystick", "", False)),
            (lambda: rig.signal({"operator": "Ann"}), ("nothing", "Ann", False)),
        ):
            await change()
            assert states_of(rig) == [state]


async def test_reason_is_repeated_while_it_holds():
    async with running() as rig:
        rig.reports.clear()
        await rig.drive(1, seconds=4)
        assert states_of(rig) == [("model", "", False), *[("nothing", NO_RESULTS, True)] * 3]


@pytest.mark.parametrize("has_stopped", [False, True])
async def test_agent_that_ignores_its_results_is_told_so(capsys, has_stopped):
    async with running() as rig:
        await rig.give(stop if has_stopped else id)
        await rig.give_results(QUIET_S + 1)
        assert (states_of(rig)[-1] == ("nothing", NO_COMMAND, True)) != has_stopped
        assert (reasons_in(capsys) == [NO_COMMAND]) != has_stopped
