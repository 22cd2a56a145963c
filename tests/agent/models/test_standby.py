"""Rollbacks to a version that is still loaded, with real workers and without a mesh."""

import asyncio
import os
import shutil
import signal
from pathlib import Path

import pytest
from msgspec.structs import replace

from flockmq.models.publishing.rollback import AT_ONCE
from flockmq_agent.core.signed_documents import deferred_writes
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.models.rollout import standby, trial_runner
from flockmq_broker.api.errors import SecretUnusable
from tests.agent.models.follow import (
    DENSE,
    OTHER,
    TOPIC,
    Desk,
    good,
    payload,
    running_follower,
    workers,
)
from tests.agent.models.manifests import manifest
from tests.broker.security.identity.fleet import T_MS
from tests.support.waiting import until


async def upgrade(it, models, sign=payload, window_s=0):
    """Run version 1 and then 2. Return the worker of version 1, and the manifest that rolls back to it."""
    first = good(models)
    second = good(models, "2", OTHER, rollout=RolloutPolicy(health_window_s=window_s))
    it.follower.on_manifest(sign(first, 1))
    await it.wait_for_status("1", "active")
    (worker,) = workers(it)
    it.follower.on_manifest(sign(second, 2))
    await it.wait_for_status("2", "watched" if window_s else "active")
    assert worker in workers(it)
    return worker, sign(replace(first, rollout=AT_ONCE), 3)


async def decides_with(it, version):
    decided = len(it.decided)
    await until(
        lambda: (
            len(it.decided) > decided
            and it.follower.version_of(it.decided[-1].model.sha256) == version
        ),
        f"a decision of version {version}",
    )


@pytest.mark.slow_cases
@pytest.mark.parametrize("window_s", [0, 3600])
async def test_rollback_loads_nothing(tmp_path, models, window_s):
    async with running_follower(tmp_path, models) as it:
        worker, back = await upgrade(it, models, window_s=window_s)
        it.follower.on_manifest(back)
        await it.wait_for_status("1", "active", "1")
        await decides_with(it, "1")
        assert it.client.statistics().worker_pid == worker
        assert it.client.statistics().models_loaded == 2


@pytest.mark.slow
@pytest.mark.parametrize("window_s", [0, 3600])
async def test_full_disk_delays_only_the_record_of_a_rollback(
    tmp_path, models, monkeypatch, window_s
):
    def full():
        raise SecretUnusable("No space left on device")

    monkeypatch.setattr(deferred_writes, "RETRY_S", 0.01)
    async with running_follower(tmp_path, models) as it:
        _, back = await upgrade(it, models, window_s=window_s)
        with monkeypatch.context() as disk:
            disk.setattr(it.memory._file, "write", full)
            it.follower.on_manifest(back)
            await it.wait_for_status("1", "active", "1")
            await decides_with(it, "1")
            assert it.memory.highest_counter("occupancy").counter == 3
        await until(lambda: it.memory.good("occupancy") == back, "the record")


@pytest.mark.slow
async def test_standby_counts_among_the_workers(tmp_path, models):
    async with running_follower(tmp_path, models) as it:
        worker, _ = await upgrade(it, models)
        assert it.client.pids == [worker, it.client.statistics().worker_pid]


@pytest.mark.slow
async def test_rollback_works_after_the_standby_worker_was_killed(tmp_path, models):
    async with running_follower(tmp_path, models) as it:
        worker, back = await upgrade(it, models)
        os.kill(worker, signal.SIGKILL)
        await until(lambda: worker not in workers(it), "the loss is noticed")
        it.follower.on_manifest(back)
        await it.wait_for_status("1", "active", "1")
        await decides_with(it, "1")


@pytest.mark.slow
async def test_loaded_version_that_no_longer_fits_is_refused(tmp_path, models):
    async with running_follower(tmp_path, models) as it:
        _, back = await upgrade(it, models)
        it.mismatch = "a rule reads an output that it lacks"
        it.follower.on_manifest(back)
        await it.wait_for_status("1", "failed", "2")
        await until(lambda: len(workers(it)) == 1, "its workers end")


@pytest.mark.slow
async def test_loaded_version_with_a_damaged_file_is_not_used(tmp_path, models):
    async with running_follower(tmp_path, models) as it:
        _, back = await upgrade(it, models)
        shutil.rmtree(models / "occupancy-1")
        stored = (each for each in (tmp_path / "models-store").rglob("*") if each.is_file())
        (file,) = (each for each in stored if each.read_bytes() == DENSE)
        file.chmod(0o600)
        file.write_bytes(bytes(len(DENSE)))
        it.follower.on_manifest(back)
        assert "damaged" in (await it.wait_for_status("1", "missing", "2")).reason
        await decides_with(it, "2")


@pytest.mark.slow
async def test_revoked_operator_cannot_roll_back_to_a_loaded_version(tmp_path, models):
    desk = Desk(tmp_path / "fleet")
    async with running_follower(tmp_path, models, trust=desk.trust, now_ms=T_MS) as it:
        _, back = await upgrade(it, models, desk.signed)
        desk.revoked.add(desk.trust.verify(TOPIC, back).serial)
        it.follower.on_manifest(back)
        await until(lambda: "revoked" in it.follower.last_refused, "the refusal")
        await decides_with(it, "2")


@pytest.mark.slow
async def test_standby_has_ended_when_the_memory_for_a_new_version_is_checked(
    tmp_path, models, monkeypatch
):
    async with running_follower(tmp_path, models) as it:
        worker, _ = await upgrade(it, models)
        was_alive = []

        def memory_free_mb():
            was_alive.append(Path(f"/proc/{worker}").exists())
            return 4000

        monkeypatch.setattr(trial_runner, "memory_free_mb", memory_free_mb)
        it.follower.on_manifest(payload(good(models, "3", DENSE + bytes(16)), 3))
        await it.wait_for_status("3", "active")
        assert set(was_alive) == {False}


@pytest.mark.virtual_time
@pytest.mark.parametrize(("free_mb", "kept_s"), [(4000, 3600), (100, 5)])
async def test_standby_ends_after_an_hour_or_when_memory_is_short(monkeypatch, free_mb, kept_s):
    ended = []
    kept = standby.StandbyVersion(ended.append)
    monkeypatch.setattr(standby, "memory_free_mb", lambda: 4000)
    kept.keep(manifest(), "worker")
    monkeypatch.setattr(standby, "memory_free_mb", lambda: free_mb)
    await asyncio.sleep(kept_s - 1)
    assert kept.find(manifest()) == "worker"
    await asyncio.sleep(2)
    assert ended == ["worker"]
    assert kept.find(manifest()) is None
