"""The joystick overrules the model, which drives only after a hand-over."""

import pytest

from tests.agent.rover_control.rig import TIMEOUT_S, Client, Motors, Rover, connect


def test_stick_overrules_the_model_until_it_hands_over(control, motors, capsys):
    control.steer((0.1, 0.2))
    control.drive(1, 1)
    assert motors.turn() == [(0.1, 0.2)]
    control.drive(1, 1)
    assert motors.turn() == []
    control.steer(None)
    assert motors.turn() == ["stop"]
    control.drive(2, 2)
    control.steer(None)
    assert motors.turn() == [(2, 2)]
    assert capsys.readouterr().out == ""


def test_model_does_not_take_over_from_a_silent_joystick(control, motors, clock):
    control.steer(1)
    assert motors.turn() == [(1,)]
    for commands in ["stop"], []:
        clock.now_s += TIMEOUT_S
        control.drive(2)
        assert motors.turn() == commands


async def test_joystick_hands_over_again_after_each_connect(control, motors, clock, capsys):
    control.steer(None)
    control.drive(1)
    assert motors.turn() == [(1,)]
    for _ in range(2):
        await control.obey(Client(b"{}"))
        assert motors.turn() == ["stop"]
        for _ in range(3):
            control.drive(2)
            assert motors.turn() == []
            clock.now_s += 3600
        assert capsys.readouterr().out == "the model does not drive until the joystick hands over\n"
        control.steer(None)
        assert motors.turn() == []
        control.drive(3)
        assert motors.turn() == [(3,)]


async def test_agent_without_a_joystick_drives_at_once_after_each_connect(control, motors, capsys):
    for commands in [], ["stop"]:
        await control.obey(Client(b"{}"))
        assert motors.turn() == commands
        control.drive(1)
        assert motors.turn() == [(1,)]
    assert capsys.readouterr().out == ""


async def test_agent_declares_its_joystick_by_steering_first(control, motors, capsys):
    control.steer((0, 0))
    await control.obey(Client(b"{}"))
    control.drive(1, 1)
    assert motors.turn() == []
    control.steer(None)
    control.drive(2, 2)
    assert motors.turn() == [(2, 2)]
    assert "control.steer" not in capsys.readouterr().out


class Car(Rover):
    def stick(self):
        raise AssertionError("only the agent reads the joystick")


class CarWithProperty(Rover):
    stick = property(Car.stick)


class CarWithoutGamepad(Rover):
    stick = None


@pytest.mark.parametrize(
    ("make_rover", "has_joystick"),
    [(Car, True), (CarWithProperty, True), (Rover, False), (CarWithoutGamepad, False)],
)
def test_stick_method_declares_a_joystick(make_rover, has_joystick):
    motors = Motors(make_rover())
    connect(motors.control)
    motors.control.drive(1)
    assert motors.turn() == ([] if has_joystick else [(1,)])
    motors.exit()


def test_bytes_are_a_single_value(control, motors):
    control.steer(b"left")
    assert motors.turn() == [(b"left",)]
