"""A model's pictures: the crop, the motion gate, and the objects of a camera."""

import asyncio
from types import SimpleNamespace

import aiomqtt
import msgspec
import numpy as np
import pytest

from flockmq.features.cameras.frames import Frame
from flockmq.features.cameras.model_pictures.part import ModelPicturesPart
from flockmq.features.cameras.tracking.tracker import Track
from flockmq.features.rules.rule import Rule
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.recording import PICTURE_TOPIC, RECORD_TOPIC
from flockmq_agent.core.config.tables.rules import RuleConfig
from flockmq_agent.engine.results import InferenceResult, Provenance
from flockmq_agent.inference.local.field_inputs import make
from flockmq_agent.inference.local.result_cache import ResultCache
from flockmq_agent.world.values.paths import PathEntry
from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import MODEL, Workbench
from tests.features.cameras.scripted import DETECTOR, GREEN, RED, film, scene
from tests.support.waiting import DEADLINE_S, until

cv2 = pytest.importorskip("cv2")

MEANS = kinds.colour_means([1, 4, 6, 3], [1, 2])
SECOND = 10**9


@pytest.fixture
def workbench(tmp_path, call):
    return Workbench(tmp_path, call)


def means(result):
    return [round(each) for each in result["outputs"]["scores"][0]]


async def show(pi, picture):
    await pi.device.node.publish("photo", cv2.imencode(".png", picture[..., ::-1])[1].tobytes())
    return (await pi.results(1))[0]


def wide_picture():
    """Return a black picture of 80 x 40 with a green centre of 20 x 20, and a red corner at the top right."""
    picture = np.zeros((40, 80, 3), np.uint8)
    picture[10:30, 30:50], picture[:10, 60:] = GREEN, RED
    return picture


@pytest.mark.slow
@pytest.mark.parametrize("source", ['pictures = "photo"', 'camera = "film.avi"'])
@pytest.mark.parametrize(("crop", "colour"), [("[0.75, 0, 1, 0.25]", RED), ("0.5", GREEN)])
async def test_model_sees_only_the_crop(workbench, monkeypatch, source, crop, colour):
    monkeypatch.chdir(workbench.folder)
    film("film.avi", [wide_picture()] * 3)
    async with workbench.device(f"{MODEL}inputs.input = {{ {source}, crop = {crop} }}") as pi:
        await pi.publish(workbench.version(MEANS, "--deviation 1"))
        assert means(await show(pi, wide_picture())) == list(colour)


@pytest.mark.slow
@pytest.mark.parametrize(("pretends", "colour"), [("1", GREEN), ("", RED)])
async def test_film_replaces_the_camera_only_on_pretended_hardware(
    workbench, monkeypatch, pretends, colour
):
    monkeypatch.setenv("FLOCKMQ_PRETEND", pretends)
    film(workbench.folder / "board.avi", [np.full((8, 8, 3), RED, np.uint8)] * 3)
    film(workbench.folder / "pi.avi", [np.full((8, 8, 3), GREEN, np.uint8)] * 3)
    table = '{ camera = "board.avi", film = "{device}.avi" }'
    async with workbench.device(f"{MODEL}inputs.input = {table}") as pi:
        await pi.publish(workbench.version(MEANS, "--deviation 1"))
        assert means((await pi.results(1))[0]) == list(colour)


async def test_missing_film_is_named(workbench, monkeypatch):
    monkeypatch.setenv("FLOCKMQ_PRETEND", "1")
    with pytest.raises(ConfigError, match=r"inputs.input: film: there is no file .*/pi.avi"):
        async with workbench.device(
            f'{MODEL}inputs.input = {{ camera = 0, film = "{{device}}.avi" }}'
        ):
            pass


@pytest.mark.parametrize(
    "crop",
    [
        [10, 20, 300, 400],
        [-0.1, 0, 1, 1],
        [0.5, 0, 0.5, 1],
        [0, 1, 1, 0],
        [0, 0, 1],
        0,
        224,
        True,
        "centre",
        float("nan"),
        ["0", 0, 1, 1],
    ],
)
def test_crop_outside_the_picture_is_refused(crop):
    with pytest.raises(
        ConfigError, match=r"inputs.x: crop = .*; write \[left, top, right, bottom\]"
    ):
        make("pi", {"inputs": {"x": {"camera": 0, "crop": crop}}})


def grey(level):
    return np.full((8, 8, 3), level, np.uint8)


@pytest.mark.slow
async def test_unchanged_picture_repeats_the_result_until_dusk_or_a_new_version(workbench):
    table = f'{MODEL}inputs.input = {{ pictures = "photo", rest_ms = 600_000 }}'
    async with workbench.device(table) as pi:
        await pi.publish(workbench.version(MEANS, "--deviation 1"))
        results = [await show(pi, grey(level)) for level in range(100, 76, -4)]
        assert [means(each)[0] for each in results] == [100, 100, 100, 88, 88, 88]
        assert [each.get("kind") for each in results] == [None, "cached", "cached"] * 2
        assert pi.worker["unchanged"] == 4
        await pi.publish(workbench.version(MEANS, "--deviation 2"))
        result = await show(pi, grey(88))
        assert (result["version"], result.get("kind"), means(result)[0]) == ("2", None, 44)


