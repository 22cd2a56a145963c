"""Versions that cannot be used: each is counted by its reason, and the running version continues."""

import asyncio
import errno
import os
import shutil
import time
from collections import Counter
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

import msgspec
import pytest

from flockmq_agent.core.interfaces.backend import ModelRejected
from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.results import WorkerLost
from flockmq_agent.models.errors import (
    ContentDamagedError,
    ContentStoreFullError,
    ContentTooLargeError,
    DiskFailed,
)
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.manifest import RolloutPolicy, Variant
from flockmq_agent.models.rollout import (
    canary_selection,
    status_reporter,
    trial_runner,
    version_fetcher,
)
from flockmq_agent.models.rollout import follower as follower_module
from flockmq_agent.models.transfer.partial_file import PartialFile
from flockmq_broker.security.identity.member import WallClockReading
from tests.agent.models.follow import (
    DENSE,
    OTHER,
    TOPIC,
    UNMET_CASES,
    Desk,
    FollowerHarness,
    begin,
    faulty,
    good,
    package,
    payload,
    running_follower,
    workers,
)
from tests.broker.security.identity.fleet import T_MS
from tests.support.waiting import until

WATCHED = RolloutPolicy(health_window_s=600, error_share_max=0.0)


async def refused(it, wanted, reason, state=None):
    """Check that a manifest is refused with this reason, and that the running version continues."""
    before = it.follower.refused[reason]
    it.follower.on_manifest(wanted)
    await until(lambda: it.follower.refused[reason] == before + 1, reason)
    await until(lambda: it.statuses[-1].refused.get(reason) == before + 1, "that it is told")
    assert it.statuses[-1].running == "1"
    assert state in {None, it.statuses[-1].state}
    decided = len(it.decided)
    await until(lambda: len(it.decided) > decided + 3, "decisions")
    assert it.follower.version_of(it.decided[-1].model.sha256) == "1"
    assert it.lost() == (0, 0)


@pytest.mark.slow
async def test_operators_mistakes_are_refused_with_the_reason(tmp_path, models):
    first, other = good(models), good(models, "2", OTHER)
    for_tpu = msgspec.structs.replace(
        other, variants=(Variant(kind=Kind.EDGETPU, content=digests_of(b"compiled")),)
    )

    async with running_follower(tmp_path, models) as it:
        await begin(it, first, 5)
        await refused(it, payload(other, 6, life_ms=-500), "expired", "refused")
        await refused(it, payload(other, 4), "lower counter", "refused")
        await refused(it, payload(for_tpu, 6), "no variant", "refused")
        await refused(it, b"{" * 300_000, "too large")
        await refused(it, b"nothing", "unreadable")
        it.follower.on_manifest(payload(other, 6))
        await it.wait_for_status("2", "active", "2")


async def test_newest_manifest_is_restored_when_an_older_one_takes_its_topic(tmp_path, models):
    newest = payload(good(models), 5)
    async with running_follower(tmp_path, models) as it:
        it.follower.on_manifest(newest)
        await it.wait_for_status("1", "active")
        it.follower.on_manifest(payload(good(models, "2", OTHER), 4))
        await until(lambda: it.put_back, "that it is put back")
        assert it.put_back == [newest]


@pytest.mark.slow
async def test_unsigned_manifests_are_refused_with_the_reason(tmp_path, models):
    desk = Desk(tmp_path / "fleet")
    first, other = good(models), good(models, "2", OTHER)

    async with running_follower(tmp_path, models, trust=desk.trust, now_ms=T_MS) as it:
        it.follower.on_manifest(desk.signed(first, 1))
        await it.wait_for_status("1", "active")
        await until(lambda: it.decided, "a decision")
        seal = desk.signed(other, 2)
        at = seal.index(b'"signature":"') + 20
        forged = seal[:at] + (b"A" if seal[at : at + 1] != b"A" else b"B") + seal[at + 1 :]
        await refused(it, forged, "wrong signature")
        await refused(it, payload(other, 2), "unsigned")
        it.follower.on_manifest(seal)
        await it.wait_for_status("2", "active", "2")


