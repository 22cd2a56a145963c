"""Mappings from foreign messages to scans and poses."""

import asyncio
import contextlib
import json
import math
import sys
import threading
import time

import pytest

from flockmq.features.mqtt_sensors.mappings import expression
from flockmq.features.mqtt_sensors.sensor import make
from flockmq.testing import LocalFleet, until
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.core.config.device_config import load
from flockmq_agent.sensors.floor.scan_faults import UNREADABLE
from tests.features.floor_tracker.devices import places, thing

pytestmark = pytest.mark.virtual_time

SQUARE = [[0, 0], [9, 0], [9, 9], [0, 9]]
BY_ID = {"hold": "id", "hold_s": 4}
BY_TOPIC = {"hold": "topic", "hold_s": 4, "topics": ["in", "beat"], "jq": 'held("in")'}
TURNED = {"frames": {"own": [10, 0, math.pi / 2]}}
PAIRS = [[0.191, 0.752, 3, 4], [0.809, 0.752, 3, 0], [0.653, 0.259, 8, 0], [0.347, 0.259, 8, 4]]
CAMERA = {"camera": {"pixels": [1280, 720], "floor": PAIRS}}
ANNA, BERT = thing("person", 1, 2, id="anna"), thing("person", 5, 5, id="bert")
POSE = {"x_m": 1, "y_m": 2, "heading_rad": 0}


def table(keys):
    return {"topics": ["in"], "jq": ".", **keys}


def mapped(keys, key="scan"):
    return make("gate", {key: table(keys)})


def give(sensor, content, topic="in", *, retained=False):
    """Pass a message to a sensor, and return what it would publish."""
    payload = content if isinstance(content, bytes) else json.dumps(content).encode()
    number = sensor.client_filters.index(topic)
    sensor.on_dated_message(number, topic, payload, time.monotonic_ns(), retained=retained)
    return sensor.observation()


async def keep_giving(sensor, content, seconds, topic="in"):
    for _ in range(seconds):
        await asyncio.sleep(1.001)
        seen = give(sensor, content, topic)
    return seen


def ids(seen):
    return [each.id for each in seen.sightings]


@contextlib.asynccontextmanager
async def running(keys):
    floor = {"zones": {"all": SQUARE}, "observers": {"eye": {"covers": SQUARE}}}
    async with LocalFleet() as fleet:
        sensor = {"name": "eye", "scan": table(keys)}
        await fleet.add_device({"device": "gate", "sensor": [sensor], "floor": floor})
        yield fleet


def age_s(device):
    (observer,) = device.world.floor("map").observers
    return (time.monotonic_ns() - observer.scanned_ns) / 1e9


@pytest.mark.parametrize(
    ("keys", "text"),
    [
        ({"jq": ".a |\n{x"}, r"jq in \[sensor.scan\] is invalid: syntax error.* line 2"),
        ({"jq": ""}, "is invalid"),
        ({"topics": "in"}, "topics"),
        ({"topics": ["flock/#"]}, "flockmq's own"),
        ({"topics": ["in/+"]}, "would replace each other"),
        ({"hold": "id"}, "give both"),
        ({"hold_ms": 4}, "hold_s"),
        ({"available": {"topic": "+/status"}}, "wildcard"),
        ({"available": {"topic": "status", "jq": "online"}}, "jq of available"),
        ({"frames": {"own": [1, 2, 90]}}, "give radians"),
        ({"available": [{"topic": "status"}] * 2}, "a topic twice"),
        ({"available": {"topc": "status"}}, "did you mean"),
        ({"frames": {"self": [1, 2, 0]}}, "mount"),
        ({"camera": {"floor": PAIRS}}, "pixels"),
        ({"camera": {"pixels": [640, 480]}}, "no calibration"),
        ({"camera": {"zones": {}}}, "unknown key"),
        (CAMERA | TURNED, "remove `frames`"),
    ],
)
async def test_mistake_in_the_settings_is_named(keys, text):
    with pytest.raises(SensorError, match=text):
        mapped(keys)