@pytest.mark.slow
@pytest.mark.parametrize("key", ["", ", rest_ms = 1"])
async def test_model_gets_an_unchanged_picture_without_rest_or_after_it(workbench, key):
    async with workbench.device(f'{MODEL}inputs.input = {{ pictures = "photo"{key} }}') as pi:
        await pi.publish(workbench.version(MEANS, "--deviation 1"))
        await show(pi, grey(100))
        await asyncio.sleep(0.002)
        assert means(await show(pi, grey(101)))[0] == 101


@pytest.mark.parametrize(("is_published", "hits"), [(False, 1), (True, 0)])
async def test_device_that_decides_gets_unchanged_pictures_too(is_published, hits):
    def fill(_):
        return (SimpleNamespace(revision=1),)

    async def infer_filled(fill):
        return fill({}), InferenceResult(None, 0, None, Provenance("b", "1", "full", is_published))

    client, follower = SimpleNamespace(infer_filled=infer_filled), SimpleNamespace(active=object())
    cache = ResultCache(client, "pi", follower, lambda: SimpleNamespace(inputs=()))
    for _ in range(2):
        await cache.infer_filled(fill)
    assert cache.hits == hits


def camera(workbench, table, more=""):
    (workbench.folder / "kinds.txt").write_text("bird\ncat\ndog\n")
    film(workbench.folder / "film.avi", [scene()])
    return workbench.device(
        f'{MODEL}inputs.input = {table}\n[[sensor]]\nname = "door"\nsource = "film.avi"\n'
        f'model = "{DETECTOR}"\nlabels = "kinds.txt"\n{more}'
    )


RED_BOX, GREEN_BOX = (0.25, 0.25, 0.5, 0.5), (0.5, 0.5, 0.75, 0.75)


def in_place_of_the_camera(pi):
    """Return a function that shows objects to the model, and returns the object and the class of each new result."""
    door = pi.device._parts.require(ModelPicturesPart)._objects._camera
    watcher, door.watcher = door.watcher, None

    async def see(second, results, *things, colours=(RED, GREEN), hidden=()):
        whole = scene((1, 1, colours[0]), (2, 2, colours[1]))[..., ::-1]
        tracks = [Track(*each, 0 if each in hidden else second * SECOND) for each in things]
        watcher(Frame(whole, second * SECOND, 1.0, whole), tracks, SimpleNamespace(masks=()))
        found = await pi.results(results)
        if found:
            await until(
                lambda: newest(pi) and newest(pi).tick_s == found[-1]["tick_s"], "the result"
            )
        return [(each.get("object", {}).get("id"), each.get("best")) for each in found]

    return see


def newest(pi):
    heard = pi.device.world.result("pi", "m")
    return heard and heard.message


@pytest.mark.slow
@pytest.mark.parametrize(
    ("field", "limit"),
    [
        ("classes.r", {"above": 128}),
        ("classes.g", {"below": 128}),
        ("best", {"equals": "r"}),
        ("forecast.0", {"above": 128}),
        ("outputs.scores.0.0", {"above": 128}),
    ],
)
async def test_rule_holds_as_long_as_it_does_for_any_object_in_sight(workbench, field, limit):
    rule = Rule(
        msgspec.convert({"name": "jay", "when": f"inference/+/m/{field}", **limit}, RuleConfig)
    )
    jay, sparrows = ("jay", "bird", RED_BOX), [(f"s{at}", "bird", GREEN_BOX) for at in range(20)]
    async with camera(workbench, '{ objects = "door", crop = 0.5 }') as pi:
        see = in_place_of_the_camera(pi)
        await pi.publish(workbench.version(MEANS, "--deviation 1", labels="rgb"))
        for second, results, things, holds in (
            (1, 21, [jay, *sparrows], True),
            (2, 1, [jay, sparrows[0], sparrows[-1]], True),
            (3, 1, sparrows[-1:], False),
            (4, 1, [jay], True),
            (5, 1, [], False),
        ):
            await see(second, results, *things)
            value = rule.value_in(PathEntry("pi", "m", newest(pi), 0))
            assert (rule.holds(value), rule.type_mismatch(value)) == (holds, ""), second


