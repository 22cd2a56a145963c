"""`[model.inputs]`: what runs the model, and which versions fit."""

import asyncio
import time

import numpy as np
import pytest
from msgspec.structs import replace

from flockmq_agent.core.parts.events import DecisionEvent, NoResultEvent, ResultEvent
from flockmq_agent.engine.tensors.picture_tensor import Original
from flockmq_agent.inference.local.built_in_inputs import SHARED_STATE_INTERVAL_S
from flockmq_agent.inference.local.field_inputs import make
from flockmq_agent.inference.local.reading_queue import QUEUE_BYTES_MAX
from tests.agent.inference.local.rig import MS, PATH, TOPIC, Rig, fields, model, settle
from tests.agent.world.floor_messages import layout, scan, thing
from tests.agent.world.world_inputs import SITE, count, inference

pytestmark = pytest.mark.virtual_time

NEAREST = {"nearest": 1, "of": "distance"}
PICTURES = {"pictures": "door"}
GREY = model((1, 2, 2, 1), "uint8")


def picture(value):
    return np.full((2, 2, 3), value, np.uint8)


async def test_only_new_values_of_its_paths_run_the_model():
    async with Rig() as rig:
        assert rig.own.inputs.reads(TOPIC) and not rig.own.inputs.reads(f"{TOPIC}2")
        older, newer = rig.reading(1), rig.reading(2)
        rig.deliver(newer)
        assert await rig.results() == [2]
        rig.deliver(older, rig.reading(3, name="other"))
        await asyncio.sleep(2 * SHARED_STATE_INTERVAL_S)
        assert (len(rig.published), rig.status.unanswered, rig.status.dropped) == (1, 0, {})


async def test_own_result_does_not_run_the_model_again():
    async with Rig(fields([PATH, "inference/pi/m/forecast.0"]), model((1, 2))) as rig:
        result = inference("pi")
        payload = result.payload.replace(b"forecaster", b"m")
        own = replace(result, topic=f"flock/v1/{SITE}/inference/pi/m", payload=payload)
        rig.deliver(own, rig.reading(1))
        assert await rig.results() == [5.5]
        rig.deliver(replace(own, clock=rig.clock()))
        assert await rig.results() == []


async def test_one_array_may_complete_several_windows():
    async with Rig(fields({"samples": 2, "of": PATH}), model((1, 2))) as rig:
        assert await rig.send([1], [2, 3, 4, 5, 6, 7]) == [3, 7, 11]


async def test_result_counts_from_its_first_message_unless_that_was_retained():
    async with Rig(fields([PATH, "count/passed"]), model((1, 2))) as rig:
        now_ns = time.monotonic_ns()
        rig.deliver(*(replace(rig.reading(1), published_ns=now_ns - age * MS) for age in (9, 4)))
        await settle()
        later_ns = time.monotonic_ns()
        rig.deliver(replace(count("a", {"1": (5, 0)}), published_ns=now_ns - 9 * MS))
        assert await rig.results() == [6]
    assert [each.captured_ns for each in rig.emitted(ResultEvent)] == [now_ns - 9 * MS, later_ns]


@pytest.mark.parametrize("streams", [False, True])
async def test_model_of_only_state_runs_steadily_unless_it_would_add_the_same_input_twice(streams):
    async with Rig(fields("count/passed"), None) as rig:
        assert rig.follower.describe_mismatch(model(streams=streams)) == ""
        rig.activate(model(streams=streams))
        await asyncio.sleep(2.5 * SHARED_STATE_INTERVAL_S)
        assert len(rig.published) == (0 if streams else 2)
        rig.activate(model(streams=not streams), "2")
        rig.deliver(count("a", {"1": (5, 0)}))
        assert await rig.results() == [5]
        rig.published.clear()
        await asyncio.sleep(2 * SHARED_STATE_INTERVAL_S)
        assert len(rig.published) == (2 if streams else 0)


@pytest.mark.parametrize(("path", "value"), [("set/tasks/size", 0), ("alive/devices/size", 1)])
async def test_model_of_only_fleet_values_runs_without_any_message(path, value):
    async with Rig(fields(path)) as rig:
        await asyncio.sleep(1.5 * SHARED_STATE_INTERVAL_S)
    assert [each["forecast"] for each in rig.published] == [[value]]


