"""`Control` stops its rover as an `Agent` does. test_decision.py has the rules that need nothing of its own client."""

import asyncio

import pytest

import rover_control
from flockmq.testing import until
from tests.agent.rover_control.rig import TIMEOUT_S, Client


@pytest.mark.parametrize(
    ("method", "source"), [("drive", "inference results"), ("steer", "joystick commands")]
)
def test_rover_stops_before_its_command_times_out(control, motors, clock, capsys, method, source):
    getattr(control, method)(1)
    assert motors.turn() == [(1,)]
    clock.now_s += TIMEOUT_S - 0.06
    assert motors.turn() == []
    clock.now_s += 0.02
    assert [motors.turn() for _ in range(3)] == [["stop"], [], []]
    assert capsys.readouterr().out == f"the rover stops because {source} are no longer arriving\n"
    getattr(control, method)(2)
    assert motors.turn() == [(2,)]


@pytest.mark.parametrize("method", ["drive", "steer"])
@pytest.mark.parametrize("delay_s", [0, 2 * TIMEOUT_S])
def test_deliberate_stop_is_not_logged_as_a_fault(control, motors, clock, capsys, method, delay_s):
    getattr(control, method)(1)
    assert motors.turn() == [(1,)]
    control.stop()
    clock.now_s += delay_s
    assert [motors.turn(), motors.turn()] == [["stop"], []]
    clock.now_s += 2 * TIMEOUT_S
    assert motors.turn() == []
    assert capsys.readouterr().out == ""
    getattr(control, method)(2)
    assert motors.turn() == [(2,)]


def test_rover_has_stopped_before_the_reason_is_printed(control, motors, clock, monkeypatch):
    def note(*_, **__):
        control.rover.commands.append("print")

    monkeypatch.setattr(rover_control.motors, "print", note, raising=False)
    control.drive(1)
    motors.turn()
    clock.now_s += TIMEOUT_S
    assert motors.turn() == ["stop", "print"]


def test_motors_hang_while_their_loop_is_overdue(control, motors, clock):
    clock.now_s += TIMEOUT_S - 0.01
    assert not control.hangs()
    clock.now_s += 0.02
    assert control.hangs()
    motors.turn()
    assert not control.hangs()


@pytest.mark.parametrize("method", ["drive", "steer"])
async def test_hanging_read_stops_the_rover_until_it_returns(control, motors, clock, method):
    read = asyncio.create_task(control.read(control.rover.slow))
    await until(lambda: control.rover.reads, "the read")
    for delay_s, commands in (TIMEOUT_S - 0.1, [(1,)]), (0.2, ["stop"]), (0, []):
        clock.now_s += delay_s
        getattr(control, method)(1)
        assert motors.turn() == commands
    assert control.hangs()
    control.rover.answer_all()
    await read
    clock.now_s += TIMEOUT_S
    assert motors.turn() == []
    getattr(control, method)(2)
    assert motors.turn() == [(2,)]
    assert not control.hangs()


async def test_hanging_read_is_named_before_the_missing_commands(control, motors, clock, capsys):
    control.steer(1)
    assert motors.turn() == [(1,)]
    read = asyncio.create_task(control.read(control.rover.slow))
    await until(lambda: control.rover.reads, "the read")
    clock.now_s += TIMEOUT_S
    assert motors.turn() == ["stop"]
    assert capsys.readouterr().out == "the rover stops because a sensor read is hanging\n"
    control.rover.answer_all()
    await read


async def test_device_wakes_the_motors_for_a_stop(control, motors):
    await control.obey(mqtt := Client(b"{}"))
    control.drive(1)
    assert motors.turn() == [(1,)]
    mqtt.receive(b"{}")
    assert motors.turn() == []
    mqtt.receive(b'{"operator": "an operator says so"}')
    assert motors.is_set()
    mqtt.receive(b"{}")
    assert motors.turn() == ["stop"]


async def test_rover_stays_stopped_until_a_slow_device_has_answered(control, motors, monkeypatch):
    monkeypatch.setattr(rover_control.control, "ANSWER_S", 0)
    await control.obey(mqtt := Client(None))
    control.steer([1])
    assert motors.turn() == ["stop"]
    mqtt.receive(b"{}")
    control.steer([2])
    assert motors.turn() == [(2,)]


@pytest.mark.parametrize("method", ["drive", "steer"])
async def test_rover_does_not_move_before_its_agent_obeys(motors, capsys, method):
    control = motors.control
    assert (motors.turn(), capsys.readouterr().out) == ([], "")
    for commands in ["stop"], []:
        getattr(control, method)(1)
        assert motors.turn() == commands
    assert capsys.readouterr().out.count("`await control.obey(mqtt)`") == 1
    getattr(control, method)(2)
    await control.obey(Client(b"{}"))
    assert motors.turn() == []
    getattr(control, method)(3)
    assert motors.turn() == [(3,)]


