"""`flockmq.connect`: the fleet for scripts and notebooks."""

import asyncio
import contextlib
import os
import re
import subprocess
import sys
import time
from concurrent.futures import Future, ThreadPoolExecutor
from types import SimpleNamespace
from unittest.mock import patch

import msgspec
import pytest

import flockmq
from flockmq import member
from flockmq.loop_thread import LoopThread
from flockmq_agent.core.config.tables.sensors import SensorConfig
from flockmq_agent.core.optional_names.offloading import ShareConfig
from flockmq_broker.security.identity.member import Role
from flockmq_broker.topics.topic_names import model_topic
from tests.agent.models.follow import SITE, good, payload
from tests.broker.security.identity.fleet import FleetIdentities
from tests.features.offloading.fleet import MODEL, devices
from tests.support.paths import ROOT
from tests.support.ports import closed_port, free_ports
from tests.support.program import device_toml
from tests.support.users import written
from tests.support.waiting import DEADLINE_S, until

PAGE = ROOT / "docs/features/python.md"
ONE_READING = """
import asyncio, time
from flockmq import Observation
class Odometer:
    ttl_ms = 1000
    async def observations(self):
        yield Observation(time.monotonic_ns(), {"x_m": 1.5}, name="pose")
        await asyncio.Event().wait()
def make(device, options):
    return Odometer()
"""


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """A script gives up after some seconds, which a busy machine may need."""
    monkeypatch.setattr(member, "LEAVE_S", DEADLINE_S)
    monkeypatch.setattr(member, "VALUES_S", DEADLINE_S)


@pytest.fixture
def loop():
    """The event loop of the devices that a script connects to."""
    thread = LoopThread("devices")
    yield thread
    thread.close()


@pytest.fixture
def kitchen(loop):
    async def create():
        return flockmq.Node("kitchen", port=0, site="town")

    node = loop.run(create())
    loop.run(node.start())
    yield node
    loop.run(node.stop())


def connect(node, **arguments):
    return flockmq.connect(f"127.0.0.1:{node.port}", **{"timeout": DEADLINE_S} | arguments)


FORKING = """
import flockmq, glob, multiprocessing, os, sys, tempfile
address = sys.argv[1]
fleet = flockmq.connect(address, timeout=60)
messages = fleet.messages("from/#")

def use_inherited(action):
    try:
        fleet.publish("from/child", "x") if action == "publish" else next(messages)
    except flockmq.ConfigError as error:
        return "call flockmq.connect in each process" in str(error)

if not os.fork():
    with flockmq.connect(address, timeout=60) as own:
        own.publish("from/child", "x", qos=1)
    sys.exit(0)
assert os.wait()[1] == 0
with multiprocessing.get_context("fork").Pool(1) as pool:
    assert pool.map(use_inherited, ["publish", "read"]) == [True, True]
assert next(messages).topic == "from/child"
assert len(glob.glob(f"{tempfile.gettempdir()}/flockmq-*")) == 1, "the parent's state is still there"
"""


@pytest.mark.long
def test_forked_child_connects_itself_and_leaves_the_link_of_its_parent_alone(kitchen, tmp_path):
    done = subprocess.run(
        [sys.executable, "-W", "ignore::DeprecationWarning", "-c", FORKING, f"127.0.0.1:{kitchen.port}"],
        env=os.environ | {"TMPDIR": str(tmp_path)}, capture_output=True, text=True, timeout=DEADLINE_S, check=False,
    )  # fmt: skip
    assert (done.returncode, done.stderr) == (0, "")
    assert not list(tmp_path.glob("flockmq-*"))


def test_device_that_requires_a_login_is_named_as_refusing(loop, tmp_path):
    async def create():
        written(tmp_path / "users")
        return flockmq.Device(device_toml(tmp_path, "[users]"))

    device = loop.run(create())
    loop.run(device.start())
    try:
        with pytest.raises(flockmq.NoDevice, match="refuses this program; pass identity="):
            connect(device)
    finally:
        loop.run(device.stop())


def test_identity_of_a_viewer_is_refused_for_its_role(tmp_path):
    folder = FleetIdentities(tmp_path).join("desk", Role.VIEWER)
    with pytest.raises(flockmq.FlockmqError, match=r"viewer desk .* only the role device can link"):
        flockmq.connect("127.0.0.1:1", identity=folder)


@pytest.mark.slow
def test_script_publishes_and_reads(kitchen):
    with connect(kitchen) as fleet:
        messages = fleet.messages("home/#")
        fleet.publish("home/lamp", "on", retain=True)
        assert next(messages).payload == b"on"
        assert [each.retained for each in fleet.messages("home/lamp", timeout=0.001)] == [True]
        assert fleet.snapshot().site == "town"
    assert kitchen.retained_value("home/lamp") == b"on"
    with pytest.raises(flockmq.FlockmqError, match="closed"):
        fleet.publish("home/lamp", "off")