async def test_change_of_a_fleet_value_runs_the_model():
    async with Rig(fields("retained/hall/limit")) as rig:
        for payload, expected in ((b"3", [3]), (b"3", []), (b"4", [4])):
            rig.world.retained.set("hall/limit", payload)
            rig.own.inputs.on_values_changed()
            assert await rig.results() == expected


async def test_mismatch_names_each_of_several_inputs_with_its_shape():
    image, speed = (
        model(shape, tensor={"name": name}).inputs[0]
        for name, shape in (("image", (1, 4, 3)), ("speed", (1,)))
    )
    pilot = model((13,))._replace(inputs=(image, speed), is_single_tensor=False)
    described = Rig(running=None).follower.describe_mismatch(pilot)
    assert described.startswith("it takes image (1, 4, 3), speed (1,): ")


async def test_version_is_checked_by_its_input_names_until_values_have_arrived():
    renamed, longer = model(tensor={"name": "renamed"}), model((1, 2))
    assert "closest key, inputs.x" in Rig(running=None).follower.describe_mismatch(renamed)
    assert Rig(running=renamed).follower.describe_mismatch(model()) == ""
    async with Rig() as rig:
        describe = rig.follower.describe_mismatch
        assert "renamed" in describe(renamed) and describe(longer) == ""
        await rig.send(1)
        assert "renamed" in describe(renamed) and describe(longer).startswith("it takes (1, 2): ")
        assert describe(model((1,))) == ""
        assert describe(model(dtype="str", is_single_tensor=False)) == "", (
            "a number can be given as text"
        )


@pytest.mark.parametrize(("source", "fitting"), [(NEAREST, model()), (PICTURES, GREY)])
async def test_first_version_must_have_the_shape_of_the_floor_or_of_a_picture(source, fitting):
    describe = Rig(fields(source), None).follower.describe_mismatch
    assert describe(fitting) == "" and describe(model((1, 5)))


async def test_picture_is_taken_in_the_layout_of_the_model():
    inputs = Rig(fields(PICTURES), GREY).own.inputs
    assert inputs.picture_layout(GREY)[:3] == (2, 2, 1)
    assert inputs.picture_layout(model()) is None


@pytest.mark.parametrize("rest_ms", [0, 1000])
async def test_result_for_a_resting_picture_is_repeated_until_picture_or_version_change(rest_ms):
    async with Rig(fields({**PICTURES, "rest_ms": rest_ms}), GREY, state_age_max_ms=500) as rig:

        async def show(new):
            await asyncio.sleep(0.4)
            rig.own.inputs.take_picture(new, time.monotonic_ns())
            (value,) = await rig.results()
            return value, rig.published[-1].get("kind", "full")

        again = "cached" if rest_ms else "full"
        assert [await show(each) for each in (picture(1), None, None, picture(2), None)] == [
            (4, "full"), (4, again), (4, again), (8, "full"), (8, again),
        ]  # fmt: skip
        rig.activate(GREY, "2")
        assert [await show(None), await show(None)] == [(8, "full"), (8, again)]
        assert [each["version"] for each in rig.published[-3:]] == ["1", "2", "2"]
        assert (rig.status.unchanged, rig.status.inferences) == ((4, 3) if rest_ms else (0, 7))
        assert not any("by" in each for each in rig.published)


async def test_result_is_not_repeated_after_another_input_has_changed():
    features = make("pi", {"inputs": {"x": {**PICTURES, "rest_ms": 1000}, "dial": PATH}})
    both = GREY._replace(inputs=(GREY.input, model(tensor={"name": "dial"}).input))
    async with Rig(features, both) as rig:
        rig.deliver(rig.reading(10))
        rig.own.inputs.take_picture(picture(1), time.monotonic_ns())
        assert await rig.results() == [14]
        for dial, new, expected in ((20, None, 24), (30, None, 34), (30, picture(2), 38)):
            rig.deliver(rig.reading(dial))
            rig.own.inputs.take_picture(new, time.monotonic_ns())
            assert await rig.results() == [expected]
        assert (await rig.send(40), await rig.send(50)) == ([48], [58])