async def test_missing_package_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "jq", None)
    with pytest.raises(SensorError, match="pip install jq"):
        mapped({})


@pytest.mark.parametrize(
    ("keys", "content", "text"),
    [
        ({"jq": ".x / 100"}, {}, "jq fails: null"),
        ({"jq": ".people"}, {}, "jq gives null"),
        ({"jq": ".[]"}, [ANNA, BERT], "2 results"),
        ({"jq": "repeat(.)"}, [], "over 256 results"),
        ({}, b"\xff", "not UTF-8"),
        ({}, b"[{", "not valid JSON"),
        ({}, ANNA, "give a list"),
        ({}, [ANNA | {"x": math.nan}], "no position"),
        ({}, [ANNA | {"id": 2**60}], "tostring"),
        (TURNED, [ANNA], "no frame"),
        (TURNED, {"objects": [], "frame": "cellar"}, "not in `frames`"),
        (CAMERA, [{"kind": "person", "box": [0.1, 0.1, 0.3, 0.9]}], "in pixels"),
        (CAMERA, [{"kind": "person", "box": [1500, 100, 1600, 900]}], "exceeds the image"),
        (BY_ID, thing("person", 1, 2), "have an id"),
        (BY_ID, ANNA | {"gone": "false"}, "true or false"),
        (BY_ID, [ANNA | {"id": each} for each in range(257)], "over 256 ids"),
        (BY_TOPIC | {"jq": 'held("typo")'}, [], "no message has come on typo"),
        (BY_TOPIC | {"jq": "empty"}, [], "gives nothing"),
        (BY_TOPIC | {"jq": "[]"}, b"\xff", "not UTF-8"),
        (BY_TOPIC, [ANNA] * 30, "1024 bytes"),
    ],
)
async def test_message_that_cannot_be_mapped_is_named_and_covers_nothing(keys, content, text):
    sensor = mapped(keys)
    assert not give(sensor, content).floor.is_whole
    _, state, problem, *_ = sensor.report()
    assert (state, text in problem, "(message on in: " in problem) == ("blind", True, True), problem


@pytest.mark.parametrize(
    ("keys", "content", "placed", "unplaced"),
    [
        ({"jq": "map(.x /= 1)"}, [ANNA | {"x": None}], [], (UNREADABLE,)),
        ({"jq": 'error("the lens is closed")'}, [], [], ()),
        ({}, [ANNA | {"id": 2**60}, BERT | {"x": None}], [""], ("person",)),
        (TURNED, [ANNA, BERT | {"frame": "own"}], ["bert"], ("person",)),
        (CAMERA, [{"kind": "cart", "box": [1500, 100, 1600, 900]}], [], ("cart",)),
        (BY_ID | {"jq": ".[] | .x /= 1"}, [ANNA, BERT | {"x": None}], ["anna"], (UNREADABLE,)),
        (BY_ID, [ANNA | {"score": 87}, BERT | {"gone": "no"}], ["anna", "bert"], ()),
        (BY_ID, {"id": "anna", "kind": "person"}, [], ("person",)),
        (BY_TOPIC, b"[{", [], (UNREADABLE,)),
    ],
)
async def test_flaw_of_a_message_loses_no_detection(keys, content, placed, unplaced):
    seen = give(mapped(keys), content)
    assert ([each.id for each in seen.sightings or ()], seen.floor.unplaced) == (placed, unplaced)


@pytest.mark.parametrize("later", [ANNA, {"id": "anna", "gone": True}])
async def test_id_without_a_position_is_unplaced_until_there_is_news_of_it(later):
    sensor = mapped(BY_ID)
    give(sensor, {"id": "anna", "kind": "person"})
    assert (await keep_giving(sensor, BERT, 2)).floor.unplaced == ("person",)
    assert give(sensor, later).floor.unplaced == ()


