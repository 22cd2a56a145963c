"""The agent tells its device what the motors follow, and the motor thread wakes only when something is due."""

import pytest

from rover_control.decision import CHECK_S, NO_COMMAND
from rover_control.motors import PAUSE_S, QUIET_S
from tests.agent.rover_control.rig import Client


@pytest.fixture
async def mqtt(control):
    await control.obey(mqtt := Client(b"{}"))
    return mqtt


@pytest.fixture
def states(motors, mqtt, clock):
    """Lets some time pass, runs the motors' loop, and returns the states that it has reported."""

    async def states(after_s=0):
        clock.now_s += after_s
        motors.turn()
        return [(each["follows"], each["why"], each["fault"]) for each in await mqtt.reports()]

    return states


@pytest.mark.parametrize("has_stopped", [False, True])
async def test_agent_that_ignores_its_results_is_told_so(
    control, mqtt, states, capsys, has_stopped
):
    await states()
    if has_stopped:
        control.stop()
    mqtt.receive_result(1)
    assert (await states(QUIET_S) == [("nothing", NO_COMMAND, True)]) != has_stopped
    assert (NO_COMMAND in capsys.readouterr().out) != has_stopped


def test_motor_thread_sleeps_until_its_command_is_about_to_time_out(control, motors, clock):
    motors.rules._pause_s = PAUSE_S  # as under `run`
    control.drive(1)
    for pause_s in PAUSE_S, PAUSE_S, PAUSE_S - CHECK_S:
        assert "stop" not in motors.turn()
        assert motors.pause_s == pytest.approx(pause_s)
        clock.now_s += pause_s + 1e-9
    assert (motors.turn(), motors.pause_s) == (["stop"], PAUSE_S)


@pytest.mark.parametrize("lasts", [False, True])
async def test_reason_from_before_the_agents_start_is_printed_only_if_it_lasts(
    control, motors, clock, capsys, lasts
):
    await control.obey(mqtt := Client(b'{"model": "the pose is old"}'))
    assert (motors.turn(), capsys.readouterr().out) == (["stop"], "")
    clock.now_s += QUIET_S
    if not lasts:
        mqtt.receive(b"{}")
    motors.turn()
    assert ("the pose is old" in capsys.readouterr().out) == lasts
