"""Versions that are tried and then used or rejected, with real workers and without a mesh."""

import errno
import os
import signal
import threading

import msgspec
import pytest

from flockmq_agent.core.interfaces.backend import LoadTimeoutError
from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.limits import InferenceLimits
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.worker import protocol as wire
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.manifest import Variant
from flockmq_agent.models.rollout import follower as follower_module
from flockmq_agent.models.rollout import trial_runner, version_fetcher
from tests.agent.models.follow import (
    DENSE,
    OTHER,
    UNMET_CASES,
    WIDE,
    begin,
    faulty,
    good,
    package,
    payload,
    running_follower,
    workers,
)
from tests.support.waiting import DEADLINE_S, until


@pytest.mark.slow
async def test_versions_are_replaced_without_losing_a_reading(tmp_path, models):
    first = good(models)
    drafts = [good(models, str(n), (OTHER, DENSE)[n % 2] + bytes(n)) for n in range(2, 8)]

    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
        for counter, draft in enumerate(drafts, 2):
            it.follower.on_manifest(payload(draft, counter))
            await it.wait_for_status(draft.version, "active", draft.version)
            decided = len(it.decided)
            await until(lambda d=decided: len(it.decided) > d + 1, "a decision by it")
            assert it.follower.version_of(it.decided[-1].model.sha256) == draft.version
        assert it.lost() == (0, 0)
        await until(lambda: len(workers(it)) == 2, "only the previous version stays loaded")
        assert it.client.statistics().workers_lost == 0
        assert it.client.statistics().models_loaded == 7


@pytest.mark.slow
async def test_version_runs_although_its_sample_gave_another_output_where_it_was_packed(
    tmp_path, models, caplog
):
    caplog.set_level("INFO", "flockmq")
    async with running_follower(tmp_path, models) as it:
        await begin(it, good(models))
        assert "the sample's output differs" not in caplog.text
        it.follower.on_manifest(payload(package(models, "2", OTHER, DENSE), 2))
        assert not (await it.wait_for_status("2", "active", "2")).refused
    assert "version 2: the sample's output differs" in caplog.text


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("what", "reason"),
    [
        ("crash at load", "does not load"),
        ("hang at load", "no reply"),
        ("lies at load", "does not load"),
        ("lies of its time", "trial failed"),
        ("crash at sample", "trial failed"),
        ("hang at sample", "no reply"),
        ("spoils input", "trial failed"),
        ("slow", "slow"),
        ("truncated", "does not load"),
        ("fails its case", "case"),
        ("gives another shape", "wrong shape"),
    ],
)
async def test_version_that_fails_its_trial_is_not_used(
    tmp_path, models, faults, monkeypatch, what, reason
):
    monkeypatch.setattr(trial_runner, "LATE_TRIES_MAX", 0)
    first = good(models)
    match what:
        case "truncated":
            second = package(models, "2", OTHER[:-40], OTHER)
        case "fails its case":
            second = good(models, "2", OTHER, cases=UNMET_CASES)
        case "gives another shape":
            second = package(models, "2", WIDE, OTHER)
        case _:
            second = package(models, "2", faulty(what), OTHER)
    hangs = {"load_timeout_s": 3, "invoke_timeout_s": 3} if what.startswith("hang") else {}
    limits = InferenceLimits(**hangs)

    async with running_follower(tmp_path, models, limits=limits) as it:
        await begin(it, first)
        pid = it.client.statistics().worker_pid
        it.follower.on_manifest(payload(second, 2))
        status = await it.wait_for_status("2", "failed")
        assert status.reason.startswith(reason)
        assert status.refused == {reason: 1}
        assert status.running == "1"
        decided = len(it.decided)
        await until(lambda: len(it.decided) > decided + 9, "decisions")
        assert it.client.statistics().worker_pid == pid
        assert it.lost() == (0, 0)
        assert {it.follower.version_of(each.model.sha256) for each in it.decided} == {"1"}
        await until(lambda: workers(it) == [pid], "its worker ends")
        again = it.follower._topic_payload
    async with running_follower(tmp_path, models, limits=limits) as it:
        it.follower.on_manifest(again)
        assert (await it.wait_for_status("2", "failed", "1")).reason == status.reason
        assert it.client.statistics().models_loaded == 1
        assert it.client.statistics().models_rejected == 0


@pytest.mark.slow
async def test_late_version_is_tried_again_with_more_time(tmp_path, models, monkeypatch):
    monkeypatch.setattr(trial_runner, "WORKER_RETRY_S", 0.05)
    first, second = good(models), good(models, "2", OTHER)
    prepare, tries = FailoverClient.prepare, []

    async def late(self, files, check, begin, late_tries, options):
        tries.append(late_tries)
        if len(tries) < 4:
            raise LoadTimeoutError("the worker sent no reply within 30 s")
        return await prepare(self, files, check, begin, late_tries, options)

    monkeypatch.setattr(FailoverClient, "prepare", late)

    async with running_follower(tmp_path, models) as it:
        it.follower.on_manifest(payload(first, 1))
        status = await it.wait_for_status("1", "failed")
        assert status.reason == "no reply: the worker sent no reply within 30 s"
        assert ("1", "waiting") in it.states
        assert tries == [0, 1, 2]
        it.follower.on_manifest(payload(second, 2))
        await it.wait_for_status("2", "active", "2")
        assert tries == [0, 1, 2, 0]


