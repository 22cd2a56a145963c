"""A device that stops on a slow disk has stored what it has reported."""

import pytest

from flockmq_agent.core.signed_documents.history import ManifestHistory
from tests.agent.models.follow import (
    MODEL,
    begin,
    good,
    package,
    payload,
    running_follower,
)
from tests.support.slow_disk import slow_down_writes
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def stored(folder):
    return ManifestHistory(folder / MODEL.file, lambda _: False)


async def test_active_version_is_stored(tmp_path, models, monkeypatch):
    first = good(models)
    async with running_follower(tmp_path, models) as it:
        slow_down_writes(monkeypatch)
        await begin(it, first)
    assert stored(tmp_path).good("occupancy")


async def test_new_manifest_of_the_active_version_is_stored(tmp_path, models, monkeypatch):
    second = payload(good(models, "2"), 2)
    async with running_follower(tmp_path, models) as it:
        await begin(it, good(models))
        slow_down_writes(monkeypatch)
        it.follower.on_manifest(second)
        await it.wait_for_status("2", "active")
    assert stored(tmp_path).good("occupancy") == second


async def test_failure_is_stored(tmp_path, models, monkeypatch):
    broken = payload(package(models, "1", b"no model"), 1)
    async with running_follower(tmp_path, models) as it:
        slow_down_writes(monkeypatch)
        it.follower.on_manifest(broken)
        status = await it.wait_for_status("1", "failed")
    assert stored(tmp_path).failure("occupancy", status.manifest)


async def test_stop_while_a_trial_is_recorded_is_no_crash(tmp_path, models, monkeypatch):
    first = payload(good(models), 1)
    async with running_follower(tmp_path, models) as it:
        begun = slow_down_writes(monkeypatch)
        it.follower.on_manifest(first)
        await until(lambda: any(b'"boots":1' in each for each in begun), "the trial's record")
    assert it.memory.start_trial("occupancy", it.memory.highest_counter("occupancy").sha256) == 0
