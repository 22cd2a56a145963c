"""Versions in their health window: success, rollback, and which version follows. Real workers, no mesh."""

from types import SimpleNamespace

import pytest

from flockmq_agent.core.interfaces.agent_watch import AgentsVerdict
from flockmq_agent.core.interfaces.backend import NoRoom
from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.manifest import RolloutPolicy, StageRequirements, Variant
from flockmq_agent.models.rollout import follower as follower_module
from flockmq_agent.models.rollout import trial_runner
from flockmq_agent.models.rollout import version_switcher as running_module
from flockmq_agent.models.rollout.canary_selection import UNTRIED
from flockmq_agent.models.rollout.follower import IDLE
from flockmq_agent.models.rollout.input_fit import ModelInputs
from flockmq_agent.models.rollout.trial_runner import CRASHED_BOOTS_MAX
from flockmq_agent.models.rollout.version_switcher import VersionSwitcher
from tests.agent.models.follow import (
    OTHER,
    begin,
    faulty,
    good,
    package,
    payload,
    running_follower,
    workers,
)
from tests.support.waiting import until

WATCHED = RolloutPolicy(health_window_s=600, error_share_max=0.0)
SHORT = RolloutPolicy(health_window_s=0.6)


async def watch(it, first, second):
    """Use version 1, then version 2, and wait for its health window."""
    await begin(it, first)
    it.follower.on_manifest(payload(second, 2))
    await it.wait_for_status("2", "watched", "2")


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("flag", "reason"),
    [
        ("fail", "inferences failed"),
        ("crash", ("worker lost", "inferences failed")),
        ("slow", "slow"),
    ],
)
async def test_version_that_fails_in_its_health_window_is_rolled_back(
    tmp_path, models, faults, flag, reason
):
    first = good(models)
    second = package(models, "2", faulty("later"), OTHER, rollout=WATCHED)

    async with running_follower(tmp_path, models) as it:
        await watch(it, first, second)
        seen = len(it.decided)
        await until(lambda: len(it.decided) > seen + 40, "decisions by the new one")
        assert it.follower.version_of(it.decided[-1].model.sha256) == "2"
        assert len(workers(it)) == 2
        (faults / flag).touch()
        status = await it.wait_for_status("2", "rolled-back", "1")
        assert status.reason.startswith(reason)
        assert sum(status.refused.values()) == 1
        # What the new one failed on the old one decided.
        assert it.lost() == (0, 0)
        seen = len(it.decided)
        await until(lambda: len(it.decided) > seen + 1, "decisions by the old one")
        assert it.follower.version_of(it.decided[-1].model.sha256) == "1"
        await until(lambda: len(workers(it)) == 1, "its worker ends")
        bad = it.follower._topic_payload
    (faults / flag).unlink()
    async with running_follower(tmp_path, models) as it:
        it.follower.on_manifest(bad)
        assert (await it.wait_for_status("2", "rolled-back", "1")).reason == status.reason
        assert it.client.statistics().models_loaded == 1
        # Under a higher counter it is tried again.
        it.follower.on_manifest(payload(second, 3))
        await it.wait_for_status("2", "watched", "2")


@pytest.mark.slow
async def test_loss_of_an_idle_worker_causes_a_rollback(tmp_path, models):
    first = good(models)
    second = good(models, "2", OTHER, rollout=WATCHED)

    async with running_follower(tmp_path, models) as it:
        await watch(it, first, second)
        (serving,) = [c for c in it.client._clients if c is it.client._serving.client]
        serving._worker.kill("as the test says")
        status = await it.wait_for_status("2", "rolled-back", "1")
        assert set(status.refused) <= {"worker lost", "inferences failed"}
        assert it.lost() == (0, 0)


