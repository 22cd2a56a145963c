"""The joystick overrules the model, which drives only after a hand-over."""

import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

import rover_control
from tests.agent.rover_control.rig import TIMEOUT_S, Client, Motors, Rover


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


@pytest.mark.parametrize("stick", [0, 0.5, "left", b"left", {"left": 1, "right": 2}])
def test_stick_may_give_a_single_value(control, motors, stick):
    control.steer(stick)
    assert motors.turn() == [(stick,)]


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
    for _ in range(2):
        await control.obey(Client(b"{}"))
        assert motors.turn() == []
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


def test_joystick_that_was_not_declared_works_with_a_warning(control, motors, capsys):
    control.drive(1)
    control.steer(2)
    assert motors.turn() == [(2,)]
    assert "call `control.steer` with a command" in capsys.readouterr().out


class Car(Rover):
    def stick(self):
        raise AssertionError("only the agent reads the joystick")


class CarWithProperty(Rover):
    stick = property(Car.stick)


class CarWithoutGamepad(Rover):
    stick = None


STEERS = "def step(control, stick):\n    control.steer(stick)  # overrules\n"


def model_waits(monkeypatch, rover, main, imported=()):
    """Return whether the model waits for a hand-over in an agent with these files."""
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "__main__", SimpleNamespace(**main))
        for file in imported:
            patch.setitem(sys.modules, f"my_agent.{file.stem}", SimpleNamespace(__file__=str(file)))
        motors = Motors(rover)
    motors.control.drive(1)
    waits = motors.turn() == []
    motors.control.steer(None)
    motors.control.drive(2)
    assert motors.turn() == [(2,)]
    motors.exit()
    return waits


@pytest.mark.parametrize(
    ("make_rover", "files", "has_joystick"),
    [
        (Car, {"agent": STEERS}, True),
        (CarWithProperty, {"agent": STEERS}, True),
        (Car, {"agent": "handlers = {'stick/#': control.steer}"}, True),
        (Car, {"agent": "", "steps": STEERS}, True),
        (Car, {"agent": "", "parts/steps": STEERS}, True),
        (Car, {"agent": "", "../steps": STEERS, ".venv/site-packages/other": STEERS}, False),
        (Car, {"agent": "", "copy": Path(rover_control.__file__).read_text()}, False),
        (Car, {"agent": "# control.steer(stick)\nangle = command.steering"}, False),
        (Car, {"agent": '"""Does not call control.steer."""'}, False),
        (Rover, {"agent": STEERS}, False),
        (CarWithoutGamepad, {"agent": STEERS}, False),
    ],
)
def test_model_waits_from_the_start_if_the_agent_steers_a_rover_with_a_stick(
    tmp_path, monkeypatch, make_rover, files, has_joystick
):
    paths = {name: tmp_path / "swarm" / f"{name}.py" for name in [*files, "not_imported"]}
    for name, path in paths.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(files.get(name, STEERS))
    main, *imported = map(paths.get, files)
    assert model_waits(monkeypatch, make_rover(), {"__file__": str(main)}, imported) == has_joystick


@pytest.mark.parametrize("make_rover", [Car, Rover])
@pytest.mark.parametrize("content", [None, b"def half_saved(", b"\0\xff"])
def test_unreadable_agent_is_assumed_to_steer(tmp_path, monkeypatch, make_rover, content):
    main = tmp_path / "agent.py"
    if content is not None:
        main.write_bytes(content)
    assert model_waits(monkeypatch, make_rover(), {"__file__": str(main)}) == (make_rover is Car)


@pytest.mark.parametrize("main", [{}, {"__file__": None}, {"__file__": "<stdin>"}])
def test_interactive_session_is_judged_by_its_imports(tmp_path, monkeypatch, main):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "steps.py").write_text(STEERS)
    assert not model_waits(monkeypatch, Car(), main)
    assert model_waits(monkeypatch, Car(), main, [tmp_path / "steps.py"])