async def test_manifest_refused_before_it_is_retained_is_counted_and_reported(
    tmp_path, models, monkeypatch
):
    """No device retains such a manifest, so the follower does not receive it."""
    monkeypatch.setattr(status_reporter, "STATUS_INTERVAL_S", 0.01)
    desk = Desk(tmp_path / "fleet")
    first = good(models)

    async with running_follower(tmp_path, models, trust=desk.trust, now_ms=T_MS) as it:
        it.follower.on_manifest(desk.signed(first, 1))
        await it.wait_for_status("1", "active")
        desk.trust.accepts("flock/v1/town/model/other", b"", 9)
        for _ in range(2):
            assert not desk.trust.accepts(TOPIC, payload(first, 9), 9)
        await until(lambda: it.status.refused == {"unsigned": 2}, "that it is told")
        assert (it.status.version, it.status.state, it.status.running) == ("1", "active", "1")
        assert "without a valid operator signature" in it.follower.last_refused


@pytest.mark.slow
async def test_failed_fetch_is_reported_with_the_reason_and_retried(tmp_path, models, monkeypatch):
    monkeypatch.setattr(version_fetcher, "FETCH_RETRY_S", 0.05)
    first = good(models)
    missing = (Variant(kind=Kind.TFLITE, content=digests_of(b"nobody has this yet" * 99)),)
    lost = msgspec.structs.replace(first, version="2", variants=missing)

    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
        it.follower.on_manifest(payload(lost, 2))
        assert "bytes from other devices" in (await it.wait_for_status("2", "missing", "1")).reason
        for error in (
            ContentTooLargeError("x"),
            ContentStoreFullError("x"),
            DiskFailed("x"),
            ContentDamagedError("x"),
        ):
            it.neighbours.error = error
            it.follower.on_manifest(payload(lost, 3 + it.follower.refused.total()))
            reason = error.reason
            await until(lambda r=reason: it.follower.refused[r] > 2, reason)
            assert it.status.state == "missing"
            assert it.status.running == "1"
        it.neighbours.error = None
        it.follower.on_manifest(payload(good(models, "3", OTHER), 10_000))
        await it.wait_for_status("3", "active", "3")
        assert it.lost() == (0, 0)


@pytest.mark.slow
async def test_manifest_that_cannot_be_stored_is_retried(tmp_path, models, monkeypatch):
    monkeypatch.setattr(follower_module, "FETCH_RETRY_S", 0.05)
    first, second = good(models), good(models, "2", OTHER)

    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
        with monkeypatch.context() as full:
            full.setattr(it.memory._file._file, "path", tmp_path / "nowhere" / "manifests.json")
            it.follower.on_manifest(payload(second, 2))
            await it.wait_for_status("2", "refused", "1")
            await until(lambda: it.follower.refused["not stored"] > 1, "another try")
        await it.wait_for_status("2", "active", "2")


