"""This code still sends and stores what the last release reads. Its own code does the reading here."""

import sqlite3
from contextlib import closing
from random import Random

import pytest

import flockmq
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.releases import RELEASE
from sim.devices.releases import LAST, release

pytestmark = pytest.mark.slow


@pytest.fixture
def old():
    try:
        return release(LAST)
    except ValueError:
        pytest.skip("needs the history of the repository")


def test_release_finds_the_fields_of_a_hello_at_their_positions(old):
    mesh = Mesh("a", Random(1), now_ns=0, wall_ms=1_800_000_000_000)
    mesh.link_up("b", 0)
    mesh.take_changes()
    (first,) = mesh.frames_to_send("b", 65_536, 0)
    kind, body = old.broker("mesh.wire.frame").decode_frame(first)[0]
    hello = old.broker("mesh.wire.control").decode_control(kind, body)
    assert (hello.device, hello.is_program, hello.release) == ("a", False, RELEASE)


def test_release_reads_the_send_time_of_a_record_as_timed(old):
    timed = frame.encode_timed(frame.encode_record(frame.BUNDLE, b"body"), 77)
    read = old.broker("mesh.wire.frame").decode_timed(timed[frame.RECORD_BYTES :])
    assert read == (frame.BUNDLE, b"body", 77)


async def test_release_finds_the_database_undamaged_and_its_wills_current(old, tmp_path):
    async with flockmq.Node("a", port=0, state=tmp_path) as node:
        await node.publish("lamp", b"on", qos=1, retain=True)
    with closing(sqlite3.connect(tmp_path / "mesh.sqlite")) as database:
        assert not old.broker("storage.store.tables.mesh").MeshTable.older_release_ran(database)
    with closing(old.store.Store(tmp_path)) as store:
        assert store.boot().retained["lamp"].payload == b"on"
    assert not [*tmp_path.glob("*damaged*")]