@pytest.mark.slow
def test_programs_reuse_the_names_of_those_that_have_ended(kitchen, loop):
    async def listen():
        return kitchen.messages("n")

    stream, names = loop.run(listen()), set()
    with connect(kitchen) as lasting:
        for number in range(3):
            with connect(kitchen) as fleet:
                names.add(fleet.device)
                assert "rebuilt" not in fleet._member.node.statistics().mesh.counters
                fleet.publish("n", number, qos=1)
            assert loop.run(asyncio.wait_for(anext(stream), DEADLINE_S)).payload == b"%d" % number
    assert len(names) == 1
    assert lasting.device not in names


@pytest.mark.long
def test_messages_published_just_before_the_end_arrive(kitchen, loop):
    async def listen():
        return kitchen.messages("n")

    stream = loop.run(listen())
    program = (
        "import flockmq.member\n"
        f"flockmq.member.LEAVE_S = {DEADLINE_S}\n"
        f"fleet = flockmq.connect('127.0.0.1:{kitchen.port}', timeout={DEADLINE_S})\n"
        "for number in range(100): fleet.publish('n', str(number))\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")

    async def read():
        return [int((await anext(stream)).payload) for _ in range(100)]

    assert loop.run(read()) == list(range(100))


@pytest.mark.slow
async def test_cell_that_computes_does_not_stop_the_link(kitchen, loop):
    """Also where an event loop runs already, as in Jupyter."""

    with connect(kitchen) as fleet:
        loop.run(kitchen.publish("door", "open", retain=True))
        give_up_s = time.monotonic() + DEADLINE_S
        while time.monotonic() < give_up_s:
            if fleet._member.node.retained_value("door"):
                return
        raise AssertionError("the value has not arrived")


@pytest.mark.slow
def test_readings_from_before_are_there_at_once(tmp_path, monkeypatch):
    (tmp_path / "odometer.py").write_text(ONE_READING)
    monkeypatch.syspath_prepend(tmp_path)
    config = flockmq.load_config(device_toml(tmp_path, '[sensor]\nfactory = "odometer:make"\n'))

    def script(device):
        with connect(device.node) as fleet:
            assert fleet.readings["lot-1", "pose"] == {"x_m": 1.5}
            with pytest.raises(KeyError, match=r"there are: \('lot-1', 'pose'\)"):
                _ = fleet.readings["lot-1", "position"]

    async def story():
        async with flockmq.Device(config) as device:
            await until(lambda: device.world.snapshot().all_readings, "a reading")
            await asyncio.to_thread(script, device)

    asyncio.run(story())


@pytest.mark.slow
async def test_notebook_of_the_manual_runs(tmp_path, capsys):
    """A robot that shares a model takes part."""
    draft = good(tmp_path / "models")
    model = msgspec.structs.replace(MODEL, directory=str(tmp_path / "models"))
    sensor = SensorConfig(factory="flockmq.examples.robot:make")
    tables = {"model": model, "share": ShareConfig(unsigned=True), "sensor": sensor}
    (notebook,) = re.findall(r"```python\n(import flockmq\n.*?)```", PAGE.read_text(), re.DOTALL)

    async with devices(tmp_path, **{"robot-1": tables}) as fleet:
        robot = fleet["robot-1"]
        await until(lambda: robot.world.snapshot().all_readings, "a reading")
        await robot.node.publish(model_topic(site=SITE, name="occupancy"), payload(draft, 1))
        await robot.node.publish("robot-1/at", {"x_m": 0}, retained=True)
        here = notebook.replace(
            '"127.0.0.1"', f'"127.0.0.1:{robot.node.port}", timeout={DEADLINE_S}'
        )
        patient = here.replace("0.9]]", f"0.9]], timeout={DEADLINE_S}").replace("=5)", "=0.1)")
        await asyncio.to_thread(exec, patient, {})
    pose, output, message = capsys.readouterr().out.splitlines()
    assert re.fullmatch(r"-?\d\S* -?\d\S*", pose)
    assert output.startswith("[[")
    assert message == "robot-1/at {'x_m': 0}"


