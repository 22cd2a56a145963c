"""The module that flockmq supplies to agents. tests/agent/apps/swarm/test_agent.py tries it with the folder's agent."""

import asyncio
import contextlib
import queue
import subprocess
import sys
import threading
from functools import partial
from types import SimpleNamespace

import pytest

import rover_control
from flockmq.testing import until
from rover_control import Control
from tests.support.waiting import DEADLINE_S


class Rover:
    def __init__(self):
        self.commands = queue.Queue()
        self.may_answer = threading.Event()
        self.reads = []

    def drive(self, *command):
        self.commands.put(command)

    def stop(self):
        self.commands.put("stop")

    def next_command(self):
        return self.commands.get(timeout=DEADLINE_S)

    def slow(self, channel=0):
        self.reads.append(channel)
        self.may_answer.wait(DEADLINE_S)

    def quick(self):
        return "quick"


@pytest.fixture
def rover():
    rover = Rover()
    yield rover
    rover.may_answer.set()


@pytest.fixture
def control(rover):
    """A `Control` whose motors run, without the signal handlers of `run`."""
    control = Control(rover, 3600)
    motors = threading.Thread(target=control._run_motors)
    motors.start()
    assert rover.next_command() == "stop"
    yield control
    control._ends.append(None)
    control.stop()
    motors.join()


class Client:
    """The parts of an `aiomqtt.Client` that `obey` uses."""

    def __init__(self, retained):
        self._client, self._retained = self, retained

    def message_callback_add(self, _topic, callback):
        self._callback = callback

    async def subscribe(self, _topic):
        if self._retained is not None:
            asyncio.get_running_loop().call_soon(self.receive, self._retained)

    def receive(self, payload):
        self._callback(None, None, SimpleNamespace(payload=payload))


def test_module_needs_only_the_standard_library():
    subprocess.run([sys.executable, "-BIS", rover_control.__file__], check=True, timeout=DEADLINE_S)


@pytest.mark.parametrize("command", [(0.5,), ((0.1, 0.5),), (0.1, 0.5), ({"left": 1},), (None,)])
def test_command_is_any_value(control, rover, command):
    control.drive(*command)
    assert rover.next_command() == command


def test_command_keeps_its_name_of_0_13_0(control, rover):
    control.drive(speed_mps=0.5)
    assert rover.next_command() == (0.5,)


async def test_hand_moves_a_blind_rover_but_not_one_that_an_operator_has_stopped(control, rover):
    await control.obey(mqtt := Client(b'{"model": "it is dark"}'))
    assert rover.next_command() == "stop"
    control.steer([1])
    assert rover.next_command() == (1,)
    mqtt.receive(b'{"model": "it is dark", "operator": "an operator says so"}')
    assert rover.next_command() == "stop"
    control.steer([2])
    mqtt.receive(b"{}")
    control.steer([3])
    assert rover.next_command() == (3,)


def test_stick_overrules_the_model_until_it_hands_over(control, rover):
    control.steer((0.1, 0.2))
    assert rover.next_command() == (0.1, 0.2)
    control.drive(1, 1)
    control.steer(None)
    assert rover.next_command() == "stop"
    control.drive(2, 2)
    control.steer(None)
    assert rover.next_command() == (2, 2)


@pytest.mark.parametrize("stick", [0, 0.5, "left", {"left": 1, "right": 2}])
def test_stick_may_give_a_single_value(control, rover, stick):
    control.steer(stick)
    assert rover.next_command() == (stick,)


@pytest.mark.parametrize("payload", [b"stop", b"[]", b'{"operator": ""}', b"\xff"])
async def test_reason_that_is_not_understood_stops_the_rover(control, rover, payload):
    await control.obey(mqtt := Client(b"{}"))
    control.drive(1)
    assert rover.next_command() == (1,)
    mqtt.receive(payload)
    assert rover.next_command() == "stop"


async def test_rover_drives_on_once_its_device_has_gone_back_to_0_13_0(control, rover, monkeypatch):
    await control.obey(Client(b'{"model": "it is dark"}'))
    assert rover.next_command() == "stop"
    monkeypatch.setattr(rover_control, "ANSWER_S", 0)
    await control.obey(Client(None))
    control.drive(1)
    assert rover.next_command() == (1,)


def ways_to_read_one_sensor(rover):
    driver = Rover()
    driver.reads, driver.may_answer = rover.reads, rover.may_answer
    return {
        "the rover's method": [
            rover.slow,
            rover.slow,
            partial(rover.slow, 1),
            partial(rover.slow, channel=[2]),
            lambda: rover.slow(),  # noqa: PLW0108 - as users write it
            lambda: [rover.slow(3)],
        ],
        "a driver": [
            lambda: driver.slow(1),
            lambda: driver.slow(1),
        ],
    }


@pytest.mark.parametrize("sensor", ["the rover's method", "a driver"])
async def test_reads_of_one_sensor_wait_for_each_other_and_delay_no_other(rover, sensor):
    control, ways = Control(rover, 3600), ways_to_read_one_sensor(rover)[sensor]
    reads = asyncio.gather(*map(control.read, ways))
    await until(lambda: rover.reads, "the first read")
    for quick in rover.quick, lambda: rover.quick().lower():
        assert await control.read(quick) == "quick"
    assert len(rover.reads) == 1
    rover.may_answer.set()
    await reads
    assert len(rover.reads) == len(ways)


@pytest.mark.parametrize(
    "make_sensor",
    [
        lambda driver: driver.slow,
        lambda driver: partial(driver.slow, 1),
        lambda driver: lambda: driver.slow(1),
        lambda driver: lambda slow=driver.slow: slow(),
    ],
)
async def test_sensors_that_share_their_code_are_read_at_the_same_time(make_sensor):
    control, drivers = Control(object(), 3600), [Rover(), Rover()]
    reads = asyncio.gather(*(control.read(make_sensor(driver)) for driver in drivers * 2))
    await until(lambda: all(driver.reads for driver in drivers), "a read of each")
    for driver in drivers:
        assert len(driver.reads) == 1
        driver.may_answer.set()
    await reads


async def test_reads_that_were_given_up_leave_no_threads_behind_a_hanging_one(rover):
    control, earlier = Control(rover, 3600), set(threading.enumerate())
    reads = asyncio.gather(*(control.read(rover.slow) for _ in range(10)))
    await until(lambda: rover.reads, "the first read")
    reads.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await reads
    await until(lambda: len({*threading.enumerate()} - earlier) == 1, "the end of the others")


PROGRAM = """
import asyncio, threading, rover_control

rover_control.CATCH_S = 0.01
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
    await asyncio.sleep(10 * rover_control.CHECK_S)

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
def test_agent_goes_on_after_a_sensors_error_that_it_catches():
    done = run_agent("caught")
    assert (done.returncode, done.stderr, done.stdout.count("caught")) == (0, "", 2)


@pytest.mark.slow
@pytest.mark.parametrize("agent", ["uncaught", "in_the_background", "given_up"])
def test_sensors_error_that_nobody_catches_stops_the_rover_and_ends_the_agent(agent):
    done = run_agent(agent)
    assert (done.returncode, done.stdout) == (1, "stop\nstop\n")
    assert "OSError: glitch" in done.stderr
