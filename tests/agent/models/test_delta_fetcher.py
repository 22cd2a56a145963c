"""Fetching by delta between real nodes: how much is sent, and when the full file is fetched."""

import asyncio
import threading
from random import Random

import pytest

from flockmq_agent.models.file_digests import FileDigests, digests_of
from flockmq_agent.models.manifest import Delta
from flockmq_agent.models.transfer import delta_fetcher as fetch_module
from flockmq_agent.models.transfer.delta import apply_delta, make_delta
from flockmq_agent.models.transfer.delta_fetcher import DeltaFetcher
from tests.agent.models.members import members
from tests.support.waiting import DEADLINE_S, until

BASE = Random(1).randbytes(600_000)
LAYER = bytes((byte + 1) & 255 for byte in BASE[200_000:260_000])
TARGET = BASE[:200_000] + LAYER + BASE[260_000:]
DELTA = make_delta(BASE, TARGET)
FULL = digests_of(TARGET)


def uploaded(member, data):
    return member.transfers.uploaded.get(digests_of(data).sha256, 0)


def offer(delta=DELTA, base=None):
    return Delta(
        base=base or digests_of(BASE).sha256, target=FULL.sha256, content=digests_of(delta)
    )


async def fetch_by(fleet, *offers, at="b"):
    """Fetch the target on a device, and return the results of its deltas."""
    member = fleet[at]
    fetcher = DeltaFetcher(member.transfers, member.store)
    async with asyncio.timeout(DEADLINE_S):
        await fetcher.fetch(FULL, offers)
    assert member.store.read(FULL.sha256) == TARGET
    assert member.store.content(FULL.sha256) == FULL
    return fetcher.report()


@pytest.mark.slow
async def test_only_the_delta_is_fetched_if_the_base_is_present(tmp_path):
    async with members(tmp_path, ["ab", "bc"]) as fleet:
        for data in (TARGET, DELTA):
            fleet["a"].store.add(data)
        for name in "bc":
            fleet[name].store.add(BASE)
        for name in "bc":
            reported = await fetch_by(fleet, offer(), at=name)
            assert reported.applied == 1
            assert reported.saved_bytes == len(TARGET) - len(DELTA)
            assert reported.failed == {}
        for name in "ab":
            assert uploaded(fleet[name], TARGET) == 0
            assert uploaded(fleet[name], DELTA) == len(DELTA) < 0.1 * len(TARGET)


@pytest.mark.slow
async def test_full_file_is_fetched_without_the_base(tmp_path):
    async with members(tmp_path, ["ab"]) as fleet:
        for data in (TARGET, DELTA):
            fleet["a"].store.add(data)
        reported = await fetch_by(fleet, offer())
        assert (reported.applied, reported.failed) == (0, {"no base": 1})
        assert uploaded(fleet["a"], DELTA) == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("how", "reason"),
    [
        ("nobody-has-it", "delta"),
        ("junk", "delta"),
        ("another-target", "delta"),
        ("base-decayed", "digest"),
    ],
)
async def test_full_file_is_fetched_after_a_failed_delta(tmp_path, monkeypatch, how, reason):
    delta = DELTA
    if how == "nobody-has-it":
        monkeypatch.setattr(fetch_module, "STALE_S", 0.5)
    elif how == "junk":
        delta = b"junk"
    elif how == "another-target":
        delta = make_delta(BASE, BASE[:-1] + b"x")

    async with members(tmp_path, ["ab"]) as fleet:
        fleet["a"].store.add(TARGET)
        if how != "nobody-has-it":
            fleet["a"].store.add(delta)
        base = fleet["b"].store.add(BASE).sha256
        if how == "base-decayed":
            (tmp_path / "models-b" / base).write_bytes(bytes(len(BASE)))
        reported = await fetch_by(fleet, offer(delta, base))
        assert (reported.applied, reported.failed) == (0, {reason: 1})
        assert digests_of(BASE).sha256[:12] in reported.last_failure
        assert uploaded(fleet["a"], TARGET) >= len(LAYER)
        assert fleet["b"].store.holds(base) == (how != "base-decayed")


async def test_cancelled_fetch_waits_until_the_delta_is_applied(tmp_path, monkeypatch):
    """Otherwise the next fetch of the file would write to it at the same time."""
    entered, released = threading.Event(), threading.Event()

    def slowly(delta, base):
        entered.set()
        assert released.wait(DEADLINE_S)
        return apply_delta(delta, base)

    monkeypatch.setattr(fetch_module, "apply_delta", slowly)

    async with members(tmp_path, ["ab"]) as fleet:
        fleet["a"].store.add(DELTA)
        fleet["b"].store.add(BASE)
        fetcher = DeltaFetcher(fleet["b"].transfers, fleet["b"].store)
        fetching = asyncio.create_task(fetcher.fetch(FULL, [offer()]))
        await until(entered.is_set, "it is applied")
        fetching.cancel()
        for _ in range(100):
            await asyncio.sleep(0)
        assert not fetching.done()
        released.set()
        await asyncio.gather(fetching, return_exceptions=True)
        assert fetching.cancelled()
        assert fleet["b"].store.holds(FULL.sha256)


async def test_stored_file_is_not_fetched(tmp_path):
    async with members(tmp_path, ["ab"]) as fleet:
        fleet["b"].store.add(TARGET)
        await fetch_by(fleet, offer())
        assert "unicast_sent" not in fleet["b"].node.statistics().mesh.counters


async def test_delta_for_another_file_is_ignored(tmp_path):
    async with members(tmp_path, ["ab"]) as fleet:
        fleet["a"].store.add(TARGET)
        fleet["b"].store.add(BASE)
        other = Delta(base=digests_of(BASE).sha256, target="0" * 64, content=digests_of(DELTA))
        reported = await fetch_by(fleet, other)
        assert (reported.applied, reported.failed) == (0, {})


async def test_full_file_is_fetched_if_the_deltas_result_has_another_size(tmp_path):
    target = BASE[:-1] + bytes([BASE[-1] ^ 1])
    delta = make_delta(BASE, target)
    output = digests_of(target[:300], 300)
    contradictory = FileDigests(
        digests_of(target).sha256, output.size_bytes, output.chunk_bytes, output.chunks
    )
    assert len(delta) < contradictory.size_bytes

    async with members(tmp_path, ["ab"]) as fleet:
        fleet["a"].store.add(delta)
        base = fleet["b"].store.add(BASE).sha256
        fetcher = DeltaFetcher(fleet["b"].transfers, fleet["b"].store)
        named = Delta(base=base, target=contradictory.sha256, content=digests_of(delta))
        fetching = asyncio.create_task(fetcher.fetch(contradictory, [named]))
        await until(lambda: fetcher.report().failed or fetching.done(), "a verdict")
        fetching.cancel()
        await asyncio.gather(fetching, return_exceptions=True)
        assert fetching.cancelled()
        assert fetcher.report().failed == {"delta": 1}