@pytest.mark.slow
def test_fleet_with_identities_wants_one(tmp_path, loop):
    fleet = FleetIdentities(tmp_path, now_ms=time.time_ns() // 1_000_000)
    where = {"port": 0, "tls_host": "127.0.0.1", "tls_port": 0}

    async def create():
        return flockmq.Node("kitchen", identity=fleet.join("kitchen"), **where)

    kitchen = loop.run(create())
    loop.run(kitchen.start())
    address = f"127.0.0.1:{kitchen.link_port}"
    with flockmq.connect(address, identity=fleet.join("desk"), timeout=DEADLINE_S) as desk:
        desk.publish("home/lamp", "on", retain=True)
    assert kitchen.retained_value("home/lamp") == b"on"
    for timeout in (
        0.5,
        2,
        8,
        DEADLINE_S,
    ):  # it tries for so long, and the first answer must come within that
        with pytest.raises(flockmq.NoDevice) as refused:
            flockmq.connect(f"127.0.0.1:{kitchen.port}", timeout=timeout)
        if "no device answers" not in str(refused.value):
            break
    assert "pass identity=" in str(refused.value)
    loop.run(kitchen.stop())


def test_address_without_a_device_is_named():
    with closed_port() as port, pytest.raises(flockmq.NoDevice, match=f"127.0.0.1:{port}"):
        flockmq.connect(f"127.0.0.1:{port}", timeout=0)
    with pytest.raises(flockmq.ConfigError, match="for example"):
        flockmq.connect("192.168.10", timeout=0)


@pytest.mark.slow
def test_script_that_ends_waits_for_a_device_that_starts_again(loop, tmp_path):
    async def start(port):
        node = flockmq.Node("kitchen", port=port, state=tmp_path)
        await node.start()
        return node

    node = loop.run(start(free_ports(1)))
    port, fleet = node.port, connect(node)
    loop.run(node.stop())
    fleet.publish("n", "last", qos=1, retain=True)
    with ThreadPoolExecutor() as threads:
        closed = threads.submit(fleet.close)
        node = loop.run(start(port))
        closed.result()
    assert node.retained_value("n") == b"last"
    loop.run(node.stop())


@pytest.mark.slow
def test_script_is_told_if_its_last_messages_have_not_arrived(kitchen, loop, monkeypatch, caplog):
    monkeypatch.setattr(member, "LEAVE_S", 0)
    with connect(kitchen) as fleet:
        loop.run(kitchen.stop())
        fleet.publish("n", "last", qos=1)
    assert "the last messages may be lost" in caplog.text


@pytest.mark.slow
def test_script_works_on_jobs_and_an_exception_hands_one_back(kitchen):
    tried = []
    with connect(kitchen) as fleet, fleet.messages("$share/g/jobs", timeout=DEADLINE_S) as jobs:
        for number in range(2):
            fleet.publish("jobs", number, qos=1)
        for job in jobs:
            with contextlib.suppress(ZeroDivisionError), job:
                tried.append(job.json())
                if len(tried) == 1:
                    raise ZeroDivisionError
            if len(tried) == 3:
                break
    assert tried == [0, 1, 0]


@pytest.mark.slow
def test_script_that_fails_is_not_done_with_its_job(kitchen):
    with connect(kitchen) as fleet:
        others = fleet.messages("$share/g/jobs", timeout=DEADLINE_S)
        fleet.publish("jobs", "paint", qos=1)
        with contextlib.suppress(ZeroDivisionError):
            for _ in fleet.messages("$share/g/jobs", timeout=DEADLINE_S):
                raise ZeroDivisionError
        assert next(others).payload == b"paint"


@pytest.mark.slow
def test_closing_ends_the_streams_of_other_threads(kitchen):
    with ThreadPoolExecutor() as threads:
        with connect(kitchen) as fleet:
            streams = fleet.changes("alert"), fleet.messages("nothing")
            reading = [threads.submit(list, each) for each in streams]
        assert [each.result(DEADLINE_S) for each in reading] == [[], []]


@pytest.mark.slow
def test_stream_goes_on_after_a_cell_was_interrupted(kitchen):
    with connect(kitchen) as fleet:
        messages = fleet.messages("door", timeout=DEADLINE_S)
        with (
            patch.object(Future, "result", side_effect=KeyboardInterrupt),
            pytest.raises(KeyboardInterrupt),
        ):
            next(messages)
        fleet.publish("door", "open")
        assert next(messages).payload == b"open"


@pytest.mark.slow
def test_retained_values_from_before_are_there_at_once(kitchen, loop):
    with connect(kitchen) as fleet:  # the kitchen has a history from now on
        for number in range(50):
            fleet.publish(f"config/{number}", number, qos=1, retain=True)
    loop.run(until(lambda: not kitchen.joining, "a kitchen that has joined"))
    with connect(kitchen) as fleet:
        assert fleet._member.node.ingress.retained_count() >= 50


@pytest.mark.virtual_time
@pytest.mark.parametrize(("per_s", "waited_s"), [(2_000, 10), (10, 2)])
async def test_connect_waits_for_a_large_table_but_not_for_a_busy_fleet(
    monkeypatch, per_s, waited_s
):
    monkeypatch.setattr(member, "VALUES_S", 2.0)
    start_s = time.monotonic()
    node = SimpleNamespace(
        joining=False,
        replication=SimpleNamespace(has_values_of=lambda _: False),
        ingress=SimpleNamespace(
            has_neighbours=lambda: True,
            retained_count=lambda: min(16_000, int(per_s * (time.monotonic() - start_s))),
        ),
    )
    await member._wait_for(node, SimpleNamespace(name="a"), start_s + 5)
    assert time.monotonic() - start_s == pytest.approx(waited_s, abs=0.5)
