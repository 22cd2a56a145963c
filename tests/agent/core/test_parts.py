"""Parts of a device: what they are told, and that one which fails is named, goes on and harms no other."""

import asyncio
import subprocess
import sys

import pytest

from flockmq import ConfigError, Device, Observer
from flockmq.device import PARTS
from flockmq.features.http.part import HttpPart
from flockmq_agent.contract.messages import Hourly
from flockmq_agent.core.parts import supervisor
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import BatchEvent, LinkChangedEvent, NoteEvent
from flockmq_agent.core.parts.protocols import ReadsClientTopics
from flockmq_agent.core.parts.supervisor import PartSupervisor
from flockmq_agent.fleet.telemetry.part import TelemetryPart
from flockmq_agent.world.reducer import World
from tests.support.waiting import until

HOOKS = ("report", "problems", "resources", "names", "current", "routes")


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(supervisor, "PAUSE_S", 0.001)


def device_with(folder, *, observer=None, tables=(), **added):
    config = {"device": "a", "site": "s", "state": str(folder), "broker": {"port": 0}}
    device = Device(config | dict(tables), observer)
    for name, part in added.items():
        device._parts.add(name, part)
    return device


def failed(device):
    return {
        each["about"]: each["why"] for each in device.report()["problems"] if each["kind"] == "part"
    }


def bug(*_):
    raise KeyError("a bug")


class Good(Part):
    def __init__(self):
        self.heard = []

    def listens(self):
        return {"local": self._on_local}

    def _on_local(self, message, _):
        if message.topic == "local/x":
            self.heard.append(message.payload)

    def report(self, report):
        report["good"] = len(self.heard)

    async def stop(self):
        self.heard.append("stopped")


@pytest.mark.parametrize("listed", PARTS, ids=lambda listed: listed.name)
def test_each_listed_part_exists(listed):
    assert issubclass(listed.load(), Part)


def test_part_is_found_by_its_class_and_by_the_protocols_that_it_declares():
    class Undeclared(Part):
        def read(self, topic):
            return True

    class Reader(Undeclared, ReadsClientTopics):
        pass

    parts = PartSupervisor(World("s", "a"))
    parts.add("undeclared", Undeclared())
    assert parts.find(ReadsClientTopics) is None
    with pytest.raises(AssertionError, match="no ReadsClientTopics"):
        parts.require(ReadsClientTopics)
    parts.add("reader", reader := Reader())
    assert parts.find(Reader) is parts.require(ReadsClientTopics) is reader


async def test_part_can_be_added_while_another_starts_or_stops():
    class Adding(Part):
        async def start(self):
            parts.add("early", Part())

        async def stop(self):
            parts.add("late", Part())

    parts = PartSupervisor(World("s", "a"))
    parts.add("first", first := Good())
    parts.add("adding", Adding())
    await parts.start()
    await parts.stop()
    assert first.heard == ["stopped"]


PRINTS_UNUSED_PARTS = """
import sys
from flockmq.device import PARTS
from flockmq.device import Device

device = Device({config!r})
assert device._inference is None
for part in PARTS:
    package = part.import_path.split(":")[0].removesuffix(".part")
    if not part.is_needed(device._context) and f"{{package}}.part" in sys.modules:
        print(part.name)
"""


@pytest.mark.long
@pytest.mark.parametrize("tables", [{}, {"http": {"port": 0}}])
def test_device_imports_no_part_that_it_lacks(tmp_path, tables):
    config = {"device": "a", "site": "s", "state": str(tmp_path), "broker": {"port": 0}} | tables
    script = PRINTS_UNUSED_PARTS.format(config=config)
    assert subprocess.check_output([sys.executable, "-c", script], text=True) == ""


