"""A device's process: the records it writes, the commands it accepts, and how it ends."""

import asyncio
import os

import pytest

from flockmq.cli.apps.demo.device_messages import (
    AllowPeers,
    BlockPeers,
    CommandResult,
    DecisionMade,
    DeviceReady,
    EventPublished,
    EventReceived,
    ForecastScored,
    GetClock,
    GetDigest,
    GetStatus,
    LinkChanged,
    MalformedLineError,
    ModelActive,
    PublishModel,
    StartFailed,
    StopDevice,
    StopSensors,
    read_command,
    read_records,
    write_command,
)
from flockmq.cli.apps.demo.fleet.child import serve
from flockmq_broker.base.errors import FlockmqError
from tests.support.waiting import DEADLINE_S


class FakeRadio:
    def __init__(self, events):
        self.events = events

    def silence(self, peers):
        self.events.append(("silence", *peers))

    def restore(self):
        self.events.append("restore")


class FakeNode:
    def __init__(self, events):
        self.fault_switch = FakeRadio(events)


class FakeDevice:
    def __init__(self, observer, *, fails=False):
        self.observer = observer
        self.events = []
        self.node = FakeNode(self.events)
        self.fails = fails

    async def start(self):
        if self.fails:
            raise FlockmqError("no such thing; get one")
        self.events.append("start")

    async def stop(self):
        self.events.append("stop")

    def stop_sensors(self):
        self.events.append("stop_sensors")

    def clock(self):
        return 1 << 60

    def digest(self, clock):
        return f"digest at {clock}"

    async def publish_model(self, payload):
        if payload != b"signed":
            raise FlockmqError(f"nobody has signed {payload}")
        self.events.append("publish_model")

    def report(self):
        return {"obstacles": 3}


class Harness:
    """Runs a device in this process, controlled over two pipes."""

    def __init__(self, **options):
        self.devices = []
        self.options = options
        self.rest = b""
        self.their_input, self.input = os.pipe()
        self.output, self.their_output = os.pipe()

    def make(self, observer):
        self.devices.append(FakeDevice(observer, **self.options))
        return self.devices[-1]

    @property
    def device(self):
        return self.devices[0]

    async def __aenter__(self):
        self.serving = asyncio.create_task(
            serve(self.make, self.their_input, self.their_output), name="serve"
        )
        return self

    async def __aexit__(self, *_):
        await self.serving
        for end in {self.their_input, self.input, self.output, self.their_output} - {None}:
            os.close(end)

    def tell(self, *commands):
        os.write(self.input, b"".join(map(write_command, commands)))

    def close_input(self):
        os.close(self.input)
        self.input = None

    async def line(self):
        """Return the records of the next line."""
        await asyncio.to_thread(self._read_line)
        line, _, self.rest = self.rest.partition(b"\n")
        return read_records(line)

    def _read_line(self):
        while b"\n" not in self.rest:
            self.rest += os.read(self.output, 65536)


async def served(act, **options):
    async with asyncio.timeout(DEADLINE_S), Harness(**options) as harness:
        await act(harness)
    return harness


async def run(act, **options):
    return await served(act, **options)


async def test_commands_run_in_order_and_each_gets_a_result():
    async def act(harness):
        [ready] = await harness.line()
        assert isinstance(ready, DeviceReady)
        commands = [
            BlockPeers(number=1, peers=("a", "b")),
            AllowPeers(number=2),
            PublishModel(number=3, signed="signed"),
            StopSensors(number=4),
            GetStatus(number=5),
            GetClock(number=6),
            GetDigest(number=7, clock=1 << 60),
            PublishModel(number=8, signed="9"),
        ]
        harness.tell(*commands)
        answers = []
        while len(answers) < len(commands):
            answers += await harness.line()
        assert all(isinstance(answer, CommandResult) for answer in answers)
        assert [(answer.number, answer.value, answer.problem) for answer in answers] == [
            (1, None, None),
            (2, None, None),
            (3, None, None),
            (4, None, None),
            (5, {"obstacles": 3}, None),
            (6, 1 << 60, None),
            (7, f"digest at {1 << 60}", None),
            (8, None, "nobody has signed b'9'"),
        ]
        times = [answer.at_ns for answer in answers]
        assert times == sorted(times)
        harness.tell(StopDevice())

    harness = await run(act)
    assert harness.serving.result() == 0
    assert harness.device.events == [
        "start",
        ("silence", "a", "b"),
        "restore",
        "publish_model",
        "stop_sensors",
        "stop",
    ]


async def test_device_stops_at_the_end_of_its_input():
    async def act(harness):
        await harness.line()
        harness.close_input()

    harness = await run(act)
    assert harness.serving.result() == 0
    assert harness.device.events == ["start", "stop"]


async def test_records_of_one_turn_are_written_as_one_line():
    async def act(harness):
        await harness.line()
        observer = harness.device.observer
        observer.obstacle_published("a/1/1/present", 5)
        observer.obstacle_applied("b", "b/1/1/gone", 6, True)
        observer.decided(7)
        observer.forecast_judged(1.5, 2.5, 4)
        observer.model_active("m", "1", "ab")
        observer.link_changed("b", False, 8)
        published, applied, decided, judged, active, changed = await harness.line()
        assert isinstance(published, EventPublished)
        assert (published.key, published.published_ns) == ("a/1/1/present", 5)
        assert published.acknowledged_ns > 5
        assert applied == EventReceived("b", "b/1/1/gone", 6, True)
        assert isinstance(decided, DecisionMade)
        assert decided.latency_ns == 7
        assert judged == ForecastScored(1.5, 2.5, 4)
        assert active == ModelActive("m", "1", "ab")
        assert changed == LinkChanged("b", False, 8)
        harness.tell(StopDevice())

    await run(act)


async def test_line_longer_than_the_pipe_buffer_arrives_complete():
    async def act(harness):
        await harness.line()
        reading = asyncio.create_task(harness.line())
        await asyncio.sleep(0)
        for number in range(5_000):
            harness.device.observer.obstacle_applied("b", f"b/{number}/1/present", number, False)
        records = await reading
        assert [record.applied_ns for record in records] == list(range(5_000))
        harness.tell(StopDevice())

    await run(act)


async def test_device_stops_when_its_reader_closes_the_pipe():
    async def act(harness):
        await harness.line()
        os.close(harness.output)
        harness.output = None
        harness.device.observer.decided(7)

    harness = await run(act)
    assert harness.device.events == ["start", "stop"]


async def test_device_that_cannot_start_reports_the_reason():
    async def act(harness):
        assert await harness.line() == [StartFailed("no such thing; get one")]

    assert (await run(act, fails=True)).serving.result() == 2


async def test_malformed_commands_are_logged_and_ignored(caplog):
    async def act(harness):
        await harness.line()
        os.write(harness.input, b'hello\n{"cmd":"dance"}\n')
        harness.tell(GetClock(number=1))
        [answer] = await harness.line()
        assert answer.number == 1
        harness.tell(StopDevice())

    await run(act)
    assert len(caplog.records) == 2


@pytest.mark.parametrize("line", [b"", b"{}", b'[["z",1]]', b'[["d",1]]', b"\xff"])
def test_malformed_records_are_rejected(line):
    with pytest.raises(MalformedLineError):
        read_records(line)


def test_commands_are_encoded_as_json_objects_with_a_name():
    assert write_command(BlockPeers(number=3, peers=("a",))) == (
        b'{"cmd":"silence","peers":["a"],"number":3}\n'
    )
    assert read_command(b'{"cmd":"digest","clock":7}') == GetDigest(clock=7)
