"""Devices that wait for canaries, with real workers and without a mesh."""

import asyncio
import threading
from contextlib import asynccontextmanager

import msgspec
import pytest

from flockmq_agent.core.signed_documents import restorer
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.models.rollout import canary_gate, follower
from flockmq_agent.models.rollout.acceptance import ManifestValidator
from flockmq_agent.models.rollout.follower_context import FleetStatus
from tests.agent.models.follow import (
    OTHER,
    TOPIC,
    UNMET_CASES,
    Desk,
    begin,
    faulty,
    good,
    package,
    payload,
    rivals,
    running_follower,
)
from tests.broker.security.identity.fleet import T_MS
from tests.support.waiting import DEADLINE_S, until

CAREFUL = RolloutPolicy(canary_share=0.01)


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    """Check the canaries and publish the status without delay."""
    monkeypatch.setattr(canary_gate, "CHECK_INTERVAL_S", 0.02)
    monkeypatch.setattr(canary_gate, "STATUS_INTERVAL_S", 0.02)


def other_says(it, state, reason=""):
    """Have another device publish this state for the same manifest."""
    status = msgspec.structs.replace(it.status, state=state, reason=reason)
    it.fleet = FleetStatus({"other"}, {"other": status})


async def waits(it, wanted):
    """Publish version 2, with another device as its canary, and wait until this one waits for it."""
    it.follower.on_manifest(wanted)
    await it.wait_for_status("2", "waiting", "1")
    other_says(it, "watched")
    await until(lambda: "other" in it.status.reason, "it waits for the canary")
    assert (it.status.state, it.status.running) == ("waiting", "1")


@asynccontextmanager
async def waiting(tmp_path, models):
    """Run a follower that uses version 1 and waits for the canary of version 2."""
    first, second = good(models), good(models, "2", OTHER, rollout=CAREFUL)
    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
        await waits(it, payload(second, 2))
        yield it


async def test_failure_stays_published_however_long_the_disk_takes_for_it(
    tmp_path, models, monkeypatch
):
    """The notice of a long trial is due while the failure is stored. Other devices must still learn of it."""
    monkeypatch.setattr(follower, "NOTICE_S", 3_600.5)
    bad = good(models, "2", OTHER, cases=UNMET_CASES)

    loop, notices, stored = asyncio.get_running_loop(), [], asyncio.Event()
    call_later = loop.call_later

    def note(delay_s, *call, **options):
        timer = call_later(delay_s, *call, **options)
        if delay_s == follower.NOTICE_S:
            notices.append((timer, *call))
        return timer

    async def slow_write(*_):
        for timer, callback, *arguments in notices:
            if not timer.cancelled():
                callback(*arguments)
        stored.set()

    monkeypatch.setattr(loop, "call_later", note)
    async with running_follower(tmp_path, models) as it:
        monkeypatch.setattr(it.follower._late_writes, "write", slow_write)
        it.follower.on_manifest(payload(bad, 1))
        await until(stored.is_set, "the failure")
        assert notices
        assert it.states[-1] == ("2", "failed")


async def test_long_trial_is_reported(tmp_path, models, monkeypatch):
    monkeypatch.setattr(follower, "NOTICE_S", 0.0)

    first = good(models)
    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
        assert it.states == [("1", "waiting"), ("1", "active")]
        assert it.statuses[0].reason == "it is being loaded and tested"


@pytest.mark.slow
async def test_waiting_for_canaries_is_no_warning(tmp_path, models, caplog):
    caplog.set_level("INFO", "flockmq.agent.models")

    async with waiting(tmp_path, models) as it:
        other_says(it, "failed", "it is bad")
        await it.wait_for_status("2", "held", "1")
    steps = [
        each for each in caplog.records if each.message.startswith("model occupancy version 2")
    ]
    assert [steps[0].levelname, steps[-1].levelname] == ["INFO", "WARNING"]


@pytest.mark.slow
async def test_refused_manifest_does_not_replace_one_in_progress(tmp_path, models):
    first = good(models)
    second = good(models, "2", OTHER, rollout=RolloutPolicy(canary_share=0.5))

    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
        it.follower.on_manifest(payload(second, 3))
        await it.wait_for_status("2", "waiting", "1")
        it.follower.on_manifest(payload(first, 2))
        await until(lambda: it.follower.refused["lower counter"], "a refusal")
        assert it.status.state == "waiting"
        await it.wait_for_status("2", "active", "2")