@pytest.mark.slow
async def test_manifest_that_only_a_wrong_clock_made_expired_is_checked_again(
    tmp_path, models, monkeypatch
):
    monkeypatch.setattr(follower_module, "FETCH_RETRY_S", 0.05)
    asked = []

    def wrong():
        asked.append(1)
        return WallClockReading(time.time_ns() // 1_000_000 + 700_000, synchronised=False)

    async with running_follower(tmp_path, models) as it:
        await begin(it, good(models))
        with monkeypatch.context() as patch:
            patch.setattr(it.follower._acceptance, "_moment", wrong)
            await refused(it, payload(good(models, "2", OTHER), 2), "expired", "refused")
            await until(lambda: len(asked) > 3, "that it is asked again")
            assert it.follower.refused["expired"] == 1
        await it.wait_for_status("2", "active", "2")


async def test_damaged_last_good_version_is_fetched_again(tmp_path, models):
    first = good(models)

    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
    path = tmp_path / "models-store" / first.variants[0].content.sha256
    damaged = bytearray(path.read_bytes())
    damaged[100] ^= 1
    path.write_bytes(damaged)
    async with running_follower(tmp_path, models) as it:
        with_neighbours(it, DENSE)
        status = await it.wait_for_status("1", "active", "1")
        assert status.refused == {"decayed": 1}
        assert path.read_bytes() == DENSE


@asynccontextmanager
async def beginning_late(tmp_path, models, monkeypatch):
    """Run a follower whose last good file is damaged, while the current version is known to be bad.

    Yields the follower, and a function that makes the files available from a neighbour.
    """
    monkeypatch.setattr(follower_module, "START_TIMEOUT_S", 0.2)
    first, second = good(models), good(models, "2", OTHER, cases=UNMET_CASES)
    stands = payload(second, 2)
    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
        it.follower.on_manifest(stands)
        await it.wait_for_status("2", "failed", "1")
    path = tmp_path / "models-store" / first.variants[0].content.sha256
    path.write_bytes(bytes(len(DENSE)))
    shutil.rmtree(models / "occupancy-1")
    async with running_follower(tmp_path, models) as it:
        back = asyncio.Event()

        async def fetch(content):
            if not it.store.holds(content.sha256):
                await back.wait()
                await asyncio.to_thread(it.store.add, DENSE, content.chunk_bytes)

        it.neighbours.fetch = fetch
        it.follower.on_manifest(stands)
        assert (await it.wait_for_status("2", "failed", None)).refused["decayed"] == 1
        yield it, back.set


@pytest.mark.slow
async def test_last_good_version_runs_once_its_files_arrive(tmp_path, models, monkeypatch):
    async with beginning_late(tmp_path, models, monkeypatch) as (it, come_back):
        come_back()
        await it.wait_for_status("2", "failed", "1")
        await until(lambda: it.decided, "a decision")


@pytest.mark.slow
async def test_last_good_version_runs_while_a_newer_one_waits_for_canaries(
    tmp_path, models, monkeypatch
):
    monkeypatch.setattr(canary_selection, "SETTLE_NS", 600_000_000_000)
    third = good(models, "3", OTHER, rollout=RolloutPolicy(canary_share=0.01))

    async with beginning_late(tmp_path, models, monkeypatch) as (it, come_back):
        it.follower.on_manifest(payload(third, 3))
        await it.wait_for_status("3", "waiting", None)
        come_back()
        await it.wait_for_status("3", "waiting", "1")
        await until(lambda: it.decided, "a decision")


@pytest.mark.slow
async def test_last_good_version_runs_after_a_newer_one_was_rolled_back(
    tmp_path, models, faults, monkeypatch
):
    third = package(models, "3", faulty("later"), OTHER, rollout=WATCHED)

    async with beginning_late(tmp_path, models, monkeypatch) as (it, come_back):
        it.follower.on_manifest(payload(third, 3))
        await it.wait_for_status("3", "watched", "3")
        come_back()
        (faults / "fail").touch()
        await it.wait_for_status("3", "rolled-back", "1")
        decided = len(it.decided)
        it.loop.submit_nowait(time.monotonic_ns())  # the last reading was lost
        await until(lambda: len(it.decided) > decided, "a decision")


@pytest.mark.slow
async def test_last_good_version_does_not_replace_one_that_was_faster(
    tmp_path, models, monkeypatch
):
    third = good(models, "3", OTHER, rollout=WATCHED)

    async with beginning_late(tmp_path, models, monkeypatch) as (it, come_back):
        loaded, go, prepare = asyncio.Event(), asyncio.Event(), it.client.prepare

        async def slowly(files, *others):
            version = await prepare(files, *others)
            if files[Kind.TFLITE].data == DENSE:
                loaded.set()
                await go.wait()
            return version

        monkeypatch.setattr(it.client, "prepare", slowly)
        come_back()
        await until(loaded.is_set, "that it is loaded")
        it.follower.on_manifest(payload(third, 3))
        await it.wait_for_status("3", "watched", "3")
        go.set()
        await until(lambda: len(workers(it)) == 1, "the other one's worker ends")
        assert it.follower.active.manifest.version == "3"


@pytest.mark.slow
async def test_last_good_version_that_does_not_load_is_tried_once(tmp_path, models, monkeypatch):
    third = good(models, "3", DENSE + b"-")

    async def rejects(*_):
        raise ModelRejected("as the test says")

    async with beginning_late(tmp_path, models, monkeypatch) as (it, come_back):
        with monkeypatch.context() as patch:
            patch.setattr(it.client, "prepare", rejects)
            come_back()
            await until(lambda: it.status.refused.get("does not load"), "that it is told")
            assert (it.status.version, it.status.state) == ("2", "failed")
        it.follower.on_manifest(payload(third, 3))
        await it.wait_for_status("3", "active", "3")
        assert it.status.refused["does not load"] == 1


@pytest.mark.slow
async def test_last_good_version_is_retried_if_no_worker_starts(tmp_path, models, monkeypatch):
    monkeypatch.setattr(trial_runner, "WORKER_RETRY_S", 0.05)
    monkeypatch.setattr(FailoverClient, "prepare", prepare := Refusing(FailoverClient.prepare))

    async with beginning_late(tmp_path, models, monkeypatch) as (it, come_back):
        prepare.times = 3
        come_back()
        await it.wait_for_status("2", "failed", "1")
        assert prepare.times == 0


class Refusing:
    """Raises WorkerLost this many times, and then runs the step."""

    def __init__(self, step):
        self.times = 0
        self._step = step

    def __get__(self, client, _):
        return partial(self, client)

    async def __call__(self, *arguments):
        if self.times:
            self.times -= 1
            raise WorkerLost("as the test says")
        return await self._step(*arguments)


def with_neighbours(it, data):
    """Give the follower neighbours that have these files."""

    async def fetch(content):
        if not it.store.holds(content.sha256):
            await asyncio.to_thread(it.store.add, data, content.chunk_bytes)

    it.neighbours.fetch = fetch


async def test_running_version_continues_when_the_disk_fills_up(tmp_path, models, monkeypatch):
    first = good(models)
    large = os.urandom(400_000)
    variants = (Variant(kind=Kind.TFLITE, content=digests_of(large)),)
    second = msgspec.structs.replace(first, version="2", variants=variants)
    written = []
    write = PartialFile.write

    def full(partial, index, data):
        written.append(index)
        if len(written) > 6:
            raise DiskFailed(os.strerror(errno.ENOSPC))
        write(partial, index, data)

    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
        with_neighbours(it, large)
        monkeypatch.setattr(PartialFile, "write", full)
        await refused(it, payload(second, 2), "disk", "missing")
        assert len(written) == 7


async def test_trial_is_recorded_only_once_there_is_a_worker(tmp_path, models, monkeypatch):
    """Each record wears the SD card."""
    monkeypatch.setattr(trial_runner, "WORKER_RETRY_S", 0.01)
    recorded = []

    async with running_follower(tmp_path, models) as it:
        start_trial = it.memory.start_trial

        def record(*trial):
            recorded.append(worker.times)
            return start_trial(*trial)

        monkeypatch.setattr(it.memory, "start_trial", record)
        monkeypatch.setattr(FailoverClient, "_worker", worker := Refusing(FailoverClient._worker))
        worker.times = 3
        it.follower.on_manifest(payload(good(models), 1))
        await it.wait_for_status("1", "active", "1")
    assert recorded == [0]


async def test_regular_checks_continue_after_an_unexpected_error(tmp_path, models, monkeypatch):
    """Such as a lack of threads, which ends by itself."""
    monkeypatch.setattr(follower_module, "FETCH_RETRY_S", 0.005)
    it = FollowerHarness(tmp_path, models)
    asked = Counter()

    def fail_once(what, result):
        asked[what] += 1
        if asked[what] == 1:
            raise RuntimeError("can't start new thread")
        return result

    async def fetch_compiled(_):
        return fail_once("files", {})

    follower = it.follower
    monkeypatch.setattr(follower._files, "fetch_compiled", fetch_compiled)
    monkeypatch.setattr(
        follower._acceptance, "has_expired", lambda _: fail_once("expired", result=True)
    )
    version = SimpleNamespace(compiled=None)
    follower._switcher._current = SimpleNamespace(accepted=object(), version=version)
    follower._expired = object()
    task = asyncio.create_task(follower.run())
    await until(lambda: min(asked["files"], asked["expired"]) > 1, "another check of each")
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