@pytest.mark.slow
async def test_version_that_is_late_in_its_health_window_is_tried_again_with_more_time(
    tmp_path, models
):
    first = good(models)
    second = good(models, "2", OTHER, rollout=WATCHED)

    async with running_follower(tmp_path, models) as it:
        await watch(it, first, second)
        for invoke_s in (5, 20, 80):
            await it.wait_for_status("2", "watched", "2")
            serving = it.client._serving.client
            assert serving._limits.invoke_timeout_s == invoke_s
            serving._worker.kill(f"sent no reply within {invoke_s} s")
            await until(lambda s=serving: it.client._serving.client is not s, "a rollback")
        status = await it.wait_for_status("2", "rolled-back", "1")
        assert status.reason == "no reply: sent no reply within 80 s"
        assert ("2", "waiting") in it.states
        assert it.lost() == (0, 0)


async def test_failed_first_version_is_stopped(tmp_path, models, faults):
    first = package(models, "2", faulty("later"), OTHER, rollout=WATCHED)

    async with running_follower(tmp_path, models) as it:
        it.follower.on_manifest(payload(first, 1))
        await it.wait_for_status("2", "watched")
        (faults / "fail").touch()
        await it.wait_for_status("2", "rolled-back", None)
        assert it.follower.active is None
        assert it.client.in_use is None


@pytest.mark.slow
async def test_slow_machine_does_not_cause_a_rollback(tmp_path, models, faults, monkeypatch):
    """If the previous version has become as slow, the machine is the reason."""
    measured = []

    async def slow_as_well(client, shape, count):
        measured.append(shape)
        return [90_000_000] * count

    monkeypatch.setattr(running_module, "inference_ns", slow_as_well)
    first = good(models)
    second = package(models, "2", faulty("later"), OTHER, rollout=WATCHED)

    async with running_follower(tmp_path, models) as it:
        await watch(it, first, second)
        (faults / "slow").touch()
        await until(lambda: measured, "a measurement")
        seen = len(it.decided)
        await until(lambda: len(it.decided) > seen + 20, "decisions")
        assert it.status.state == "watched"


@pytest.mark.slow
async def test_version_is_proven_only_after_its_health_window(tmp_path, models):
    first, second = good(models), good(models, "2", OTHER, rollout=WATCHED)
    third = good(models, "3", OTHER, rollout=SHORT)

    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
        wanted = payload(second, 2)
        it.follower.on_manifest(wanted)
        await it.wait_for_status("2", "watched")
    async with running_follower(tmp_path, models) as it:
        await it.wait_for_status("1", "active")
        it.follower.on_manifest(wanted)
        await it.wait_for_status("2", "watched")
        # The same files under another manifest: nothing is loaded again.
        loaded = it.client.statistics().models_loaded
        it.follower.on_manifest(payload(third, 3))
        await it.wait_for_status("3", "watched", "3")
        assert it.client.statistics().models_loaded == loaded
    async with running_follower(tmp_path, models) as it:
        it.follower.on_manifest(payload(third, 4))
        await it.wait_for_status("3", "active", "3")
        assert it.lost() == (0, 0)
        assert len(workers(it)) == 2, "the version before it is on standby"
    async with running_follower(tmp_path, models) as it:
        await it.wait_for_status("3", "active", "3")


async def test_running_version_keeps_its_name_whatever_is_tried():
    """Results of files without a version are not published."""
    statistics = SimpleNamespace(workers_lost=0, last_loss="")
    loaded = SimpleNamespace(
        client=SimpleNamespace(statistics=lambda: statistics),
        info=SimpleNamespace(kind=Kind.TFLITE),
    )
    client = SimpleNamespace(use=lambda *_: None, retire=lambda _: None, watcher=None)

    def accepted(number):
        variants = tuple(
            Variant(kind=kind, content=digests_of(f"{kind} {number}".encode())) for kind in Kind
        )
        manifest = SimpleNamespace(version=str(number), rollout=WATCHED, variants=variants)
        return SimpleNamespace(manifest=manifest, sha256=str(number))

    async def story():
        switcher = VersionSwitcher(client, ModelInputs(), None, None)
        first = accepted(1)
        switcher.resume(first, loaded)
        for number in range(2, 7):
            switcher.switch_to(accepted(number), SimpleNamespace(**vars(loaded)), None)
        for variant in first.manifest.variants:
            assert switcher.manifest_of(variant.content.sha256).version == "1"
        await switcher.close()

    await story()