@pytest.mark.slow
async def test_track_is_held_until_its_id_is_said_to_be_gone():
    async with running(BY_ID | {"hold_s": 1}) as fleet:
        gate, held = fleet.device("gate"), {}
        for step in range(25):
            content = [ANNA | {"id": "Anna_1"}, BERT] if step < 8 else []
            await gate.publish(
                "in", json.dumps([{"id": "Anna_1", "gone": True}] if step == 8 else content)
            )
            await asyncio.sleep(0.2)
            (observer,) = gate.world.floor("map").observers
            held |= {each.obstacle: each.is_held for each in observer.report.tracks}
        assert (held, observer.report.tracks) == ({"eye-anna-1": False, "eye-bert": True}, ())


@pytest.mark.slow
@pytest.mark.parametrize(
    "endless",
    ["until(false; .)", "[repeat(1)]", "def f: 1 + f; f", '"x" * (. + 1e9)', "[range(2e5)]"],
)
async def test_expression_that_exceeds_a_limit_fails_and_spares_the_others(endless):
    sensor, other = mapped({"jq": f"if . == 0 then {endless} else . end"}), mapped({})
    assert give(sensor, 0).floor.unplaced == (UNREADABLE,)
    assert "select less" in sensor.problem
    assert ids(give(other, [BERT])) == ["bert"]
    assert ids(await keep_giving(sensor, [ANNA], 1)) == ["anna"]


@pytest.mark.parametrize("jq", ["until(false; .)", "[last(range(1e4)) | empty]"])
async def test_costly_expression_rests_so_that_the_device_keeps_its_time(monkeypatch, jq):
    monkeypatch.setattr(expression, "BURST_S", 0)
    sensor = mapped({"jq": jq})
    give(sensor, [])
    monkeypatch.setattr(expression, "JQ", None)  # it is not asked again
    assert not give(sensor, []).floor.is_whole
    assert "the expression " in sensor.problem


@pytest.mark.parametrize("keys", [{}, BY_ID, BY_TOPIC])
async def test_device_goes_on_while_jq_works(monkeypatch, keys):
    monkeypatch.setattr(
        "flockmq.testing.virtual_time._is_own_job", lambda _: False
    )  # a real thread
    async with running(keys) as fleet:
        gate, run = fleet.device("gate"), expression.JQ.run
        has_begun, may_end, was_released = threading.Event(), threading.Event(), []

        def slow_run(*arguments):
            has_begun.set()
            was_released.append(may_end.wait(5))
            return run(*arguments)

        monkeypatch.setattr(expression.JQ, "run", slow_run)
        await gate.publish("in", json.dumps([ANNA]))
        await until(has_begun.is_set)
        may_end.set()
        await until(lambda: places(gate))
        assert was_released == [True]


async def test_flood_of_messages_loses_none(monkeypatch):
    monkeypatch.setattr("flockmq.features.mqtt_sensors.mappings.sensor.WAITING_BYTES_MAX", 3_000)
    sensor = mapped(BY_ID)
    for number in range(10):
        payload = json.dumps(ANNA | {"id": number}).encode()
        sensor.on_dated_message(0, "in", payload, time.monotonic_ns(), retained=False)
    assert sensor.report().counters["messages"] == 9
    assert len(ids(sensor.observation())) == 10


@pytest.mark.slow
async def test_message_may_be_far_larger_than_a_reading():
    content = {"people": [ANNA], "path": [[[0.1234, 0.5678], 1760000000.123456]] * 9_000}
    assert ids(give(mapped({"jq": ".people"}), content)) == ["anna"]


async def test_source_is_offline_while_any_of_its_topics_says_so():
    sensor = mapped({"available": [{"topic": "host"}, {"topic": "lens", "jq": '. == "ON"'}]})
    for topic, payload in ("host", b"offline"), ("lens", b"OFF"), ("host", b"online"):
        give(sensor, payload, topic, retained=True)
    assert (give(sensor, []), "on lens: OFF" in sensor.problem) == (None, True)
    give(sensor, b"ON", "lens")
    assert give(sensor, []).floor.is_whole