@pytest.mark.slow
async def test_version_that_failed_on_a_canary_is_held_until_a_newer_one(tmp_path, models):

    async with waiting(tmp_path, models) as it:
        other_says(it, "rolled-back", "slow: as a test")
        held = await it.wait_for_status("2", "held", "1")
        assert held.reason == "failed on other: slow: as a test"
        it.follower.on_manifest(payload(good(models, "3", OTHER), 3))
        await it.wait_for_status("3", "active", "3")


@pytest.mark.slow
async def test_winner_of_a_counter_conflict_runs_and_is_restored_on_the_topic(tmp_path, models):
    first = good(models)
    second = good(models, "2", OTHER, rollout=CAREFUL)

    async with running_follower(tmp_path, models) as it:
        counts, other = rivals(second, package(models, "3", faulty(""), OTHER), 2)
        await begin(it, first)
        await waits(it, counts)
        it.follower.on_manifest(other)
        await until(lambda: it.put_back, "that it is put back")
        assert it.put_back == [counts]
        assert (it.status.version, it.status.state) == ("2", "waiting")
        assert it.status.refused == {"counter used twice": 1}
        it.follower.on_manifest(counts)
        other_says(it, "active")
        await it.wait_for_status("2", "active", "2")


@pytest.mark.slow
async def test_winner_of_a_counter_conflict_does_not_replace_a_newer_manifest(
    tmp_path, models, monkeypatch
):
    first = good(models)
    second = good(models, "2", OTHER, rollout=CAREFUL)
    monkeypatch.setattr(restorer, "PAUSE_S", 0.0)

    async with running_follower(tmp_path, models) as it:
        counts, other = rivals(second, package(models, "3", faulty(""), OTHER), 2)
        newer, accept = payload(first, 3), ManifestValidator.accept
        loop, arrived = asyncio.get_running_loop(), threading.Event()

        def arrive():
            it.follower.on_manifest(newer)
            arrived.set()

        def accept_slowly(self, published):
            if published == other:
                loop.call_soon_threadsafe(arrive)
                arrived.wait(DEADLINE_S)
            return accept(self, published)

        await begin(it, first)
        await waits(it, counts)
        monkeypatch.setattr(ManifestValidator, "accept", accept_slowly)
        it.follower.on_manifest(other)
        await it.wait_for_status("1", "active")
        assert it.status.refused == {"counter used twice": 1}
        assert it.put_back == []


@pytest.mark.slow
async def test_version_that_failed_on_a_canary_loses_a_counter_conflict(tmp_path, models):
    second = good(models, "2", OTHER, rollout=CAREFUL)

    async with running_follower(tmp_path, models) as it:
        counts, other = rivals(second, package(models, "3", faulty(""), OTHER), 2)
        await begin(it, good(models))
        await waits(it, counts)
        other_says(it, "rolled-back", "slow: as a test")
        await it.wait_for_status("2", "held", "1")
        it.follower.on_manifest(other)
        await it.wait_for_status("3", "active", "3")
        it.follower.on_manifest(counts)
        await it.wait_for_status("2", "failed", "3")
        assert it.put_back == []


@pytest.mark.slow
async def test_version_of_an_operator_revoked_during_the_wait_is_refused(tmp_path, models):
    desk = Desk(tmp_path / "fleet")
    second = good(models, "2", OTHER, rollout=CAREFUL)

    async with running_follower(tmp_path, models, trust=desk.trust, now_ms=T_MS) as it:
        it.follower.on_manifest(desk.signed(good(models), 1))
        await it.wait_for_status("1", "active")
        wanted = desk.signed(second, 2)
        await waits(it, wanted)
        desk.revoked.add(desk.trust.verify(TOPIC, wanted).serial)
        other_says(it, "active")
        await until(lambda: it.follower.refused["operator revoked"] == 1, "a refusal")
        assert it.follower.active.manifest.version == "1"
        assert it.client.statistics().models_loaded == 1
