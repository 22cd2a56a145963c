"""A write that stalls delays no command, fallback or stop, and lets nothing out that a kill must not repeat."""

import asyncio
import shutil
from types import SimpleNamespace

import pytest

from flockmq_broker.mesh.tables import write_barrier
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.user_properties.alert import AlertMark
from flockmq_broker.node.turn import FALLBACK_PASSES
from flockmq_broker.storage.store import commits
from flockmq_broker.storage.store.commits import Durability
from tests.broker.node.fleet import Listener, chain, start
from tests.broker.server.clients.harness import client
from tests.broker.storage.store.state import boot
from tests.support.power import StallingDisk
from tests.support.waiting import until

HOUR_MS = 3_600_000
POSE = "flock/v1/home/sensor/a/pose"


@pytest.fixture
async def row(tmp_path, monkeypatch):
    """Three nodes in a row that have carried a pose. The disk of the middle one can stall."""
    disk = StallingDisk(monkeypatch, tmp_path / "b")
    async with chain(tmp_path) as (a, b, c):
        row = SimpleNamespace(a=a, b=b, c=c, disk=disk, at_b=Listener(b), at_c=Listener(c))
        await pass_pose(row)
        yield row
        disk.resume()
    assert not b.statistics().defects


async def pass_pose(row):
    """Send a pose through the row. It overtakes nothing that is free to go."""
    count = len(row.at_c.payloads(POSE))
    await row.a.publish(POSE, b"{}")
    await until(lambda: len(row.at_c.payloads(POSE)) > count, "the pose")


async def stall(row):
    """Stall the write of a message at QoS 2 from a."""
    await row.b.committed()
    row.disk.stall()
    await row.a.publish("data", b"1", qos=2)
    await pass_pose(row)
    assert row.b._commits.is_stalled


def client_of(node, **options):
    return client(SimpleNamespace(broker=node), "x", **options)


@pytest.mark.slow
@pytest.mark.parametrize("publisher", ["a", "b"])
@pytest.mark.parametrize(("clean", "qos"), [(True, 0), (True, 1), (False, 0), (False, 1)])
async def test_command_and_fallback_pass_while_qos_2_waits(row, publisher, clean, qos):
    async with client_of(row.b, clean=clean) as drive:
        await drive.subscribe("speed", qos)
        await drive.subscribe("data", qos)
        await stall(row)
        await row.b.publish("data", b"2")
        getattr(row, publisher).leased_topics.publish("speed", b"go", HOUR_MS, b"stop")
        assert await drive.take(1) == [b"go"]
        await until(lambda: row.at_c.payloads("speed") == [b"go"], "the command behind b")
        getattr(row, publisher).leased_topics.publish("speed", b"go", 300, b"stop")
        while (got := await drive.take(1)) != [b"stop"]:
            assert got == [b"go"]
        await until(lambda: b"stop" in row.at_b.payloads("speed"), "the program's fallback")
        assert not row.at_b.payloads("data")
        row.disk.resume()
        assert await drive.take(2) == [b"1", b"2"]
        assert row.at_b.payloads("data") == [b"1", b"2"]


@pytest.mark.slow_cases
@pytest.mark.parametrize("button", ["a", "b"])
@pytest.mark.parametrize("clean", [True, False])
async def test_stop_button_at_qos_1_passes_and_holds_up_no_command(row, button, clean):
    async with client_of(row.b, clean=clean) as drive:
        await drive.subscribe("speed", 1)
        await drive.subscribe("data", 1)
        row.b.leased_topics.publish("speed", b"go", HOUR_MS, b"stop")
        assert await drive.take(1) == [b"go"]
        await stall(row)
        getattr(row, button).publish_nowait("speed", b"button", qos=1)
        await until(lambda: b"button" in row.at_b.payloads("speed"), "the button")
        row.b.leased_topics.publish("speed", b"stop", HOUR_MS, b"stop")
        assert await drive.take(2) == [b"button", b"stop"]
        row.disk.resume()
        assert await drive.take(1) == [b"1"]
        await until(lambda: not row.b._commits.is_stalled, "the end of the stall")
        await drive.quiet()