async def test_scan_and_pose_in_another_map_are_turned_and_moved():
    scan = {"objects": [ANNA], "frame": "own", "pose": [1, 0, 0], "covers": SQUARE}
    seen = give(mapped(TURNED), scan)
    assert (seen.sightings[0].x_m, seen.sightings[0].y_m) == pytest.approx((8, 1))
    assert (*seen.floor.pose, *seen.floor.covers[2]) == pytest.approx((10, 1, math.pi / 2, 1, 9))
    kept = {"age_ms": 40, "timestamp": 7.5}
    pose = give(mapped(TURNED, "pose"), POSE | kept | {"mapId": "own"}).reading
    assert pose == pytest.approx({"x_m": 8, "y_m": 1, "heading_rad": math.pi / 2} | kept)
    assert give(mapped(TURNED, "pose"), POSE | {"mapId": "lift"}).reading["frame"] == "lift"


@pytest.mark.parametrize(
    "content", [b"{", [], POSE | {"frame": "cellar"}, POSE | {"localized": False}]
)
async def test_message_that_is_no_pose_ends_the_pose_at_once(content):
    sensor, floor = {"pose": table({})}, {"pose": "pose", "frame": "hall"}
    async with LocalFleet() as fleet:
        robot = await fleet.add_device({"device": "robot", "sensor": sensor, "floor": floor})
        await robot.publish("in", json.dumps(POSE | {"frame": "hall"}))
        await asyncio.sleep(0.1)
        assert not robot.world.floor_state.own_pose.problem
        await robot.publish("in", content if isinstance(content, bytes) else json.dumps(content))
        await asyncio.sleep(0.1)
        assert robot.world.floor_state.own_pose.problem
        assert robot.report()["sensor"]["last_problem"].startswith(
            robot.world.floor_state.own_pose.problem
        )


@pytest.mark.slow
async def test_held_person_stays_in_place_and_ages_at_another_device_also_when_blind():
    async with running(BY_ID | {"hold_s": 15}) as fleet:
        other = await fleet.add_device({"device": "other"})
        for step in range(11):
            await asyncio.sleep(0.1)
            await fleet.device("gate").publish("in", json.dumps(ANNA | {"x": 1 + step / 10}))
        for second in range(1, 17):
            await asyncio.sleep(1)
            assert places(other) == [("person", pytest.approx(2, abs=0.15), 2)]
            assert age_s(other) == pytest.approx(second, abs=0.1)


async def test_id_ends_when_its_source_says_so_or_goes_on_without_it():
    sensor = mapped(BY_ID)
    give(sensor, ANNA)
    seen = await keep_giving(sensor, BERT, 3)
    assert (ids(seen), round(seen.floor.held_ms, -2)) == (["anna", "bert"], 3000)
    assert ids(await keep_giving(sensor, BERT, 1)) == ["bert"]
    assert ids(give(sensor, {"id": "bert", "gone": True, "age_ms": 500})) == []
    assert round((await keep_giving(sensor, [], 2)).floor.held_ms, -2) == 2500


async def test_dying_source_never_shows_an_empty_view():
    sensor = mapped(BY_ID)
    await keep_giving(sensor, ANNA, 5)
    await keep_giving(sensor, [], 3)
    await asyncio.sleep(3.9)
    assert ids(sensor.observation()) == ["anna"]
    await asyncio.sleep(0.2)
    assert (sensor.observation().floor.is_whole, sensor.report().state) == (False, "away")


async def test_ids_are_complete_only_a_while_after_a_start_or_a_lost_message():
    sensor = mapped(BY_ID)
    for _ in range(2):
        assert not (await keep_giving(sensor, ANNA, 4)).floor.is_whole
        assert (await keep_giving(sensor, ANNA, 1)).floor.is_whole
        assert sensor.report().state == "delivering"
        assert ids(give(sensor, b"{")) == ["anna"]


