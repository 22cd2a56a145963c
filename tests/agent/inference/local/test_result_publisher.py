"""What a published result says about its source and its object."""

import time

import numpy as np
import pytest

from flockmq_agent.contract.messages import DetectedObject
from flockmq_agent.inference.engine.results import Provenance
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


async def see(rig, name):
    rig.own.inputs.picture.object = DetectedObject("door", name, "bird")
    rig.own.inputs.take_picture(np.ones((2, 2, 3), np.uint8), time.monotonic_ns())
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
        rig.readers.classes.add("owl")
        rig.own.note_objects(frozenset(), repeats=False)
        assert not rig.published
        rig.own.note_objects(frozenset(), repeats=True)
        await see(rig, "a")
        for _ in range(2):
            rig.own.note_objects(frozenset(), repeats=False)
        rig.follower.active = None
        rig.own.note_objects(frozenset(), repeats=True)
    assert [each["classes"] for each in rig.published] == [{"owl": 0}, {"jay": 4}, {"jay": 0}]
    assert rig.own.report()["forecast"] is None
