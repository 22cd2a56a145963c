"""How an agent exits. The quick tests run it in this process, with simulated signals."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
from types import SimpleNamespace

import pytest

import rover_control
from flockmq.testing import until
from rover_control import Control
from tests.agent.rover_control.rig import connect
from tests.support.waiting import DEADLINE_S


@pytest.fixture
def process(monkeypatch):
    """Records what `run` does to its process, in place of doing it."""
    process = SimpleNamespace(handlers={}, exit_codes=[], has_exited=threading.Event())

    class Timer:
        def __init__(self, _seconds, function, arguments):
            assert function is os._exit
            self.start = lambda: process.exit_codes.append((*arguments, self.daemon))

    monkeypatch.setattr(signal, "signal", process.handlers.__setitem__)
    monkeypatch.setattr(signal, "getsignal", lambda _: signal.SIG_DFL)
    monkeypatch.setattr(threading, "Timer", Timer)
    monkeypatch.setattr(threading, "excepthook", threading.excepthook)
    monkeypatch.setattr(rover_control.reads, "CATCH_S", 0.001)
    monkeypatch.setattr(rover_control.supervisor, "END_S", DEADLINE_S)
    yield process
    process.has_exited.set()


@pytest.fixture
def control(rover, process):
    connect(control := Control(rover, 3600))
    return control


@pytest.fixture
def run(control, process):
    """Runs a coroutine function as the agent. The agent then goes on, unless it `returns`."""
    threads = []

    async def agent(story, returns):
        threads.append(threading.current_thread())
        control.drive(1)
        await until(lambda: (1,) in control.rover.commands, "the command")
        _result = await story()
        if not returns:
            await until(process.has_exited.is_set, "the exit", timeout=DEADLINE_S)

    yield lambda story, returns=False: control.run(asyncio.run, agent(story, returns))
    process.has_exited.set()
    for thread in threads:
        assert thread.daemon
        thread.join()


async def nothing():
    pass


def glitch():
    raise OSError("glitch")


def test_rover_stops_when_its_agent_returns(run, rover, process):
    run(nothing, returns=True)
    assert rover.commands == ["stop", (1,), "stop"]
    assert process.exit_codes == [(False, True)]


@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", "SIGQUIT", "SIGTSTP", "SIGHUP"])
def test_signal_stops_the_rover(run, rover, process, name):
    async def story():
        process.handlers[getattr(signal, name)](None, None)

    run(story)
    assert rover.commands == ["stop", (1,), "stop"]


def test_nohup_is_kept(run, process, monkeypatch):
    monkeypatch.setattr(signal, "getsignal", {signal.SIGHUP: signal.SIG_IGN}.get)
    run(nothing, returns=True)
    assert signal.SIGHUP not in process.handlers


@pytest.mark.parametrize(
    "place", ["read", "background task", "abandoned read", "motors", "driver's thread"]
)
def test_uncaught_error_stops_the_rover_and_is_raised(run, control, rover, process, place):
    async def story():
        if place == "read":
            await control.read(glitch)
        elif place == "background task":
            tasks.append(asyncio.create_task(control.read(glitch)))
        elif place == "abandoned read":
            task = asyncio.create_task(control.read(lambda: (rover.slow(), glitch())))
            await until(lambda: rover.reads, "the read")
            task.cancel()
            await asyncio.wait([task])
            rover.answer_all()
        elif place == "motors":
            rover.drive = lambda _: glitch()
            control.drive(2)
        else:
            threading.Thread(target=glitch).start()

    tasks = []
    with pytest.raises(OSError, match="glitch"):
        run(story)
    assert rover.commands == ["stop", (1,), "stop"]
    assert process.exit_codes == [(True, True)]
    assert all(task.exception() for task in tasks)


def test_agent_continues_after_an_error_that_it_catches(run, control):
    async def story():
        unrelated = asyncio.create_task(asyncio.to_thread(glitch))
        for read in control.read(glitch), asyncio.create_task(control.read(glitch)):
            with pytest.raises(OSError, match="glitch"):
                await read
        await asyncio.sleep(rover_control.reads.CATCH_S)
        await asyncio.wait([unrelated])
        ends.append((*control._process.ends, type(unrelated.exception())))

    ends = []
    run(story, returns=True)
    assert ends == [(OSError,)]


def test_thread_that_a_stop_has_ended_does_not_end_the_agent(run, control, rover, capsys):
    async def story():
        control._motors.set_stop_reasons({"model": "it is dark"})
        (thread := threading.Thread(target=rover.drive, args=[7])).start()
        thread.join()

    run(story, returns=True)
    assert (7,) not in rover.commands
    assert "a thread has ended" in capsys.readouterr().out


def test_hanging_command_is_reported_at_the_exit(run, control, rover, process, monkeypatch):
    async def story():
        rover.drive = rover.slow
        control.drive(2)
        await until(lambda: rover.reads, "the command")

    monkeypatch.setattr(rover_control.supervisor, "END_S", 0)
    with pytest.raises(SystemExit, match="may still be running"):
        run(story, returns=True)
    assert process.exit_codes == [(True, True)]


def test_exit_waits_briefly_for_a_running_read_and_starts_no_other(run, control, rover, process):
    async def story():
        tasks.extend(asyncio.create_task(control.read(rover.slow)) for _ in range(2))
        await until(lambda: rover.reads and len(control._reads._reads) == 2, "both reads")
        process.handlers[signal.SIGTERM]()

    def wait_for(condition, timeout):
        waits.append((condition(), timeout))
        rover.answer_all()
        assert threading.Condition.wait_for(
            control._reads._reads_change, lambda: not control._reads._reads, 60
        )
        waits.append(condition())

    tasks, waits, control._reads._reads_change.wait_for = [], [], wait_for
    run(story)
    assert (waits, rover.reads) == ([(False, 1), True], [0])


def test_hanging_hardware_cannot_keep_the_process_alive(run, control, rover):
    async def story():
        await control.read(note)

    def note():
        are_daemons.append(threading.current_thread().daemon)

    are_daemons, rover.stop = [], note
    run(story, returns=True)
    assert are_daemons == [True] * 3


PROGRAM = """
import asyncio, threading, rover_control