@pytest.mark.slow
async def test_version_is_rejected_after_repeated_crashes_of_the_device(tmp_path, models):
    first, second = good(models), good(models, "2", OTHER, rollout=WATCHED)
    wanted = payload(second, 2)

    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
    for _ in range(CRASHED_BOOTS_MAX + 1):  # in good order: that does not count
        async with running_follower(tmp_path, models) as it:
            it.follower.on_manifest(wanted)
            await it.wait_for_status("2", "watched")
    for _ in range(CRASHED_BOOTS_MAX):
        async with running_follower(tmp_path, models) as it:
            it.follower.on_manifest(wanted)
            await it.wait_for_status("2", "watched")
            it.follower._trials._begun = None  # as if it were killed
    for _ in range(2):
        async with running_follower(tmp_path, models) as it:
            it.follower.on_manifest(wanted)
            assert (
                "crashed or lost power 3 times"
                in (await it.wait_for_status("2", "failed", "1")).reason
            )


@pytest.mark.slow_cases
@pytest.mark.parametrize("known", [True, False], ids=["before loading", "while loading"])
async def test_power_cut_while_a_version_waits_for_memory_does_not_count(
    tmp_path, models, monkeypatch, known
):
    first = payload(good(models), 1)

    async def no_room(*_):
        raise NoRoom("as the test says")

    with monkeypatch.context() as full:
        if known:
            full.setattr(trial_runner, "needs_of", lambda _: StageRequirements(memory_mb=1))
            full.setattr(trial_runner, "memory_free_mb", lambda: 0.0)
        else:
            full.setattr(FailoverClient, "prepare", no_room)
        for _ in range(CRASHED_BOOTS_MAX):
            async with running_follower(tmp_path, models) as it:
                it.follower.on_manifest(first)
                await it.wait_for_status("1", "waiting")
                await until(
                    lambda it=it: (
                        not any(trial.boots for trial in it.memory._history.begun.values())
                    ),
                    "that no trial is recorded",
                )
                it.follower._trials._begun = None  # as if it were killed
    async with running_follower(tmp_path, models) as it:
        it.follower.on_manifest(first)
        await it.wait_for_status("1", "active", "1")


@pytest.mark.slow
async def test_rollback_skips_a_version_replaced_within_its_health_window(tmp_path, models, faults):
    first, second = good(models), good(models, "2", OTHER, rollout=WATCHED)
    third = package(models, "3", faulty("later"), OTHER, rollout=WATCHED)

    async with running_follower(tmp_path, models) as it:
        await watch(it, first, second)
        it.follower.on_manifest(payload(third, 3))
        await it.wait_for_status("3", "watched", "3")
        await until(lambda: len(workers(it)) == 2, "the second one's worker ends")
        (faults / "fail").touch()
        await it.wait_for_status("3", "rolled-back", "1")
        assert it.lost() == (0, 0)


