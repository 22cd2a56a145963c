"""What a published result says about its source and its object."""

import time

import numpy as np
import pytest

from flockmq_agent.contract.messages import DetectedObject
from flockmq_agent.engine.results import Provenance
from flockmq_broker.api.errors import Refused
from tests.agent.inference.local.rig import OUTPUT, Rig, fields, model

pytestmark = pytest.mark.virtual_time

SCORE = OUTPUT._replace(classes=("jay",))
BIRDS = model((1, 2, 2, 1), "uint8", output=SCORE, outputs=(SCORE,))


@pytest.mark.parametrize(
    ("provenance", "expected"),
    [
        (None, [("1", None, None, "jay")]),
        (Provenance("pi", "1", "student"), [("1", None, "student", "jay")]),
        (Provenance("far", "9", "full", further_classes={"owl": 5}), [("9", "far", None, "owl")]),
        (Provenance("far", "9", "full", published=True), []),
    ],
)
async def test_result_names_its_source_and_is_published_once(provenance, expected):
    async with Rig(running=model(outputs=(SCORE,))) as rig:
        rig.worker.provenance = provenance
        await rig.send(1)
    keys = "version", "by", "kind", "best"
    assert [tuple(map(each.get, keys)) for each in rig.published] == expected
    assert rig.own.report()["forecast"] == [1]


async def see(rig, name, brightness=1):
    rig.own.inputs.picture.object = DetectedObject("door", name, "bird")
    rig.own.inputs.take_picture(np.full((2, 2, 3), brightness, np.uint8), time.monotonic_ns())
    await rig.results()
    result = rig.published[-1]
    return result["object"]["id"], [each["object"]["id"] for each in result["others"]]


async def test_result_lists_the_other_objects_in_sight():
    async with Rig(fields({"objects": "door"}), BIRDS) as rig:
        rig.own.note_objects(frozenset("ab"), repeats=True)
        assert not rig.published
        assert [await see(rig, name) for name in "ab"] == [("a", []), ("b", ["a"])]
        rig.own.note_objects(frozenset("c"), repeats=False)
        assert await see(rig, "c") == ("c", [])


async def test_empty_scene_is_published_once_and_then_only_on_request():
    async with Rig(fields({"objects": "door"}), BIRDS) as rig:
        rig.consumers.classes.add("owl")
        rig.own.note_objects(frozenset(), repeats=False)
        assert not rig.published
        rig.own.note_objects(frozenset(), repeats=True)
        await see(rig, "a")
        for _ in range(2):
            rig.own.note_objects(frozenset(), repeats=False)
        rig.follower.active = None
        rig.own.note_objects(frozenset(), repeats=True)
    assert [each["classes"] for each in rig.published] == [{"owl": 0}, {"jay": 4}, {"jay": 0}]
    assert (rig.published[-1]["horizon_s"], rig.published[-1]["state_age_ms"]) == (0, 0)
    assert rig.own.report()["forecast"] is None


async def test_crowd_lists_the_best_object_of_each_class_first_with_its_outputs():
    async with Rig(fields({"objects": "door"}), BIRDS) as rig:
        rig.own.note_objects(frozenset("abcd"), repeats=False)
        for name, brightness in ("a", 2), ("b", 3):
            await see(rig, name, brightness)
        rig.worker.provenance = Provenance("far", "1", "full", further_classes={"owl": 5})
        await see(rig, "c")
        assert await see(rig, "d") == ("d", ["b", "c", "a"])
    assert rig.published[-1]["others"][0]["outputs"] == {"y": [[12]]}


@pytest.mark.parametrize(("score", "best"), [(0.4, ""), (0.5, "jay")])
async def test_single_class_is_reported_as_best_from_a_score_of_one_half(score, best):
    async with Rig(running=model(outputs=(SCORE,))) as rig:
        await rig.send(score)
    assert rig.published[0].get("best") == best


async def test_results_without_their_output_are_counted_and_logged_by_version(monkeypatch, caplog):
    monkeypatch.setattr("flockmq_agent.engine.tensors.outputs.PUBLISHED_VALUES_MAX", 0)
    async with Rig(queue=5) as rig:
        for version in "12":
            rig.activate(model(), version)
            await rig.send(1, 2, 3)
            assert rig.problems["m/outputs"].times == 3
    assert caplog.text.count("too large to be published") == 2


async def test_other_objects_take_their_room_from_the_outputs(monkeypatch):
    monkeypatch.setattr("flockmq_agent.engine.tensors.outputs.OUTPUTS_BYTES_MAX", 50)
    async with Rig(fields({"objects": "door"}), BIRDS) as rig:
        rig.own.note_objects(frozenset("ab"), repeats=False)
        for name in "ab":
            await see(rig, name)
    assert ["outputs" in each for each in rig.published] == [True, False]


async def test_object_without_a_class_is_listed_last():
    async with Rig(fields({"objects": "door"}), BIRDS) as rig:
        rig.own.note_objects(frozenset("abc"), repeats=False)
        await see(rig, "a", 0)
        rig.worker.provenance = Provenance("far", "1", "full", further_classes={"owl": 0.7})
        await see(rig, "b", 0)
        assert await see(rig, "c") == ("c", ["b", "a"])


async def test_result_that_the_node_refuses_is_logged(caplog):
    def refuse(*_):
        raise Refused("the mesh is full")

    async with Rig() as rig:
        rig.node.publish_nowait = refuse
        await rig.send(1)
    assert "was not published: the mesh is full" in caplog.text