@pytest.mark.slow
async def test_objects_are_recorded_on_request_before_any_version(workbench):
    async with camera(workbench, '{ objects = "door", crop = 0.5 }') as pi:
        see = in_place_of_the_camera(pi)
        async with aiomqtt.Client("127.0.0.1", pi.device.port) as recorder:
            await recorder.subscribe(PICTURE_TOPIC)
            await recorder.publish(RECORD_TOPIC, '{"size": [6, 4]}')
            await until(pi.device._parts.require(ModelPicturesPart)._size, "the request")
            await see(1, 0, ("jay", "bird", RED_BOX))
            message = await asyncio.wait_for(anext(recorder.messages), DEADLINE_S)
    picture = cv2.imdecode(np.frombuffer(message.payload, np.uint8), cv2.IMREAD_COLOR)
    assert picture[..., ::-1].tolist() == np.full((4, 6, 3), RED).tolist()


@pytest.mark.slow
async def test_quiet_feeder_repeats_its_result_and_is_no_problem(workbench):
    rule = '[[rule]]\nname = "jay"\nwhen = "inference/+/m/best"\nequals = "r"'
    async with camera(workbench, '{ objects = "door", crop = 0.5 }', rule) as pi:
        see, jay = in_place_of_the_camera(pi), ("jay", "bird", RED_BOX)
        await pi.publish(workbench.version(MEANS, "--deviation 1", labels="rgb"))
        assert await see(1, 0) == []
        assert await see(11, 1) == [(None, None)]
        await until(lambda: pi.device.report()["rules"]["jay"]["values"], "the rule's value")
        assert not pi.device.report()["rules"]["jay"]["problem"]
        for second in (12, 22):
            assert await see(second, 1, jay) == [("door-jay", "r")]


@pytest.mark.slow
async def test_object_that_changes_where_it_stands_gets_its_new_name_among_others(workbench):
    async with camera(workbench, '{ objects = "door", crop = 0.5 }') as pi:
        see, swapped = in_place_of_the_camera(pi), (GREEN, RED)
        a, b, c = ("a", "bird", RED_BOX), ("b", "bird", GREEN_BOX), ("c", "bird", GREEN_BOX)
        await pi.publish(workbench.version(MEANS, "--deviation 1", labels="rgb"))
        assert await see(1, 2, a, b) == [("door-a", "r"), ("door-b", "g")]
        assert await see(9, 1, a, b, c, colours=swapped) == [("door-c", "r")]
        assert await see(11, 2, a, b, c, colours=swapped) == [("door-a", "g"), ("door-b", "r")]
        assert await see(12, 1, a) == [("door-a", "r")], "the run after others have left"
        await pi.publish(workbench.version(MEANS, "--deviation 1", labels="RGB"))
        assert await see(13, 1, a, colours=swapped) == [("door-a", "G")], "a new version's run"


@pytest.mark.slow
async def test_hidden_object_keeps_its_name_until_it_is_seen_again(workbench):
    async with camera(workbench, '{ objects = "door", crop = 0.5 }') as pi:
        see, a, swapped = in_place_of_the_camera(pi), ("a", "bird", RED_BOX), (GREEN, RED)
        await pi.publish(workbench.version(MEANS, "--deviation 1", labels="rgb"))
        assert await see(1, 1, a) == [("door-a", "r")]
        assert await see(11, 1, a, colours=swapped, hidden=[a]) == [("door-a", "r")]
        assert await see(12, 0, a, colours=swapped, hidden=[a]) == []
        assert await see(13, 1, a, colours=swapped) == [("door-a", "g")]


@pytest.mark.slow
async def test_each_object_of_a_kind_is_classified_until_it_leaves(workbench):
    async with camera(workbench, '{ objects = "door", kinds = ["Bird"], crop = 0.5 }') as pi:
        see, small = in_place_of_the_camera(pi), (0.3, 0.3, 0.4, 0.4)
        a, b = ("a", "bird", RED_BOX), ("b", "bird", GREEN_BOX)
        await pi.publish(workbench.version(MEANS, "--deviation 1", labels="rgb"))
        both = [("door-a", "r"), ("door-b", "g")]
        assert await see(1, 2, ("a", "bird", small), b, ("c", "cat", RED_BOX)) == both
        assert await see(2, 1, a, b) == both[:1], "a better picture"
        assert await see(3, 0, a, b) == []
        assert await see(4, 1, b) == both[1:], "the object that stays"
        await pi.publish(workbench.version(MEANS, "--deviation 1", labels="RGB"))
        assert await see(5, 1, b) == [("door-b", "G")]
        assert await see(6, 1) == [(None, None)]
        assert pi.device.world.result("pi", "m").message.classes == dict.fromkeys("RGB", 0)
        assert not pi.worker["problem"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("table", "more", "sentence"),
    [
        ('{ objects = "door", kinds = ["birds"] }', "", 'no class is called "birds"; did you mean "bird"'),
        ('{ objects = "door", kinds = ["bird"] }', 'kinds = ["cat"]', "add it to kinds in"),
        ('{ objects = "gate" }', "", 'no camera "gate"; write objects = "door"'),
    ],
)  # fmt: skip
async def test_objects_that_would_never_come_are_refused(workbench, table, more, sentence):
    with pytest.raises(ConfigError, match=sentence):
        async with camera(workbench, table, more):
            pass
