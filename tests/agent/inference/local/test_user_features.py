"""Features that a user wrote: when they run the model, which versions fit them, and what happens when they fail."""

import time
from types import SimpleNamespace

import numpy as np
import pytest

from flockmq_agent.core.parts.events import NoResultEvent, ResultEvent
from flockmq_agent.inference.local.input_adapter import LOGGED_MAX
from flockmq_agent.inference.local.user_features import NEEDS_NAMES
from flockmq_agent.world.values.paths import parse_path
from tests.agent.inference.local.rig import MS, PATH, Features, Rig, model

pytestmark = pytest.mark.virtual_time

PAIR, TRIPLE, TEXT = model((1, 2)), model((1, 3)), model((1, 2), "str", is_single_tensor=False)


class Following:
    """Features with named inputs, which follow a value of the world."""

    horizon_s, paths, value = 0.0, (parse_path(PATH),), None

    def note(self, _observation, world):
        self.value = world.all_readings["pi", "s"].message["x"]

    def inputs(self):
        return {"x": [[self.value + 0]]}

    def state_age_ns(self):
        return 5 * MS


class Fitting(Following):
    """The same with all optional methods. They let only readings above 0 run the model."""

    oldest, shape = "the door", ()

    def hear(self, _messages, world):
        return world.all_readings["pi", "s"].message["x"] > 0

    def fit(self, tensors):
        self.shape = tensors[0].shape

    def inputs(self):
        return {"x": np.full(self.shape, self.value)}

    def missing(self, world):
        return world.all_readings["pi", "s"].message["x"] and ""


@pytest.mark.parametrize(("keys", "expected"), [({}, [2]), ({"queue": 5}, [1, 2])])
async def test_observations_run_the_model(keys, expected):
    async with Rig(Features(), PAIR, **keys) as rig:
        rig.own.inputs.drives_commands = True
        assert not rig.own.inputs.follows_world and not rig.own.elsewhere
        assert await rig.observe(1, 2) == expected
        assert (rig.published[-1]["state_age_ms"], rig.published[-1]["horizon_s"]) == (3, 10)
        assert list(rig.emitted(ResultEvent)[-1].inputs["input"]) == [2, 0]
        assert (rig.status.superseded, rig.status.last_failure) == (2 - len(expected), "")


async def test_result_carries_the_tick_s_of_its_reading():
    class Reading(float):
        tick_s = 12.0

    async with Rig(Features(), PAIR) as rig:
        await rig.observe(Reading(1))
    assert rig.published[0]["tick_s"] == 12


async def test_features_that_ignore_every_reading_are_reported():
    async with Rig(Features(), None) as rig:
        assert (rig.status.last_failure, rig.status.problem) == ("", "")
        await rig.observe(None)
        assert "use none of this device's readings" in rig.status.last_failure
        await rig.observe(1, None)
        assert (rig.status.last_failure, rig.status.unanswered) == ("", 1)


async def test_each_exception_costs_one_result_and_only_the_first_different_ones_are_logged(caplog):
    async with Rig(Features(), PAIR) as rig:
        assert await rig.observe("a", "a") == []
        assert caplog.text.count("the features failed") == 1
        assert rig.status.problem.startswith("ValueError")
        assert await rig.observe(*(f"b{each}" for each in range(LOGGED_MAX + 1)), 3) == [3]
        assert caplog.text.count("the features failed") == LOGGED_MAX
        assert len(rig.emitted(NoResultEvent)) == rig.status.failed == LOGGED_MAX + 3
        assert rig.own.inputs.problem.startswith("ValueError")


@pytest.mark.parametrize("keys", [{}, {"queue": 5}])
@pytest.mark.parametrize(("running", "reason"), [(TRIPLE, "ValueError"), (TEXT, NEEDS_NAMES)])
async def test_input_that_the_features_cannot_fill_gives_no_result(keys, running, reason):
    async with Rig(Features(), running, **keys) as rig:
        assert await rig.observe(1) == []
        assert rig.status.last_failure.startswith(reason)


async def test_first_version_fits_until_the_features_have_had_an_observation():
    rig = Rig(Features(), None)
    describe = rig.follower.describe_mismatch
    assert describe(TRIPLE) == ""
    await rig.observe(1)
    assert describe(TRIPLE).startswith("it takes (1, 3): ValueError")
    assert (describe(PAIR), describe(TEXT)) == ("", f"it takes (1, 2): {NEEDS_NAMES}")


async def test_later_version_fits_if_it_can_be_filled_or_takes_what_the_running_one_does():
    describe = Rig(Features(), PAIR).follower.describe_mismatch
    assert describe(TRIPLE) and describe(TEXT)
    describe = Rig(Features(), TRIPLE).follower.describe_mismatch
    assert describe(model((1, 3), tensor={"name": "renamed"})) == ""


async def test_named_inputs_reject_a_version_only_if_they_fit_the_running_version():
    renamed = model(tensor={"name": "renamed"})
    assert Rig(Following(), None).follower.describe_mismatch(renamed) == ""
    async with Rig(Following()) as rig:
        assert rig.follower.describe_mismatch(renamed) == ""
        assert await rig.send(4) == [4]
        assert "renamed" in rig.follower.describe_mismatch(renamed)


async def test_features_with_paths_follow_the_world_and_not_the_sensor():
    async with Rig(Following()) as rig:
        inputs = rig.own.inputs
        assert inputs.follows_world and inputs.reads("flock/v1/x") and not inputs.reads("local/x")
        assert await rig.send(4) == [4]
        rig.deliver(rig.reading(5, name="other"))
        assert await rig.observe(6) == []
        assert (rig.status.failed, rig.status.dropped) == (0, {})


@pytest.mark.parametrize("has_fill", [True, False])
async def test_features_follow_the_sensor_unless_they_have_named_inputs_and_paths(has_fill):
    """Those for earlier releases may use the name `paths` for something else."""
    more = {"fill": lambda into: into.fill(7), "paths": ["a.csv"]} if has_fill else {}
    features = SimpleNamespace(
        horizon_s=0, note=lambda *_: None, inputs=lambda: {"x": [7]}, state_age_ns=int, **more
    )
    async with Rig(features) as rig:
        assert (await rig.send(1), await rig.observe(1)) == ([], [7])


async def test_features_may_decline_a_message_and_adapt_to_the_model():
    async with Rig(Fitting(), TRIPLE) as rig:
        assert rig.status.problem.startswith("KeyError")
        rig.deliver(rig.reading(1), rig.reading(-1))
        assert (await rig.results(), rig.status.superseded, rig.status.problem) == ([], 0, "")
        assert await rig.send(2) == [6]
        assert await rig.send("text") == []
        assert rig.emitted(NoResultEvent)[0].reason.startswith("TypeError")


async def test_state_that_is_too_old_is_named_by_the_features():
    async with Rig(Fitting(), state_age_max_ms=4) as rig:
        assert (await rig.send(1), rig.status.stale) == ([], 1)
        assert rig.status.last_failure.startswith("the door is older than 4 ms")


async def test_observation_beyond_the_deadline_is_skipped():
    async with Rig(Features(), PAIR, deadline_ms=5) as rig:
        late = SimpleNamespace(captured_ns=time.monotonic_ns() - 6 * MS, reading=1)
        rig.own.inputs.observe(late)
        assert (await rig.results(), rig.status.late) == ([], 1)
