"""Only for 0.15.0: this code still sends and stores what that release reads. Its own code does the reading here."""

import asyncio
import shutil
import sqlite3
import sys
from contextlib import closing
from random import Random

import pytest

import flockmq
from flockmq_broker.mesh.events import MeshChanges, ProgramBundle
from flockmq_broker.mesh.link.datagram_channel import Interest, encode_interest
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.wire import frame
from flockmq_broker.storage.store.state_store import Store
from sim.devices.releases import LAST, release
from tests.support.program import started
from tests.support.releases import environment

pytestmark = pytest.mark.slow


@pytest.fixture
def old():
    try:
        return release(LAST)
    except ValueError:
        pytest.skip("needs the history of the repository")


def test_release_finds_all_abilities_in_the_hello(old):
    mesh = Mesh("a", Random(1), now_ns=0, wall_ms=1_800_000_000_000)
    mesh.link_up("b", 0)
    mesh.take_changes()
    (first,) = mesh.frames_to_send("b", 65_536, 0)
    kind, body = old.broker("mesh.wire.frame").decode_frame(first)[0]
    hello = old.broker("mesh.wire.control").decode_control(kind, body)
    assert (hello.unpacks, hello.skips, hello.previews) == (True, True, True)


def test_release_reads_the_send_time_of_a_record_as_timed(old):
    timed = frame.encode_timed(frame.encode_record(frame.BUNDLE, b"body"), 77)
    read = old.broker("mesh.wire.frame").decode_timed(timed[frame.RECORD_BYTES :])
    assert read == (frame.BUNDLE, b"body", 77, False)


def test_release_sends_fragments_to_a_receiver_of_datagrams(old):
    interest = encode_interest(Interest(1, resets=False, topics=[5]))
    read = old.broker("mesh.link.datagram_channel").decode_interest(interest)
    assert (read.topics, read.takes_fragments) == ([5], True)


async def test_release_finds_the_database_undamaged_and_its_wills_current(old, tmp_path):
    async with flockmq.Node("a", port=0, state=tmp_path) as node:
        await node.publish("lamp", b"on", qos=1, retain=True)
    with closing(sqlite3.connect(tmp_path / "mesh.sqlite")) as database:
        assert not old.broker("storage.store.tables.mesh").MeshTable.older_release_ran(database)
    with closing(old.store.Store(tmp_path)) as store:
        assert store.boot().retained["lamp"].payload == b"on"
    assert not [*tmp_path.glob("*damaged*")]


def test_release_ignores_the_bundles_of_programs_in_database_and_journal(old, tmp_path):
    bundles = [ProgramBundle("p", 5, 1, sequence, b"h", b"b", 0) for sequence in (1, 2)]
    with closing(Store(tmp_path / "a")) as store:
        store.boot()
        store.commit(MeshChanges(programs=bundles[:1]))
        store.checkpoint()
        released, passed = {("q", 5): (1, 1)}, {("p", 5): (1, 2)}
        store.commit(MeshChanges(programs=bundles[1:], programs_released=released, passed=passed))
        killed = shutil.copytree(tmp_path / "a", tmp_path / "killed")
    with closing(old.store.Store(killed)) as store:
        assert store.boot().passed == passed
    with closing(Store(killed)) as store:
        assert store.boot().programs == bundles[:1]
    assert not [*killed.glob("*damaged*")]


PROGRAM = """
import sys, flockmq

with flockmq.connect(sys.argv[1], timeout=60) as fleet:
    fleet.heartbeat("driver")
    print(fleet._member._device_wants_filters, flush=True)
"""


async def test_program_of_the_release_names_its_subscriptions(tmp_path):
    env = environment(LAST, tmp_path / "release")
    settings = {"device": "a", "state": str(tmp_path / "a"), "broker": {"port": 0}}
    async with flockmq.Device(settings) as device:
        command = [sys.executable, "-P", "-c", PROGRAM, f"127.0.0.1:{device.port}"]
        with started(command, env=env, cwd=tmp_path) as program:
            assert await asyncio.to_thread(program.stdout.readline) == "True\n"