@pytest.mark.slow_cases
@pytest.mark.parametrize("publisher", ["a", "b"])
@pytest.mark.parametrize("is_first", [True, False])
@pytest.mark.parametrize(
    ("is_rule", "clean", "qos"), [(False, True, 1), (False, False, 0), (True, False, 1)]
)
async def test_stop_at_qos_1_passes_on_its_own_topic(row, publisher, is_first, is_rule, clean, qos):
    mark = AlertMark("near-1", publisher, "a", "floor", "on", 0).encoded() if is_rule else b""
    async with client_of(row.b, clean=clean) as drive:
        await drive.subscribe("pause", qos)
        await drive.subscribe("data", qos)
        if is_first:
            await row.b.committed()
            row.disk.stall()
        else:
            await stall(row)
        getattr(row, publisher).publish_nowait("pause", b"stop", qos=1, properties=mark)
        assert await drive.take(1) == [b"stop"]
        await until(lambda: row.at_b.payloads("pause"), "the program's stop")
        assert row.b._commits.is_stalled
        row.disk.resume()
        assert is_first or await drive.take(1) == [b"1"]
        await until(lambda: not row.b._commits.is_stalled, "the end of the stall")
        await drive.quiet()
        assert row.at_b.payloads("pause") == [b"stop"]


@pytest.mark.parametrize(("clean", "qos"), [(True, 2), (False, 1)])
async def test_message_of_a_rule_overtakes_nothing_on_its_topic(row, clean, qos):
    mark = AlertMark("near-1", "a", "a", "floor", "on", 0).encoded()
    async with client_of(row.b, clean=clean) as drive:
        await drive.subscribe("pause", 1)
        await stall(row)
        row.a.publish_nowait("pause", b"go", qos=qos)
        await pass_pose(row)
        row.a.publish_nowait("pause", b"stop", qos=1, properties=mark)
        await pass_pose(row)
        await drive.quiet()
        row.disk.resume()
        assert await drive.take(2) == [b"go", b"stop"]


async def test_world_gets_messages_while_the_disk_is_stalled(row):
    got = []
    row.b.subscribe(got.extend, prefixes=("data",), waits_for_disk=False)
    await stall(row)
    assert len(got) == 1
    row.disk.resume()
    await until(lambda: row.at_b.payloads("data"), "the message")
    assert len(got) == 1


async def test_each_message_waits_only_for_its_own_write(row):
    await stall(row)
    await row.a.publish("data", b"2", qos=2)
    await pass_pose(row)
    for count in (1, 2):
        turn = row.b._commits.turn
        row.disk.resume(writes=1)
        await until(lambda turn=turn: row.b._commits.written >= turn, "the write")
        assert len(row.at_b.payloads("data")) == count


@pytest.mark.parametrize("is_first", [True, False])
async def test_neighbours_get_qos_2_only_when_it_is_stored(row, is_first):
    if is_first:
        row.disk.stall()
    else:
        await stall(row)
    row.b.publish_nowait("once", b"1", qos=2, retained=True)
    await pass_pose(row)
    row.b.publish_nowait("once", b"2", qos=1)
    await pass_pose(row)
    assert not row.at_c.payloads("once")
    row.disk.resume()
    await until(lambda: row.at_c.payloads("once") == [b"1", b"2"], "both messages")


async def test_origin_is_not_told_that_an_unwritten_message_is_passed_on(row):
    await stall(row)
    for _ in range(3):
        assert not row.a.replication.is_replicated()
        await pass_pose(row)
    row.disk.resume()
    await until(row.a.replication.is_replicated, "the digest")


@pytest.mark.parametrize("durability", Durability)
@pytest.mark.parametrize("fails", [False, True])
async def test_publishes_are_acknowledged_when_they_are_stored(
    tmp_path, monkeypatch, durability, fails
):
    disk = StallingDisk(monkeypatch, tmp_path / "a")
    node = await start("a", tmp_path, durability=durability)
    node.leased_topics.publish("speed", b"go", HOUR_MS, b"stop")
    async with client_of(node) as sender:
        disk.stall()
        for number in (1, 2):
            sender.send(
                packets.encode_publish(f"t{number}", b"x", 1, packet_id=number, retained=True)
            )
            assert not await sender.rest()
        if fails:
            disk.room = 0
            disk.resume()
            await until(lambda: node.statistics().commits_failed, "the failure")
            assert not await sender.rest()
        disk.room = None
        disk.resume()
        node.request_flush()
        await sender.expect(packets.PUBACK, b"\0\1")
        await sender.expect(packets.PUBACK, b"\0\2")
        shutil.copytree(tmp_path / "a", tmp_path / "killed")
    await node.stop()
    assert {"t1", "t2"} <= set(dict(boot(tmp_path / "killed").retained))