@pytest.mark.parametrize("keys", [{}, BY_ID, BY_TOPIC])
async def test_source_that_repeats_its_time_stamp_has_failed(keys):
    content = (ANNA if keys is BY_ID else {"objects": [ANNA]}) | {"timestamp": 7.5}
    seen = await keep_giving(mapped(keys), content, 7)
    assert (seen.sightings, seen.floor.is_whole) == (None, False)


@pytest.mark.parametrize("keys", [{}, BY_ID, BY_TOPIC])
async def test_source_counts_for_nothing_while_it_is_offline(keys):
    sensor = mapped(keys | {"available": {"topic": "status"}})
    assert (await keep_giving(sensor, [], 5)).floor.is_whole
    assert not give(sensor, b"offline", "status").floor.is_whole
    for seen in await keep_giving(sensor, [], 5), give(sensor, b"online", "status"):
        assert seen is None or not seen.floor.is_whole
    assert (await keep_giving(sensor, [], 5)).floor.is_whole


@pytest.mark.parametrize("keys", [{}, BY_ID, BY_TOPIC])
async def test_retained_message_is_new_only_within_a_stream(keys):
    sensor = mapped(keys)
    for _ in range(2):
        await asyncio.sleep(5)
        assert give(sensor, [ANNA], retained=True) is None
    assert ids(give(sensor, [ANNA], retained=True)) == ["anna"]


async def test_retained_sighting_of_a_living_source_counts_but_is_old():
    sensor = mapped(BY_ID)
    give(sensor, [])
    seen = give(sensor, ANNA, retained=True)
    assert (ids(seen), round(seen.floor.held_ms, -2)) == (["anna"], 4000)


async def test_value_from_before_a_restart_needs_a_living_source_and_is_old():
    async with running(BY_TOPIC) as fleet:
        await fleet.device("gate").publish("in", json.dumps([ANNA]), retain=True, qos=1)
        await fleet.restart("gate")
        gate = fleet.device("gate")
        await asyncio.sleep(1)
        assert not gate.world.floor("map").observers
        await gate.publish("beat", "1")
        await asyncio.sleep(1)
        assert (places(gate), round(age_s(gate))) == ([("person", 1, 2)], 5)


async def test_failing_expression_leaves_the_ground_unwatched_until_the_next_scan(caplog):
    async with running({"jq": "[.people[]]"}) as fleet:
        gate = fleet.device("gate")
        for key, count in ("people", 0), ("persons", None), ("folk", None), ("people", 0):
            await gate.publish("in", json.dumps({key: []}))
            await asyncio.sleep(1.1)  # what has no place counts for a second
            assert gate.world.floor("map").zones["all"].count() == count
    assert ('{"persons": []}' in caplog.text, "folk" in caplog.text) == (True, False)


@pytest.mark.slow
async def test_held_sighting_does_not_travel_with_a_robot():
    sensors = [
        {"name": "eye", "scan": table(BY_ID)},
        {"name": "base", "pose": table({"topics": ["at"]})},
    ]
    async with LocalFleet() as fleet:
        robot = await fleet.add_device(
            {"device": "robot", "sensor": sensors, "floor": {"pose": "base-pose"}}
        )
        await robot.publish("in", json.dumps(ANNA | {"frame": "self"}))
        for step in range(20):
            await robot.publish("at", json.dumps(POSE | {"x_m": step / 10}))
            await asyncio.sleep(0.1)
        assert places(robot) == [("person", 1, 4)]
        assert "the observer moves" in robot.report()["sensors"]["eye"]["last_problem"]