async def test_teacher_gets_the_picture_at_its_own_size_from_the_original():
    rig, pictures = Rig(fields(PICTURES), GREY), []

    def client(local, _describe, _features, filled_picture):
        pictures.append(filled_picture)
        return local

    rig.own.run_through(client, is_split=False)
    async with rig:
        original = Original(lambda size: np.full((*size, 3), 9), 48)
        rig.own.inputs.take_picture(picture(1), time.monotonic_ns(), original)
        await settle()
    assert np.array_equal(pictures[0]()((4, 4)), np.full((4, 4, 3), 9))


async def test_originals_count_towards_the_size_of_the_queue():
    async with Rig(fields(PICTURES), GREY, queue=20) as rig:
        for brightness in range(6):
            original = Original(lambda _: None, QUEUE_BYTES_MAX // 5)
            rig.own.inputs.take_picture(picture(brightness), time.monotonic_ns(), original)
        assert await rig.results() == [8, 12, 16, 20]


async def test_model_of_objects_runs_only_for_an_object():
    features = make("pi", {"inputs": {"x": {"objects": "door"}, "dial": PATH}})
    async with Rig(features, GREY) as rig:
        assert (await rig.send(1), rig.events) == ([], [])


async def test_floor_runs_the_model_at_once_for_a_relevant_change_and_on_a_timer():
    async with Rig(fields(NEAREST)) as rig:
        scanned_ns = time.monotonic_ns() - 30 * MS
        rig.deliver(layout("pi", (0, 0, 0)), replace(scan(thing(1, 3, 4)), published_ns=scanned_ns))
        assert await rig.results() == [5]
        assert rig.emitted(ResultEvent)[0].basis.at_ns == scanned_ns + 30 * MS
        await asyncio.sleep(0.25)
    first, second, *_ = (each.latency_ns for each in rig.emitted(DecisionEvent))
    assert (first, second) == (30 * MS, 0), "only a new scan is the start of a latency"


async def test_scans_without_a_relevant_change_run_the_model_no_more_often_than_its_timer():
    async with Rig(fields(NEAREST)) as rig:
        rig.deliver(layout("pi", (0, 0, 0)))
        for _ in range(20):
            rig.deliver(scan(thing(1, 3, 4)))
            await asyncio.sleep(0.01)
    assert 2 <= len(rig.published) <= 5


@pytest.mark.parametrize("drives", [False, True])
async def test_only_commands_get_a_result_on_the_last_known_values(drives):
    rig, checked = Rig(fields([NEAREST, PATH]), model((1, 2))), []
    rig.own.check_basis = checked.append
    rig.own.inputs.drives_commands = drives
    async with rig:
        now_ns = time.monotonic_ns()
        seen = replace(scan(thing(1, 3, 4)), published_ns=now_ns - 30 * MS)
        rig.deliver(
            layout("pi", (0, 0, 0)), seen, replace(rig.reading(1), published_ns=now_ns - MS)
        )
        assert await rig.results() == [6]
        (result,) = rig.emitted(ResultEvent)
        assert (result.captured_ns, rig.published[0]["state_age_ms"]) == (now_ns, 30)
        assert checked == [result.basis]
        assert await rig.send(None) == []
        assert type(rig.events[-1]) is (ResultEvent if drives else NoResultEvent)
        assert "there is no value" in (rig.events[-1].lacks if drives else rig.events[-1].reason)


@pytest.mark.parametrize("drives", [False, True])
async def test_scan_beyond_the_age_limit_gives_no_decision(drives):
    async with Rig(fields(NEAREST), state_age_max_ms=20) as rig:
        rig.own.inputs.drives_commands = drives
        seen = replace(scan(thing(1, 3, 4)), published_ns=time.monotonic_ns() - 30 * MS)
        rig.deliver(layout("pi", (0, 0, 0)), seen)
        assert (await rig.results(), rig.status.stale) == ([], 1)


@pytest.mark.parametrize(("reading", "problems"), [(1, []), (100, ["range"])])
async def test_own_distance_for_nothing_near_may_exceed_a_quantised_range(reading, problems):
    quantised = model((1, 2), "int8", tensor={"scale": 0.1})
    async with Rig(fields([PATH, "floor/hall/nearest.rock.distance_m"]), quantised) as rig:
        rig.deliver(layout("pi", (0, 0, 0)), scan(), rig.reading(reading))
        assert await rig.results() == [100 + reading]
        assert list(rig.problems) == problems
