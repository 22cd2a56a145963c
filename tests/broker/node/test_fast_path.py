"""Latest values are sent before the books are kept."""

import asyncio
from types import SimpleNamespace

import pytest

from flockmq_broker.node import fast_path
from tests.broker.node.fleet import Listener, chain
from tests.support.waiting import until

pytestmark = [pytest.mark.virtual_time, pytest.mark.interpreted]

REPORT = "flock/v1/home/tracks/a/camera"
SCAN = b'{"frame":"map","ttl_ms":2500,"period_ms":100}'


@pytest.fixture
async def row(tmp_path):
    """Three nodes in a row. `steps` has the middle one's deliveries, the callbacks that these wake, and its commits."""
    async with chain(tmp_path) as (a, b, c):
        await asyncio.sleep(3.3)
        steps, commit = [], b._commits.commit

        def on_messages(batch):
            steps.extend(each.topic for each in batch)
            asyncio.get_running_loop().call_soon(steps.append, "woken")

        b.subscribe(on_messages, takes_samples=True)
        b._commits.commit = lambda *what, **how: steps.append("commit") or commit(*what, **how)
        yield SimpleNamespace(a=a, b=b, c=c, steps=steps)


async def relay_report(row):
    arrived = asyncio.Event()
    row.c.subscribe(lambda _: arrived.set(), prefixes=(REPORT,))
    row.a.publish_nowait(REPORT, SCAN)
    await arrived.wait()


async def test_reader_and_the_task_that_it_wakes_run_before_the_commit(row):
    row.b.add_reader(REPORT.__eq__)
    await relay_report(row)
    await until(lambda: "commit" in row.steps, "the commit")
    assert row.steps[:3] == [REPORT, "woken", "commit"]


async def test_own_report_is_delivered_before_the_commit_too(row):
    row.b.add_reader(lambda _: True)
    row.b.publish_nowait(own := REPORT.replace("/a/", "/b/"), SCAN)
    row.b.send_now()
    await until(lambda: "commit" in row.steps, "the commit")
    assert row.steps[:3] == [own, "woken", "commit"]


async def test_relay_forwards_each_report_at_once_and_keeps_its_books_later(row, monkeypatch):
    monkeypatch.setattr(fast_path, "POSTPONE_S", 0.05)
    row.b.add_reader(REPORT.__eq__, can_wait=True)
    await relay_report(row)
    await relay_report(row)
    assert not row.steps
    await asyncio.sleep(0.05)
    assert row.steps[:3] == ["commit", REPORT, REPORT]


async def test_reliable_message_ends_a_postponement_and_follows_its_commit(row, monkeypatch):
    monkeypatch.setattr(fast_path, "POSTPONE_S", 3_600)
    await relay_report(row)
    row.a.publish_nowait("order", b"1", qos=1)
    await asyncio.sleep(0.02)
    assert row.steps[:4] == [REPORT, "woken", "commit", "order"]


async def test_report_does_not_take_a_message_at_qos_2_past_the_disk(row):
    send_frames = row.b.links.send_frames
    row.b.links.send_frames = lambda now_ns: row.steps.append("send") or send_frames(now_ns)
    row.b.publish_nowait("order", b"1", qos=2)
    row.b.publish_nowait(REPORT.replace("/a/", "/b/"), SCAN)
    row.b.send_now()
    assert row.steps[:2] == ["commit", "send"]


async def test_sensors_that_take_turns_cannot_put_the_commit_off(row):
    Listener(row.b)

    async def scan(sensor):
        for _ in range(10):
            row.b.publish_nowait(f"flock/v1/home/tracks/b/{sensor}", SCAN)
            row.b.send_now()
            await asyncio.sleep(0)

    await asyncio.gather(scan("front"), scan("rear"))
    assert row.steps.count("commit") >= 5


async def test_busy_device_delivers_at_once_and_still_batches_its_commits(row):
    Listener(row.b)
    row.b._schedule.pauses = True
    for _ in range(3):
        row.b.publish_nowait(own := REPORT.replace("/a/", "/b/"), SCAN)
        row.b.send_now()
        await asyncio.sleep(0)
    assert row.steps == [own, "woken"] * 3