async def test_stop_waits_for_the_write_and_delivers_what_was_held(tmp_path, monkeypatch):
    disk = StallingDisk(monkeypatch, tmp_path)
    node = await start("a", tmp_path)
    here = Listener(node)
    node.leased_topics.publish("speed", b"go", HOUR_MS, b"stop")
    disk.stall()
    for payload in (b"1", b"2"):
        node.publish_nowait("data", payload, qos=2)
        await node.publish(POSE, b"{}")
    asyncio.get_running_loop().call_soon(disk.resume)
    await node.stop()
    assert here.payloads("data") == [b"1", b"2"]
    assert len(boot(tmp_path / "a").own) == 2


async def test_lasting_stall_is_a_problem(row, monkeypatch):
    monkeypatch.setattr(commits, "STALL_PROBLEM_S", 0)
    await stall(row)
    assert "the disk is stalled" in row.b.statistics().store_problem
    row.disk.resume()
    await until(lambda: not row.b.statistics().store_problem, "its end")


@pytest.mark.slow_cases
@pytest.mark.parametrize("owner", ["a", "b"])
@pytest.mark.parametrize(("is_exclusive", "last"), [(False, b"crawl"), (True, b"stop")])
async def test_full_barrier_ends_all_leases_and_then_blocks(
    row, monkeypatch, owner, is_exclusive, last
):
    monkeypatch.setattr(write_barrier, "HELD_BYTES_MAX", 10_000)
    thread, before_block = row.b._commits._writer, []
    wait = thread.wait

    def resume_if_blocking(timeout_s):
        if timeout_s is None:
            before_block.extend(row.at_b.payloads("speed") + row.at_b.payloads("data"))
            row.disk.resume()
        return wait(timeout_s)

    monkeypatch.setattr(thread, "wait", resume_if_blocking)
    node = getattr(row, owner)
    node.leased_topics.own("speed", is_exclusive=is_exclusive)
    node.leased_topics.publish("speed", b"stop", HOUR_MS, b"stop")
    node.leased_topics.publish("speed", b"go", HOUR_MS, b"crawl")
    await until(lambda: b"go" in row.at_b.payloads("speed"), "the command")
    await stall(row)
    await row.a.publish("data", bytes(10_000), qos=1)
    await until(lambda: len(row.at_b.payloads("data")) == 2, "both messages")
    assert before_block[-2:] == [b"go", last]


async def test_flushes_at_a_full_barrier_do_not_multiply(row, monkeypatch):
    """Each flush that delivers the fallbacks finds the barrier full again."""
    monkeypatch.setattr(write_barrier, "HELD_BYTES_MAX", 10_000)
    await stall(row)
    thread, polls = row.b._commits._writer, []
    wait = thread.wait

    def resume_if_blocking(timeout_s):
        if timeout_s is None:
            row.disk.resume()
        elif row.b._mesh.barrier.is_full(0, 0):
            polls.append(timeout_s)  # each flush asks once whether the write has ended
        return wait(timeout_s)

    monkeypatch.setattr(thread, "wait", resume_if_blocking)
    await row.a.publish("data", bytes(10_000), qos=1)
    await until(lambda: len(row.at_b.payloads("data")) == 2, "both messages")
    assert 0 < len(polls) < 4 * FALLBACK_PASSES


async def test_only_reliable_and_held_messages_fill_the_barrier(row):
    await stall(row)
    counted = []
    row.b._mesh.barrier.count = counted.append
    for topic, qos in ("fresh", 0), ("kept", 1), ("data", 0):
        row.a.publish_nowait(topic, bytes(100), qos=qos)
        await pass_pose(row)
    row.b.publish_nowait("local/own", bytes(100), qos=1)
    await pass_pose(row)
    await until(lambda: len(counted) >= 3, "the messages")
    assert sorted(counted) == [0, len("kept") + 100, len("data") + 100]
