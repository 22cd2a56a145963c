"""Which reads of sensors run at the same time."""

import asyncio
import contextlib
import threading
from functools import partial

import pytest

from flockmq.testing import until
from rover_control import Control
from tests.agent.rover_control.rig import TIMEOUT_S, Rover


async def start(control, sensor):
    """Start a read, and return its task once it runs or waits."""
    earlier = control._reads._reads
    task = asyncio.create_task(control.read(sensor))
    await until(lambda: task.done() or {*control._reads._reads} - {*earlier}, "the read's arrival")
    await until(lambda: have_decided(control), "the start of all reads that need not wait")
    return task


def have_decided(control):
    with control._reads._reads_change:
        return all(
            read.is_running or control._reads._must_wait(read) for read in control._reads._reads
        )


def running(control):
    return sum(read.is_running for read in control._reads._reads)


class Channel:
    def __init__(self, read):
        self._read = read

    def __call__(self):
        return self._read(1)

    def value(self):
        return self._read(1)


OTHER_CALLABLES = {
    "lambda": lambda read: lambda: read(1),
    "lambda with a default": lambda read: lambda read=read: read(2),
    "partial of a lambda": lambda read: partial(lambda channel: read(channel), 1),  # noqa: PLW0108 - as users write it
    "callable object": Channel,
    "method of a driver": lambda read: Channel(read).value,
    "partial of such a method": lambda read: partial(Channel(read).value),
}
SAME_METHOD = {
    "method": lambda read: read,
    "partial": lambda read: partial(read, channel=[2]),
    "unbound method": lambda read: partial(read.__func__, read.__self__),
}
WAYS = OTHER_CALLABLES | SAME_METHOD


@pytest.mark.parametrize("first", ["method", "lambda"])
@pytest.mark.parametrize("second", WAYS)
async def test_reads_of_one_sensor_never_overlap(control, rover, first, second):
    reads = [await start(control, WAYS[way](rover.slow)) for way in (first, second)]
    assert running(control) == 1
    rover.answer_all()
    await asyncio.gather(*reads)
    assert len(rover.reads) == 2


async def test_two_channels_of_one_converter_are_read_in_turn(control, rover, capsys):
    rover.adc = Rover()
    reads = [await start(control, lambda: rover.adc.slow(0))]
    assert capsys.readouterr().out == ""
    reads += [await start(control, each) for each in (lambda: rover.adc.slow(1), rover.quick)]
    assert running(control) == 1
    rover.adc.answer_all()
    await asyncio.gather(*reads)
    assert rover.adc.reads == [0, 1]
    assert capsys.readouterr().out.count("only the rover's own methods are read at the same") == 1


async def test_method_of_a_driver_of_the_rovers_class_runs_alone(control, rover):
    reads = [await start(control, each) for each in (rover.slow, Rover().quick)]
    assert len(control._reads._reads) == 2 and running(control) == 1
    rover.answer_all()
    await asyncio.gather(*reads)


class RoverWithAllKindsOfMethods(Rover):
    @staticmethod
    def static():
        return "quick"

    @classmethod
    def of_class(cls):
        return "quick"

    decorated = (lambda method: lambda self: method(self))(Rover.quick)  # noqa: PLC3002, PLW0108 - a decorator without `wraps`


@pytest.mark.parametrize("name", ["quick", "static", "of_class", "decorated"])
async def test_slow_method_of_the_rover_delays_no_other(name, capsys):
    control = Control(rover := RoverWithAllKindsOfMethods(), 3600)
    slow = await start(control, rover.slow)
    for sensor in getattr(rover, name), partial(getattr(rover, name)):
        read = await start(control, sensor)
        assert running(control) == len(control._reads._reads)
        assert await read == "quick"
    rover.answer_all()
    await slow
    assert capsys.readouterr().out == ""


async def test_waiting_lambda_neither_holds_up_other_methods_nor_starves(control, rover):
    slow = await start(control, rover.slow)
    waiting = await start(control, lambda: rover.reads.append("lambda"))
    reads = [await start(control, rover.other)]
    assert running(control) == 2
    rover.may_answer["slow"].set()
    await slow
    reads.append(await start(control, partial(rover.slow, "again")))
    assert len(control._reads._reads) == 3 and running(control) == 1
    rover.answer_all()
    await asyncio.gather(waiting, *reads)
    assert rover.reads[2:] == ["lambda", "again"]


async def test_time_in_the_queue_does_not_count_as_hanging(control, motors, rover, clock):
    slow = await start(control, rover.slow)
    waiting = await start(control, lambda: rover.other())  # noqa: PLW0108 - as users write it
    clock.now_s += TIMEOUT_S - 0.1
    rover.may_answer["slow"].set()
    await slow
    await until(lambda: "other" in rover.reads, "the second read")
    clock.now_s += TIMEOUT_S - 0.1
    assert motors.turn() == [] and not control.hangs()
    rover.answer_all()
    await waiting


async def test_successive_reads_share_their_threads(control):
    threads = {await control.read(threading.current_thread) for _ in range(50)}
    assert len(threads) < 10


async def test_reads_that_were_given_up_leave_no_threads_behind_a_hanging_one(
    control, rover, caplog
):
    earlier = set(threading.enumerate())
    reads = asyncio.gather(*[await start(control, rover.slow) for _ in range(3)])
    reads.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await reads
    await until(lambda: len({*threading.enumerate()} - earlier) == 1, "the others' exit")
    rover.answer_all()
    await until(lambda: {*threading.enumerate()} <= earlier, "the last exit")
    assert (rover.reads, control._reads._reads, control._process.ends) == ([0], (), [])
    assert not caplog.records
