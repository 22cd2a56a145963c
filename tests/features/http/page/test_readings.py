"""The readings of all devices on the page: which rows there are, and what a search finds."""

import asyncio
import json
from types import SimpleNamespace

import pytest

from flockmq.features.history.recorder import Series
from flockmq.features.http.page.limits import QUIET_S
from flockmq.features.http.page.readings import ReadingsQuery, find_readings
from flockmq_agent.world.reducer import World
from flockmq_broker.topics import topic_names
from flockmq_broker.topics.delivered import Delivered
from tests.features.http.page.pages import SITE, served
from tests.support.waiting import until

S = 10**9


@pytest.fixture
def find():
    """Return what fits a question, from a pump that is silent and a gas detector that is not."""
    world = World(SITE, "a")

    def send(device, name, now_ns, reading):
        topic = topic_names.sensor_topic(site=SITE, device=device, name=name)
        payload = json.dumps(reading).encode()
        sent = Delivered(device, 1, now_ns, 0, topic, payload, retained=False, rebuild=False)
        world.apply(sent, now_ns)

    send("pump", "motor", S, {"rms": 0.5, "deep": {"peak": 2}, "all": [1, 2]})
    now_ns = int((QUIET_S + 5) * S)
    send("gas", "hall", now_ns, {"ppm": 2**60, "alarm": True, "note": "x" * 500})

    def found(recorded=(), **question):
        ask = ReadingsQuery(**question)
        return asyncio.run(find_readings(world.snapshot(), ask, now_ns, recorded))

    return found


def test_each_value_has_a_row(find):
    found = find()
    assert found["devices"] == ["gas", "pump"]
    assert found["more"] == 0
    assert [(path, value) for path, value, _ in found["rows"]] == [
        ("sensor/gas/hall/ppm", str(2**60)),  # browsers would round it
        ("sensor/gas/hall/alarm", True),
        ("sensor/gas/hall/note", "x" * 80 + "…"),
        ("sensor/pump/motor/rms", 0.5),
        ("sensor/pump/motor/deep.peak", 2),
        ("sensor/pump/motor/all.0", 1),
        ("sensor/pump/motor/all.1", 2),
    ]


def test_values_with_a_history_have_rows_before_they_are_heard_again(find):
    old = "sensor/well/pump/litres"
    recorded = {"sensor/pump/motor/rms", "sensor/gas/hall/gone", "count/door", old}
    found = find(recorded)
    assert found["rows"][-2:] == [("count/door", None, None), (old, None, None)]
    assert len(found["rows"]) == 9
    assert found["devices"] == ["gas", "pump", "well"]
    assert find(recorded, device="well")["rows"] == [(old, None, None)]
    assert find(recorded, find="litres", only="quiet")["rows"] == [(old, None, None)]
    assert find(recorded, rows=1)["more"] == 8


def test_values_have_the_units_that_their_names_tell(find):
    assert find(find="hall")["units"] == {"sensor/gas/hall/ppm": "ppm"}


@pytest.mark.parametrize(
    ("question", "paths", "more"),
    [
        ({"find": "PUMP rms"}, ["sensor/pump/motor/rms"], 0),
        ({"find": "alarm true"}, ["sensor/gas/hall/alarm"], 0),
        ({"find": "nowhere"}, [], 0),
        ({"paths": ("sensor/gas/hall/ppm", "sensor/gas/gone/ppm")}, ["sensor/gas/hall/ppm"], 0),
        ({"device": "gas", "rows": 1}, ["sensor/gas/hall/ppm"], 2),
        ({"only": "quiet", "rows": 1}, ["sensor/pump/motor/rms"], 3),
    ],
)
def test_questions(find, question, paths, more):
    found = find(**question)
    assert [path for path, _, _ in found["rows"]] == paths
    assert found["more"] == more


@pytest.mark.parametrize("words", ["TÜR", "tu\u0308r"])
async def test_search_finds_both_spellings_of_an_accent(words):
    paths = ["sensor/a/b/tu\u0308r", "sensor/a/b/tür"]
    found = await find_readings(World(SITE, "a").snapshot(), ReadingsQuery(words), S, paths)
    assert [path for path, _, _ in found["rows"]] == paths


async def test_results_of_models_have_rows_unless_they_are_many():
    world = World(SITE, "a")
    outputs = {"label": ["waste"], "odds": [{"fine": 0.1}]}
    for name, found in (("heating", outputs), ("many", {"x": [list(range(9))]})):
        topic = topic_names.inference_topic(site=SITE, device="a", name=name)
        result = {
            "name": name, "version": "1", "tick_s": 1, "horizon_s": 0, "forecast": [], "latency_ms": 1,
            "state_age_ms": 0, "at_ms": 9, "outputs": found,
        }  # fmt: skip
        payload = json.dumps(result).encode()
        world.apply(Delivered("a", 1, 1, 0, topic, payload, retained=False, rebuild=False), S)
    found = await find_readings(world.snapshot(), ReadingsQuery(), S)
    assert found["rows"] == [
        ("inference/a/heating/outputs.label.0", "waste", 0),
        ("inference/a/heating/outputs.odds.0.fine", 0.1, 0),
    ]


def test_page_gets_readings_and_their_history(tmp_path):
    asked = []

    async def read(paths, minutes, points):
        asked.append((paths, minutes, points))
        return {"sensor/b/motor/rms": Series(9, 1, [(1, 0.0, 0.5, 1.0)])}

    async def whole(recorder):
        async with served(tmp_path, recorder=recorder) as here, here.open():
            topic = topic_names.sensor_topic(site=SITE, device="a", name="motor")
            here.node.publish_nowait(topic, b'{"rms": 0.5}')
            await until(lambda: here.world.snapshot().all_readings, "the reading")
            _, found = await here.ask("readings", find="rms")
            [[path, value, age]] = found["rows"]
            assert (path, value) == ("sensor/a/motor/rms", 0.5)
            assert age >= 0
            assert (await here.ask("readings", rows=0))[0] == 400
            assert (await here.ask("history", paths=[path] * 999))[0] == 400
            assert (await here.ask("enter"))[1]["records"] == (recorder is not None)
            return await here.ask("history", paths=[path], minutes=60, points=9)

    status, text = asyncio.run(whole(None))
    assert (status, "add [history] to device.toml" in text) == (404, True)
    status, found = asyncio.run(whole(SimpleNamespace(read=read, paths=tuple)))
    series = {"now": 9, "step": 1, "points": [[1, 0.0, 0.5, 1.0]]}
    assert (status, found) == (200, {"sensor/b/motor/rms": series})
    assert asked == [(("sensor/a/motor/rms",), 60, 9)]
