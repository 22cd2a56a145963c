"""Whole devices go on from the files and folders that release 0.10.0 left after `kill -9`.

That was five minutes before virtual time begins, with synchronised clocks. Agents had sent these operations:

- Counters: before they linked, `b1` set `Markers` to 12, and then `b2` set it to 30. Afterwards `b1` added -1.
- Sets: `b1` added `Liesl` to `Vet_1`, and `b2` added `Zenzi`.
- Tables: both wrote `cells`. `b2` removed the cell `3,1`, and cleared `old`. The record `Wrack` had 400 s to live.
- Agents: `Skipper` was up at `b1`, with a timeout of 30 s.
- Obstacles: `b2` and then `b1` reported the shared buoy `Grün_2`, for an hour.

`ahead` had reported one obstacle for a minute and one for an hour, and then its clock was set back by two hours. `gate`
had a persistent client `panel` at each port, and a retained value that stays among amqtt's clients.
"""

import asyncio
from contextlib import closing

import pytest

import flockmq
from bench.common.archives import unpack
from flockmq.features.learning.examples import ExampleFolder
from flockmq_broker.storage.store.state_store import Store
from tests.agent.fleet.network.embedded_amqtt.devices import client_at
from tests.support.paths import DATA
from tests.support.waiting import until

CELLS = {"1,1": {"depth_m": 4}, "2,1": {"depth_m": 9}, "4,1": {"depth_m": 7}}


@pytest.fixture
def folders(tmp_path):
    unpack((DATA / "release-0.10.0" / "folders.tar.gz").read_bytes(), tmp_path)
    return tmp_path


async def merged(device, name):
    """Return a merged value as a new subscriber gets it a second later."""
    await asyncio.sleep(1)
    return (await anext(device.messages(f"local/flockmq/{name}"))).json()


@pytest.mark.virtual_time
@pytest.mark.parametrize("name", ["b1", "b2"])
async def test_records_resets_and_typed_names_are_those_of_both_devices(folders, name):
    async with flockmq.Device(folders / f"{name}.toml") as boat:
        assert await merged(boat, "count/Markers") == 29
        assert await merged(boat, "set/Vet_1") == ["Liesl", "Zenzi"]
        assert (boat.records("cells"), boat.records("old")) == (CELLS, {})


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_records_and_agents_keep_their_lifetimes(folders):
    async with flockmq.Device(folders / "b1.toml") as boat:
        await asyncio.sleep(20)
        assert await merged(boat, "agents") == {"b1/Skipper": "up"}
        await asyncio.sleep(70)
        assert await merged(boat, "agents") == {"b1/Skipper": "lost"}
        assert boat.records("Ziele")["Wrack"]["priority"] == 5
        await asyncio.sleep(30)
        assert boat.records("Ziele") == {}


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_operations_go_on_and_a_shared_obstacle_is_one_object(folders):
    async with flockmq.Device(folders / "b1.toml") as b1, flockmq.Device(folders / "b2.toml") as b2:
        b2.node.dial(flockmq.Neighbour("b1", "127.0.0.1", b1.port))
        await until(lambda: len(b2.world.snapshot().obstacles) == 2, "both reports")
        (buoy,) = await merged(b2, "obstacles")
        assert (buoy["id"], buoy["x_m"], buoy["radius_m"]) == ("Grün_2", 4, 2)
        await b1.remove_obstacle("Grün_2")
        await b1.set_count("Markers", 5)
        await b1.clear_table("cells")
        assert await merged(b2, "obstacles") == []
        assert (await merged(b2, "count/Markers"), b2.records("cells")) == (5, {})


@pytest.mark.virtual_time
async def test_obstacles_expire_by_their_stored_times_and_not_by_their_stamps(folders):
    async with flockmq.Device(folders / "ahead.toml") as device:
        assert [each["id"] for each in await merged(device, "obstacles")] == ["lasting"]


def test_expiries_and_the_synchronised_offset_are_restored(folders):
    with closing(Store(folders / "state" / "ahead")) as store:
        restored = store.boot()
    assert len(restored.own_expiries) >= 2
    assert restored.synchronised_offset_ms == restored.clock_run.offset_ms


@pytest.mark.slow
async def test_each_port_keeps_its_sessions_and_values(folders):
    panel = {"client_id": "panel", "clean": False}
    async with (
        flockmq.Device(folders / "gate.toml") as gate,
        client_at(gate, **panel) as at_amqtt,
        client_at(gate, port=gate.port, **panel) as at_own_port,
        client_at(gate, "private/#", client_id="new") as new,
    ):
        await until(lambda: at_amqtt.got and at_own_port.got and new.got, "the messages")
    assert [each[:2] for each in at_amqtt.got] == [("job/amqtt", b"waits")]
    assert [each[:2] for each in at_own_port.got] == [("job/own", b"waits")]
    assert new.payloads("private/note") == [b"kept"]


def test_lessons_may_enter_a_refit(folders):
    folder = ExampleFolder(folders / "lessons")
    (lesson,) = folder.load()
    assert (lesson.label, lesson.for_refits) == ("fox", True)
    assert [each.mean() for each in folder.read(lesson)] == [0, 1, 2]
