"""One table of inputs serves a version with the input `x`, and its successor, which also takes `new`."""

import asyncio
import time

import msgspec
import pytest

from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.core.problems.own_problems import own_problems
from flockmq_agent.core.problems.problem_list import ProblemList
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_agent.engine.tensors.named_arrays import NamedInputs
from flockmq_agent.inference.local.field_inputs import make
from flockmq_agent.inference.local.input_adapter import Trigger
from flockmq_agent.inference.local.user_features import COMPARISONS_MAX
from tests.agent.inference.local.rig import OUTPUT, PATH, Features, Rig, fields, model

pytestmark = pytest.mark.virtual_time

NEW = "sensor/pi/t/x"
ROCK = "floor/map/nearest.rock.distance_m"


def settings(**inputs):
    return make("pi", {"inputs": {"x": PATH} | inputs})


def successor(length=1):
    first = model()
    return first._replace(inputs=(first.input, first.input._replace(name="new", shape=(1, length))))


@pytest.mark.parametrize(
    "source",
    [NEW, ROCK, "min(sensor/+/t/x)", "retained/goal", {"last": 2, "of": NEW, "step": 2}, {"samples": 2, "of": NEW},
     {"nearest": 1}, {"pictures": "local/door"}, {"objects": "front"}],
)  # fmt: skip
async def test_input_that_the_version_lacks_neither_blocks_nor_triggers_it(source):
    async with Rig(settings(new=source)) as rig:
        assert await rig.send(3) == [3]
        assert not (rig.status.problem or rig.own.readings.queue_length)
        for value in range(4):
            rig.deliver(rig.reading(value, name="t"))
        for topic in [*rig.world.retained.topics]:
            rig.world.retained.set(topic, b"1")
        rig.own.inputs.on_values_changed()
        await asyncio.sleep(30)
        assert len(rig.published) == 1
        assert await rig.send(4) == [4]
        is_from_map = "nearest" in str(source)
        assert list(rig.problems) == ["inputs.new"] * is_from_map
        assert rig.follower.inputs.keys().unused == ("new",)


async def test_triggers_and_timers_follow_the_version_forward_and_back():
    async with Rig(settings(x="count/passed", new=NEW)) as rig:
        for info, expected in ((successor(), [7]), (model(), [0, 0]), (successor(), [7])):
            rig.activate(info)
            rig.published.clear()
            rig.deliver(rig.reading(7, name="t"))
            await asyncio.sleep(2.5)
            assert [result["forecast"][0] for result in rig.published] == expected


@pytest.mark.parametrize("window", [{"last": 3}, {"samples": 3, "step": 1}])
async def test_window_of_the_next_version_is_full_when_that_version_comes(window):
    async with Rig(settings(new=window | {"of": NEW})) as rig:
        await rig.send(100)
        assert rig.own.inputs.reads(rig.reading(0, name="t").topic)
        rig.deliver(*(rig.reading(value, name="t") for value in range(6)))
        rig.activate(successor(3), "2")
        rig.deliver(rig.reading(6, name="t"))
        assert await rig.results() == [115]


async def test_fallback_gets_its_own_inputs_and_leaves_the_triggers_alone():
    async with Rig(settings(new=NEW), successor()) as rig:
        await rig.send(1)
        into = NamedInputs(model().inputs)
        rig.own.inputs.fill(Trigger(Observation(time.monotonic_ns(), None)), into, successor())
        assert into == {"x": [1]}
        rig.deliver(rig.reading(2, name="t"))
        assert await rig.results() == [3]


async def test_input_that_keras_has_renumbered_is_found_beside_an_unused_one():
    inputs = make("pi", {"inputs": {"keras_tensor": PATH, "new": NEW}})
    async with Rig(inputs, model(tensor={"name": "keras_tensor_7"})) as rig:
        assert await rig.send(2) == [2]