async def test_version_is_retried_if_there_was_no_memory_to_load_it(tmp_path, models, monkeypatch):
    monkeypatch.setattr(trial_runner, "MEMORY_RETRY_S", 0.05)
    nameless_file, files = wire.nameless_file, []

    def once():
        files.append(len(files))
        if len(files) == 2:  # the first is what the worker shares with its device
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return nameless_file()

    async with running_follower(tmp_path, models) as it:
        monkeypatch.setattr(wire, "nameless_file", once)
        it.follower.on_manifest(payload(good(models), 1))
        await it.wait_for_status("1", "active", "1")
        assert ("1", "waiting") in it.states
        assert any("not enough memory for the model" in status.reason for status in it.statuses)
        assert not it.follower.refused


async def test_version_is_retried_if_memory_runs_out_during_its_trial(
    tmp_path, models, faults, monkeypatch
):
    monkeypatch.setattr(trial_runner, "MEMORY_RETRY_S", 600)
    first, second = good(models), package(models, "2", faulty("hang at sample"), OTHER)

    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
        it.follower.on_manifest(payload(second, 2))
        await until(lambda: len(it.client._clients) == 2, "a second worker")
        tried = it.client._clients[1]
        await until(lambda: tried.model and tried._worker._reply, "the sample runs")
        os.kill(tried._worker.pid, signal.SIGKILL)
        status = await it.wait_for_status("2", "waiting", "1")
        assert "memory runs out" in status.reason


@pytest.mark.slow
async def test_running_version_stays_protected_on_a_slow_disk(tmp_path, models, monkeypatch):
    """The previous version became proven earlier, but this is stored later."""
    first, second = good(models), good(models, "2", OTHER)
    third = good(models, "3", DENSE + b"-")
    go, asked, kept = threading.Event(), [], []

    try:
        async with running_follower(tmp_path, models) as it:
            await begin(it, first)
            await until(lambda: it.store.protected, "that it is kept")
            keep = it.store.protect

            def slow(versions):
                asked.append(versions)
                if len(asked) == 1:
                    go.wait(DEADLINE_S)
                keep(versions)
                kept.append(versions)

            monkeypatch.setattr(it.store, "protect", slow)
            it.follower.on_manifest(payload(second, 2))
            await until(lambda: asked, "that it is to be kept")
            it.follower.on_manifest(payload(third, 3))
            await it.wait_for_status("3", "active", "3")
            go.set()
            await until(lambda: len(kept) == 2, "that both are kept")
            assert third.variants[0].content.sha256 in it.store.protected[0]
    finally:
        go.set()


async def test_version_runs_on_the_processor_until_its_file_for_the_edge_tpu_arrives(
    tmp_path, models, monkeypatch
):
    monkeypatch.setattr(version_fetcher, "COMPILED_STALE_S", 0.05)
    monkeypatch.setattr(follower_module, "FETCH_RETRY_S", 0.05)
    monkeypatch.setattr(FailoverClient, "wants_compiled", True)
    first = good(models)
    absent = Variant(kind=Kind.EDGETPU, content=digests_of(b"nobody has this"))
    first = msgspec.structs.replace(first, variants=(*first.variants, absent))

    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
    async with running_follower(tmp_path, models) as it:  # after a restart, too
        await it.wait_for_status("1", "active", "1")
        kept = it.store.protected[0]
        it.store.add(b"nobody has this")  # as if a neighbour had it now
        await until(lambda: it.store.protected[0] != kept, "that the file is used")
        assert it.store.protected[0] == (*kept, absent.content.sha256)
        assert it.client._serving.compiled.data == b"nobody has this"


@pytest.mark.slow
async def test_version_that_did_not_fit_device_toml_is_tried_again_after_a_restart(
    tmp_path, models
):
    """Its reader adds the missing input to device.toml, which the version before does not take."""
    first, second = good(models), payload(good(models, "2", WIDE), 2)

    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
        it.mismatch = "inputs.x has 4 values, but the model takes 6"
        it.follower.on_manifest(second)
        status = await it.wait_for_status("2", "failed", "1")
        assert status.reason == f"wrong shape: {it.mismatch}"
    assert not any(trial.boots for trial in it.memory._history.begun.values())
    async with running_follower(tmp_path, models) as it:
        it.follower.on_manifest(second)
        await it.wait_for_status("2", "active", "2")


@pytest.mark.slow
async def test_stage_that_does_not_fit_is_not_loaded_again_and_again(tmp_path, models):
    first, second = good(models), payload(good(models, "2", WIDE), 2)
    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
        it.mismatch = "the stage takes an input that nothing configures"
        it.follower.on_manifest(second)
        await it.wait_for_status("2", "failed", "1")
        await until(lambda: it.follower._pending is None, "the end of the trial")
        await it.follower._retry_unfit()
        assert it.follower._pending is None


async def test_only_a_version_that_replaces_another_waits_for_its_trial(
    tmp_path, models, monkeypatch
):
    first, second, drawn = good(models), good(models, "2", OTHER), []
    monkeypatch.setattr(follower_module, "trial_delay_s", lambda *_: drawn.append(0) or 0)
    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
        assert not drawn
        it.follower.on_manifest(payload(second, 2))
        await it.wait_for_status("2", "active", "2")
        assert len(drawn) == 1