@pytest.mark.parametrize("method", ["drive", "steer"])
@pytest.mark.parametrize("connection", [None, "a new one"])
async def test_lost_connection_stops_the_rover_until_an_answer(control, motors, method, connection):
    await control.obey(lost := Client(b"{}"))
    getattr(control, method)(1)
    assert motors.turn() == [(1,)]
    lost.connection = connection
    assert motors.turn() == ["stop"]
    obeying = asyncio.create_task(control.obey(mqtt := Client(None)))
    await asyncio.sleep(0)
    getattr(control, method)(2)
    assert set(motors.turn()) <= {"stop"}
    assert await mqtt.reports() == []
    mqtt.receive(b"{}")
    await obeying
    assert motors.turn() == []
    getattr(control, method)(3)
    assert motors.turn() == [(3,)]


@pytest.mark.parametrize("method", ["drive", "steer"])
async def test_rover_stops_while_its_agent_blocks_the_connections_event_loop(motors, clock, method):
    control = motors.control
    await control.obey(Client(b"{}"))
    for delay_s, commands in (TIMEOUT_S / 2, [(1,)]), (TIMEOUT_S / 2, ["stop"]), (0, []):
        clock.now_s += delay_s
        getattr(control, method)(1)
        assert motors.turn(is_agent_blocked=True) == commands
    await until(lambda: control._motors._listened_at_s == clock.now_s, "the event loop's next beat")
    getattr(control, method)(2)
    assert motors.turn(is_agent_blocked=True) == [(2,)]


async def test_operators_stop_is_acknowledged_only_after_the_motors_have_stopped(control, motors):
    async def acknowledgements():
        return [report["stopped"] for report in await mqtt.reports()]

    await control.obey(mqtt := Client(b'{"model": "it is dark"}'))
    assert (motors.turn(), await acknowledgements()) == (["stop"], [False])
    for _ in range(2):  # a device that has restarted needs the answer again
        await control.obey(mqtt := Client(b'{"operator": "an operator says so"}'))
        assert await acknowledgements() == []
        motors.turn()
        assert await acknowledgements() == [True]
    motors.turn()
    assert await acknowledgements() == []


@pytest.mark.parametrize("method", ["drive", "steer"])
async def test_frozen_device_stops_the_rover_until_a_signal_and_a_new_command(
    control, motors, clock, capsys, method
):
    await control.obey(mqtt := Client(b"{}"))
    for delay_s, commands in (
        (rover_control.motors.SIGNAL_S - 0.1, [(1,)]),
        (0.2, ["stop"]),
        (9, []),
    ):
        clock.now_s += delay_s
        getattr(control, method)(1)
        assert motors.turn(is_device_frozen=True) == commands
    assert capsys.readouterr().out.count("no longer repeats the stop signal") == 1
    mqtt.receive(b"{}")
    assert motors.turn(is_device_frozen=True) == []
    getattr(control, method)(2)
    assert motors.turn(is_device_frozen=True) == [(2,)]


@pytest.mark.parametrize("payload", [b"{}", b'{"operator": "an operator says so"}'])
async def test_repeated_signal_causes_no_answer_output_or_wake_up(
    control, motors, clock, capsys, payload
):
    await control.obey(mqtt := Client(payload))
    control.drive(1)
    motors.turn()
    await mqtt.reports()
    capsys.readouterr()
    for _ in range(5):
        clock.now_s += 1
        mqtt.receive(payload)
        assert not motors.is_set()
        control.drive(1)
        assert "stop" not in motors.turn(is_device_frozen=True)
    assert (await mqtt.reports(), capsys.readouterr().out) == ([], "")


async def test_read_waits_for_the_stop_before_it(control, motors):
    control.drive(1)
    assert motors.turn() == [(1,)]
    control.stop()
    read = asyncio.create_task(control.read(control.rover.quick))
    await asyncio.sleep(0)
    assert not control._reads._reads
    assert (motors.turn(), await read) == (["stop"], "quick")


async def test_method_may_not_drive_during_a_stop_and_the_agent_goes_on(control, motors, capsys):
    def turn():
        control.rover.drive(7)
        return "turned"

    await control.obey(mqtt := Client(b"{}"))
    mqtt.receive_result(1)
    motors.turn()
    assert (await control.read(turn), motors.turn()) == ("turned", [(7,)])
    mqtt.receive(b'{"operator": "an operator says so"}')
    assert (await control.read(turn), turn(), motors.turn()) == (None, "turned", ["stop"])
    assert "may not drive, because an operator says so" in capsys.readouterr().out
