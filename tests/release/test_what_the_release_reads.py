"""Only for 0.16.0: this code still sends and stores what that release reads. Its own code does the reading here."""

import sqlite3
from contextlib import closing
from random import Random

import msgspec
import pytest
from msgspec.structs import replace

import flockmq
from flockmq_agent.contract.messages import Obstacle
from flockmq_agent.contract.payloads.floor import Coverage, Landmark, Track
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.releases import RELEASE
from sim.devices.releases import LAST, release

pytestmark = pytest.mark.slow
SQUARE = (0.0, 0.0), (1.0, 0.0), (1.0, 1.0), (0.0, 1.0)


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


@pytest.mark.parametrize(
    ("known", "added"),
    [
        (Obstacle("can", "gone", "", 0.0, 1, 1, 1_000, removes="0-k3f2qa"), {"hides": ("a",)}),
        (Obstacle("can", "present", "", 0.0, 1, 1, 1_000, has_fleet_id=True), {"deferred_ms": 900}),
        (Track("1-a", "can", (1.0, 2.0), (0.0, 0.0), (0.1, 0.0, 0.1, 0.1)), {"is_cut_off": True}),
        (Coverage(SQUARE), {"small_kinds": ("can",), "small_outline": SQUARE[:3]}),
        (Landmark("map", "can", (1.0, 2.0), 0.1), {"beside": ("2-a",), "seen_ms": 1}),
    ],
    ids=["removal", "deferred report", "track", "coverage", "landmark"],
)
def test_release_ignores_the_new_fields_of_the_floor(old, known, added):
    module = old.agent(type(known).__module__.removeprefix("flockmq_agent."))
    decoder = msgspec.json.Decoder(getattr(module, type(known).__name__))
    newer = replace(known, **added)
    assert decoder.decode(msgspec.json.encode(newer)) == decoder.decode(msgspec.json.encode(known))
