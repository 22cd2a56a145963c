"""TimeSlices: when work continues after its slice was used up."""

import asyncio
from types import SimpleNamespace

import pytest

from flockmq_broker.server.transport import time_slices as module
from flockmq_broker.server.transport.time_slices import TimeSlices
from tests.support.waiting import DEADLINE_S


async def turns() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


def used_up(shared: list[object]) -> TimeSlices:
    slices = TimeSlices(1e-9, lambda: bool(shared))
    assert not slices.is_over()  # the first check starts it
    assert slices.is_over()
    return slices


@pytest.fixture
def long_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "SLICE_PAUSE_S", 1000.0)


@pytest.mark.usefixtures("long_pause")
async def test_deferred_work_continues_in_the_next_turn_if_the_loop_is_not_shared() -> None:
    slices, done = used_up([]), []
    slices.defer(lambda: done.append(1))
    await turns()
    assert done == [1]


@pytest.mark.usefixtures("long_pause")
async def test_deferred_work_waits_for_a_pause_if_the_loop_is_shared() -> None:
    slices, done = used_up(["neighbour"]), []
    slices.defer(lambda: done.append(1))
    await turns()
    assert slices.is_over()  # also for new work
    assert done == []


@pytest.mark.usefixtures("long_pause")
async def test_there_is_no_pause_without_deferred_work() -> None:
    slices = used_up(["neighbour"])
    await turns()
    assert not slices.is_over()


async def test_all_deferred_work_continues_after_the_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "SLICE_PAUSE_S", 0.0)
    slices, done = used_up(["neighbour"]), []
    gone_on = asyncio.Event()
    for number in range(3):
        slices.defer(lambda number=number: done.append(number))
    slices.defer(gone_on.set)
    async with asyncio.timeout(DEADLINE_S):
        await gone_on.wait()
    assert done == [0, 1, 2]


async def test_few_small_reads_do_not_start_a_slice() -> None:
    slices = TimeSlices(1e-9)
    assert not any(slices.is_over_for(100) for _ in range(3))
    await turns()
    assert not any(slices.is_over_for(100) for _ in range(2))
    assert not slices.is_over_for(100)  # the sixth read starts it, also over several turns
    assert slices.is_over_for(100)


async def test_many_small_reads_or_a_large_one_start_a_slice() -> None:
    for reads in ([2] * 8, [4096]):
        slices = TimeSlices(1e-9)
        assert not any(slices.is_over_for(read_bytes) for read_bytes in reads)
        assert slices.is_over_for(2)


@pytest.mark.parametrize(
    ("wall_ms", "cpu_ms", "is_over"),
    [
        (3, 3, True),
        (15, 1, False),
        (100, 9, False),
        (100, 11, True),
        (900, 21, True),
        (1_100, 1, True),
    ],
)
async def test_slice_counts_cpu_time_and_grows_with_the_wait(
    monkeypatch: pytest.MonkeyPatch, wall_ms: int, cpu_ms: int, *, is_over: bool
) -> None:
    clocks = SimpleNamespace(monotonic=lambda: 1.0, thread_time=lambda: 0.0)
    monkeypatch.setattr(module, "time", clocks)
    slices = TimeSlices(0.002)
    assert not slices.is_over()
    clocks.monotonic, clocks.thread_time = lambda: 1 + wall_ms / 1e3, lambda: cpu_ms / 1e3
    assert slices.is_over() is is_over


async def test_small_read_does_not_overtake_deferred_work() -> None:
    slices = used_up([])
    slices.defer(lambda: None)
    assert slices.is_over_for(2)