rover_control.reads.CATCH_S = 0.01
has_begun, may_fail = threading.Event(), threading.Event()

class Rover:
    def stop(self): print("stop")

def glitch():
    raise OSError("glitch")

def late_glitch():
    has_begun.set(), may_fail.wait(), glitch()

async def caught():
    for read in control.read(glitch), asyncio.gather(control.read(glitch)):
        try:
            await read
        except OSError:
            print("caught")
    await asyncio.sleep(10 * rover_control.motors.CHECK_S)

async def uncaught():
    await control.read(glitch)

async def in_the_background():
    task = asyncio.create_task(asyncio.wait_for(control.read(glitch), 3600))
    await asyncio.Future()

async def given_up():
    task = asyncio.create_task(control.read(late_glitch))
    await asyncio.to_thread(has_begun.wait)
    task.cancel()
    may_fail.set()
    await asyncio.Future()

control = rover_control.Control(Rover(), 3600)
control.run(asyncio.run, {}())
"""


def run_agent(name):
    command = [sys.executable, "-c", PROGRAM.format(name)]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=DEADLINE_S)


@pytest.mark.slow
def test_process_continues_after_a_sensors_error_that_it_catches():
    done = run_agent("caught")
    assert (done.returncode, done.stderr, done.stdout.count("caught")) == (0, "", 2)


@pytest.mark.slow
@pytest.mark.parametrize("agent", ["uncaught", "in_the_background", "given_up"])
def test_sensors_error_that_nobody_catches_stops_the_rover_and_the_process(agent):
    done = run_agent(agent)
    assert (done.returncode, done.stdout) == (1, "stop\nstop\n")
    assert "OSError: glitch" in done.stderr


@pytest.mark.parametrize("stick", [2, None])
def test_undeclared_joystick_stops_the_rover_and_ends_the_agent(run, control, stick):
    async def story():
        control.steer(stick)
        control.drive(3)

    with pytest.raises(SystemExit, match=r"add the line `control.steer\(0\)` before"):
        run(story)
    assert set(control.rover.commands) == {"stop", (1,)}
    assert control.rover.commands[-1] == "stop"


def test_steering_before_the_run_declares_a_joystick(run, control):
    async def story():
        control.steer(2)
        await until(lambda: (2,) in control.rover.commands, "the joystick's command")

    control.steer(None)
    run(story, returns=True)