async def test_input_that_reads_a_new_output_does_not_prevent_the_way_back():
    remembering = successor()._replace(outputs=(OUTPUT, OUTPUT._replace(name="memory")))
    describe = Rig(
        settings(new="inference/pi/m/outputs.memory.0"), remembering
    ).follower.describe_silenced
    assert describe(model(), remembering) == ""
    assert "outputs.memory" in describe(successor(), remembering)


async def test_input_that_nothing_configures_is_reported_at_once_with_the_closest_key():
    async with Rig(settings(other=NEW, nwe=NEW), successor()) as rig:
        report = msgspec.convert(
            {"device": "pi", "incarnation": 1, "uptime_s": 1} | rig.own.report(), DeviceReport
        )
    (problem,) = ProblemList().update(own_problems(report, {}), 0)
    assert "inputs.new is missing" in problem.why and "closest key, inputs.nwe" in problem.why


@pytest.mark.long
async def test_parked_rover_checks_a_version_against_its_last_reading():
    async with Rig(fields([PATH, ROCK]), model((1, 4))) as rig:
        assert rig.follower.describe_mismatch(model((1, 6))) == ""
        await rig.send([1, 2, 3])
        await asyncio.sleep(3600)
        assert "has 4 values, but the model takes 6" in rig.follower.describe_mismatch(
            model((1, 6))
        )
        assert rig.follower.describe_mismatch(model((4,))) == ""


async def test_missing_input_counts_against_a_version_only_while_the_previous_one_could_run():
    async with Rig(settings(new=NEW)) as rig:

        def state():
            return rig.follower.inputs.compare(successor(), model()).state

        assert state() == "unknown"
        await rig.send(1)
        assert state() == "no input"
        rig.deliver(rig.reading(1, name="t"))
        assert state() == "fits"
        await asyncio.sleep(11)
        assert state() == "unknown"
        await rig.send(1)
        assert state() == "no input"


async def test_python_features_show_a_mismatch_with_their_first_reading():
    old, new = model((1, 2)), model((1, 3))
    async with Rig(Features(), new) as rig:
        assert rig.follower.inputs.compare(new, old).state == "unknown"
        await rig.observe(1)
        assert rig.follower.inputs.compare(new, old).state == "wrong shape"


class FeaturesWithRatio(Features):
    """Features whose third value, which only the next version takes, fails on a reading of 0."""

    def fill(self, into):
        into[0, :2] = self.value
        if into.size == 3:
            into[0, 2] = 1 / self.value


@pytest.mark.parametrize("is_in_trial", [False, True])
async def test_python_features_get_another_chance_after_one_bad_reading(is_in_trial):
    old, new = model((1, 2)), model((1, 3))
    async with Rig(FeaturesWithRatio(), old if is_in_trial else new) as rig:
        await rig.observe(0)
        if is_in_trial:
            assert rig.follower.describe_mismatch(new)
        else:
            assert rig.follower.inputs.compare(new, old).state == "wrong shape"
            rig.activate(old)
        await rig.observe(1)
        assert rig.follower.inputs.compare(new, old).state == "fits"


async def test_python_features_are_not_called_for_an_unfit_version_forever():
    old, new = model((1, 2)), model((1, 3))
    async with Rig(Features(), old) as rig:
        assert rig.follower.describe_mismatch(new)
        for state in ["wrong shape"] * COMPARISONS_MAX + ["unknown"]:
            await rig.observe(1)
            assert rig.follower.inputs.compare(new, old).state == state
            assert rig.follower.inputs.compare(new, old).state == "unknown"


@pytest.mark.parametrize("source", [NEW, ROCK])
async def test_waiting_for_the_first_inputs_after_a_start_is_no_failure(source):
    async with Rig(settings(new=source), successor()) as rig:
        await rig.send(1)
        await asyncio.sleep(1)
        assert "inputs.new" in rig.status.problem
        assert rig.status.failed == 0


async def test_value_that_goes_missing_later_is_a_failure():
    async with Rig() as rig:
        await rig.send(1)
        await rig.send(None)
        assert rig.status.failed == 1
