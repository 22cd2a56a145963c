"""A fetch copies the chunks that the device's other files contain, and requests only the rest."""

import asyncio
import errno
import os
import time
from random import Random

import pytest

from flockmq_agent.models.errors import DiskFailed
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.limits import CHUNK_BYTES_MIN, FAR_NS
from flockmq_agent.models.transfer.transfers import Transfers
from tests.agent.models.members import SITE, members
from tests.support.waiting import DEADLINE_S, until

A, B, C, D = (Random(seed).randbytes(CHUNK_BYTES_MIN) for seed in range(4))
OLD, NEW = A + B + C, A + D + C


async def bytes_sent_for(fleet, data):
    """Let b fetch a file from a, and return how many of its bytes crossed the link."""
    content = fleet["a"].store.add(data)
    async with asyncio.timeout(DEADLINE_S):
        await fleet["b"].transfers.fetch(content)
    assert fleet["b"].store.read(content.sha256) == data
    return fleet["a"].transfers.uploaded.get(content.sha256, 0)


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("data", "sent_bytes"),
    [(NEW, len(D)), (OLD + b"more", 4), (A + B, 0), (C + A + A, 0), (b"x" + OLD, len(OLD) + 1)],
    ids=["changed", "longer", "shorter", "reordered", "shifted"],
)
async def test_only_unknown_chunks_are_sent(tmp_path, data, sent_bytes):
    async with members(tmp_path, ["ab"]) as fleet:
        fleet["b"].store.add(OLD)
        assert await bytes_sent_for(fleet, data) == sent_bytes


@pytest.mark.slow_cases
@pytest.mark.parametrize("fault", ["damaged", "deleted", "unreadable"])
async def test_chunks_of_a_faulty_file_are_fetched_instead(tmp_path, fault):
    async with members(tmp_path, ["ab"]) as fleet:
        path = tmp_path / "models-b" / fleet["b"].store.add(OLD).sha256
        path.unlink()
        if fault == "damaged":
            path.write_bytes(bytes(len(OLD)))
        elif fault == "unreadable":
            path.mkdir()
        assert await bytes_sent_for(fleet, NEW) == len(NEW)


async def test_failed_copy_is_reported_and_can_be_repeated(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    async with members(tmp_path, ["ab"]) as fleet:
        fleet["b"].store.add(OLD)
        with monkeypatch.context() as patch:
            patch.setattr(os, "pwrite", refuse)
            with pytest.raises(DiskFailed, match="No space left"):
                await fleet["b"].transfers.fetch(digests_of(NEW))
        assert await bytes_sent_for(fleet, NEW) == len(D)


async def test_reused_chunks_do_not_delay_the_search_for_distant_sources(tmp_path):
    async with members(tmp_path, ["ab"]) as fleet:
        device, content = fleet["b"], digests_of(NEW)
        device.store.add(OLD)
        transfers = Transfers(device.node, device.calls, device.store, SITE, lambda _: ["far"])
        for attempt in ("first", "resumed"):
            fetching = asyncio.create_task(transfers.fetch(content))
            await until(transfers.progress, "a fetch without a source")
            pull = transfers._pulls[content.sha256]
            transfers._add_distant_sources(pull, time.monotonic_ns() + FAR_NS)
            fetching.cancel()
            await asyncio.gather(fetching, return_exceptions=True)
            assert "far" in pull.puller.sources, attempt
        await transfers.close()