@pytest.mark.slow
async def test_operator_can_roll_back_after_an_automatic_rollback(tmp_path, models, faults):
    """The old files under a higher counter are used at once without loading. A better version follows."""
    first = good(models)
    second = package(models, "2", faulty("later"), OTHER, rollout=WATCHED)

    async with running_follower(tmp_path, models) as it:
        await begin(it, first, 5)
        it.follower.on_manifest(payload(second, 6))
        await it.wait_for_status("2", "watched")
        (faults / "crash").touch()
        await it.wait_for_status("2", "rolled-back", "1")
        # The floor stays where it was.
        it.follower.on_manifest(payload(first, 5))
        await until(lambda: it.follower.refused["lower counter"], "a refusal")
        loaded = it.client.statistics().models_loaded
        it.follower.on_manifest(payload(first, 7))
        await it.wait_for_status("1", "active", "1")
        assert it.client.statistics().models_loaded == loaded
        it.follower.on_manifest(payload(good(models, "3", OTHER, rollout=SHORT), 8))
        await it.wait_for_status("3", "active", "3")
        assert it.lost() == (0, 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    "careful", [RolloutPolicy(health_window_s=0.1), RolloutPolicy(canary_share=0.1)]
)
async def test_version_without_inferences_is_not_active(
    tmp_path, models, faults, monkeypatch, careful
):
    """Its first inference fails, and the version before it answers, which had made none either."""
    monkeypatch.setattr(follower_module, "IDLE_CHECK_S", 0.1)
    first = good(models, rollout=careful)
    second = package(models, "2", faulty("later"), OTHER, rollout=careful)

    async with running_follower(tmp_path, models, idle=True) as it:
        for number, draft in enumerate((first, second), 1):
            it.follower.on_manifest(payload(draft, number))
            await it.wait_for_status(str(number), "watched", str(number))
            await until(lambda: it.status.reason == IDLE, "that it is idle")
        await until(
            lambda: not any(trial.boots for trial in it.memory._history.begun.values()),
            "that a crash does not count",
        )
        (faults / "fail").touch()
        it.idle = False
        await it.wait_for_status("2", "rolled-back", "1")
        assert it.lost() == (0, 0)
        await until(lambda: it.memory._history.good, "that version 1 has proved itself")
        assert it.status.version == "2"
    async with running_follower(tmp_path, models) as it:
        await it.wait_for_status("1", "active", "1")


async def test_idle_version_says_so_until_its_first_inference(tmp_path, models, monkeypatch):
    monkeypatch.setattr(follower_module, "IDLE_CHECK_S", 0.1)

    async with running_follower(tmp_path, models, idle=True) as it:
        it.follower.on_manifest(payload(good(models), 1))
        await until(lambda: it.status and it.status.reason == IDLE, "that it is idle")
        assert it.status.state == "active"
        it.idle = False
        await until(lambda: not it.status.reason, "that it is not")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("failure", "outcome"), [("", ("active", "2")), ("it is lost", ("rolled-back", "1"))]
)
async def test_window_on_withheld_results_ends_but_is_repeated_after_the_go(
    tmp_path, models, monkeypatch, failure, outcome
):
    monkeypatch.setattr(follower_module, "UNTRIED_CHECK_S", 0.05)
    first, second = good(models), good(models, "2", OTHER, rollout=SHORT)

    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
        it.stop, it.agents = "it is stopped", AgentsVerdict(failure)
        it.follower.on_manifest(payload(second, 2))
        assert (await it.wait_for_status("2", "active", "2")).reason == UNTRIED
        assert it.follower._acceptance.last_good().manifest.version == "1"
        it.stop = ""
        await until(lambda: it.status.reason != UNTRIED, "the repeated window")
        assert (await it.wait_for_status("2", *outcome)).reason != UNTRIED


@pytest.mark.slow
async def test_stop_does_not_hide_an_agent_that_the_version_has_ended(tmp_path, models):
    first, second = good(models), good(models, "2", OTHER, rollout=SHORT)

    async with running_follower(tmp_path, models) as it:
        it.agents = AgentsVerdict(is_open=True)
        await watch(it, first, second)
        await until(lambda: it.follower.version_of(it.decided[-1].model.sha256) == "2", "version 2")
        it.stop = "it is stopped"
        await until(lambda: it.withheld, "a withheld result")
        it.agents = AgentsVerdict("it is lost")
        await it.wait_for_status("2", "rolled-back", "1")
        assert ("2", "active") not in it.states


@pytest.mark.slow
@pytest.mark.parametrize(
    "rollout", [RolloutPolicy(), RolloutPolicy(health_window_s=0.3, is_urgent=True)]
)
async def test_version_that_needs_no_proof_is_kept_while_results_are_withheld(
    tmp_path, models, rollout
):
    async with running_follower(tmp_path, models) as it:
        await begin(it, good(models))
        it.stop = "it is stopped"
        it.follower.on_manifest(payload(good(models, "2", OTHER, rollout=rollout), 2))
        assert not (await it.wait_for_status("2", "active", "2")).reason
        await until(
            lambda: it.follower._acceptance.last_good().manifest.version == "2", "version 2"
        )