async def test_camera_stays_in_place_on_the_device_of_a_vehicle():
    config = {"device": "robot", "sensor": {"scan": table(CAMERA)}, "floor": {"pose": "pose"}}
    async with LocalFleet() as fleet:
        robot = await fleet.add_device(config)
        await robot.publish("in", json.dumps([{"kind": "person", "box": [590, 95, 690, 338]}]))
        await asyncio.sleep(0.1)
        assert places(robot) == [("person", pytest.approx(5, abs=0.3), 2)]


async def test_result_can_narrow_the_view_of_its_camera_but_not_widen_it():
    strip = [[4, -500], [6, -500], [6, 500], [4, 500]]
    covers = give(mapped(CAMERA), {"objects": [], "covers": strip}).floor.covers
    assert all(3.99 < x < 6.01 and abs(y) < 100 for x, y in covers)


async def test_retained_message_that_matches_two_filters_is_no_stream():
    sensor = mapped(BY_ID | {"topics": ["in", "+"]})
    for number in (0, 1):
        sensor.on_dated_message(number, "in", b"[]", time.monotonic_ns(), retained=True)
    assert sensor.observation() is None


@pytest.mark.parametrize("keys", [{}, BY_ID])
async def test_box_of_a_person_whose_legs_may_be_hidden_counts_at_both_places(keys):
    zones = {
        "near": [[4, 1], [5.7, 1], [5.7, 3], [4, 3]],
        "far": [[6.5, 1], [9, 1], [9, 3], [6.5, 3]],
    }
    config = {"device": "gate", "sensor": {"scan": table(CAMERA | keys)}, "floor": {"zones": zones}}
    async with LocalFleet() as fleet:
        gate = await fleet.add_device(config)
        await gate.publish(
            "in", json.dumps([{"id": 1, "kind": "person", "box": [600, 95, 680, 215]}])
        )
        await asyncio.sleep(0.1)
        assert [gate.world.floor("map").zone(each).at_least() for each in zones] == [1, 1]


@pytest.mark.slow
async def test_lens_of_a_camera_is_a_file_beside_the_settings(tmp_path):
    (tmp_path / "lens.yaml").write_text(
        "image_width: 1280\nimage_height: 720\ncamera_matrix: [820, 0, 640, 0, 820, 360, 0, 0, 1]\n"
        "distortion_coefficients: [0, 0, 0, 0, 0]\n"
    )
    (path := tmp_path / "device.toml").write_text(
        'device = "gate"\n[sensor.scan]\ntopics = ["in"]\njq = "."\n'
        f'camera = {{ pixels = [1280, 720], floor = {PAIRS}, lens = "lens.yaml" }}\n'
    )
    sensor = make("gate", load(path).sensors[0].options)
    (person,) = give(sensor, [{"kind": "person", "box": [590, 95, 690, 338]}]).sightings
    assert person.x_m == pytest.approx(5, abs=0.3)


@pytest.mark.parametrize("keys", [{}, BY_ID, BY_TOPIC])
async def test_mapping_passes_on_the_ambiguous_keys_of_a_scan(keys):
    seen = give(mapped(keys), [ANNA | {"age_s": 2}])
    assert [each.key for each in seen.floor.ambiguous] == ["age_s"]


async def test_mapping_passes_on_the_ambiguous_keys_of_a_pose():
    given = POSE | {"is_valid": False, "header": {"stamp": 7.5}, "battery": 80}
    assert give(mapped({}, "pose"), given).reading == POSE | {"is_valid": False, "stamp": 7.5}


@pytest.mark.parametrize("key", ["map", "map_id", "frameId"])
async def test_one_of_frames_may_be_named_with_another_spelling(key):
    (person,) = give(mapped(TURNED), [{"kind": "person", "x": 1, "y": 2, key: "own"}]).sightings
    pose = give(mapped(TURNED, "pose"), POSE | {key: "own"}).reading
    assert (person.x_m, person.y_m) == pytest.approx((8, 1))
    assert pose == pytest.approx({"x_m": 8, "y_m": 1, "heading_rad": math.pi / 2})