async def test_part_that_fails_in_everything_is_named_and_harms_no_other(tmp_path, caplog):
    async def stop(_):
        bug()

    hooks = dict.fromkeys(HOOKS, bug) | {"stop": stop}
    hooks["listens"] = lambda _: {"local": bug, BatchEvent: bug, NoteEvent: bug}
    broken, before, after = type("Broken", (Part,), hooks)(), Good(), Good()

    tables = {"http": {"port": 0}}
    async with device_with(
        tmp_path, tables=tables, before=before, broken=broken, after=after
    ) as device:
        for payload in (b"1", b"2"):
            await device.publish("local/x", payload, qos=1)
        await until(lambda: device.report()["good"] == 2, "both messages")
        await until(lambda: "a" in device.world.snapshot().resources, "its resources")
        assert device._current_values("local/flockmq/settings")
        assert device._parts.require(HttpPart).port
        assert failed(device) == {"broken": "KeyError: 'a bug'"}
    assert before.heard == after.heard == [b"1", b"2", "stopped"]
    assert caplog.text.count("a: broken has failed") == 1


async def test_start_and_task_that_fail_are_repeated(tmp_path):
    tries = []

    def fail_twice(what):
        tries.append(what)
        if tries.count(what) <= 2:
            bug()

    class Flaky(Part):
        async def start(self):
            fail_twice("start")

        def runs(self):
            return {"flaky": self.run}

        async def run(self):
            async with asyncio.TaskGroup() as group:
                group.create_task(self.step())

        async def step(self):
            fail_twice("run")

    async with device_with(tmp_path, flaky=Flaky()) as device:
        await until(lambda: len(tries) == 6, "all tries")
        assert failed(device) == {"flaky": "KeyError: 'a bug'"}
    assert tries == ["start"] * 3 + ["run"] * 3


async def test_nothing_is_deleted_while_a_part_cannot_say_its_names(tmp_path):
    broken = Part()
    broken.names = bug

    async with device_with(tmp_path, broken=broken) as device:
        periodic = device._parts.require(TelemetryPart)
        device._context.local_device.publish("flock/v1/s/hourly/a/door", Hourly(0, 1, 0))
        await until(lambda: device.world.snapshot().hourly, "the count")
        periodic._publish_slow()
        assert device.node.retained_value("flock/v1/s/hourly/a/door")
        del broken.names
        periodic._publish_slow()
        await until(lambda: not device.world.snapshot().hourly, "that it is deleted")


async def test_observer_that_fails_is_named_like_any_part(tmp_path):
    observer = Observer()
    observer.link_changed = bug

    async with device_with(tmp_path, observer=observer) as device:
        device._parts.emit(LinkChangedEvent("b", up=True))
        assert failed(device) == {"observer": "KeyError: 'a bug'"}


async def test_drills_of_an_observer_are_those_of_a_part(tmp_path):
    observer, asked = Observer(), []
    observer.drills = ("kill", "cut")
    observer.request_drill = lambda *drill: asked.append(drill) if "kill" in drill else bug()

    async with device_with(tmp_path, observer=observer) as device:
        for run in device._parts.drills().values():
            run("b")
        assert asked == [("kill", "b")]
        assert failed(device) == {"observer": "KeyError: 'a bug'"}


def test_misspelt_topic_class_is_refused():
    part = Part()
    part.listens = lambda: {"sensors": bug}
    with pytest.raises(ValueError, match="mine listens to sensors, which is not a topic class"):
        PartSupervisor(World("s", "a")).add("mine", part)


@pytest.mark.parametrize("is_early", [True, False])
async def test_streams_end_with_their_device_whenever_they_are_made(tmp_path, is_early):
    async with device_with(tmp_path) as device:
        early = is_early and (device.messages("a"), device.changes("alert"))
    for stream in early or (device.messages("a"), device.changes("alert")):
        assert [each async for each in stream] == []
    with pytest.raises(ConfigError, match="was stopped"):
        await device.linked("b")


@pytest.mark.parametrize(
    ("listens", "names", "added"),
    [("sensor", [], []), ("local", [], ["local/"]), ("other", [], [""]), ("other", ["a/"], ["a/"])],
)
def test_prefixes_follow_from_what_the_parts_listen_to(listens, names, added):
    hooks = {"listens": lambda _: {listens: print}, "subscribes": lambda _: names}
    parts = supervisor.PartSupervisor(World("s", "a"))
    parts.add("one", type("One", (Part,), hooks)())
    assert list(parts.prefixes) == ["flock/", *added]
