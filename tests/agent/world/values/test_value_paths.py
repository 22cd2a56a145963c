"""Paths of values in the fleet."""

import pytest

from flockmq_agent.world.reducer import World
from flockmq_agent.world.values.paths import (
    FLEET,
    LEAVES_MAX,
    PathMatch,
    ValuePathError,
    entries,
    leaves,
    parse_path,
)
from tests.agent.world.world_inputs import (
    SITE,
    S,
    count,
    hourly,
    inference,
    link,
    measurement,
    reading,
    status,
)


@pytest.fixture
def world():
    world = World(SITE, "j-1")
    own = {
        "rms": 0.5,
        "zones": {"till": {"person": 2}},
        "list": [1, [2, 3]],
        "a.b": 7,
        "PM2.5": {"max": 41, "by.hour": [3]},
        "PM2": {"min": 1},
        "l/min": 12.5,
        "none": None,
    }
    heard = [
        measurement("pump", "motor", **own), measurement("pump", "gas", ppm=12_000),
        measurement("door", "gas", ppm=3), reading("j-2"), status("j-2"), status("j-3", state="lost", by="j-2"),
        count("j-2", {"1": (7, 0)}, name="entry"), count("j-3", {"1": (2, 1)}, name="entry"),
        link("j-2", "j-1", state="up"), inference("j-2"), hourly("j-2", 7),
    ]  # fmt: skip
    world.apply_batch(heard, S)
    return world.snapshot()


@pytest.mark.parametrize(
    ("path", "found"),
    [
        ("sensor/pump/motor/rms", [PathMatch("pump", "motor", 0.5, 2 * S)]),
        (" sensor/pump/motor/zones.till.person ", [PathMatch("pump", "motor", 2, 2 * S)]),
        ("sensor/pump/motor/a.b", [PathMatch("pump", "motor", 7, 2 * S)]),
        ("sensor/pump/motor/PM2.5.max", [PathMatch("pump", "motor", 41, 2 * S)]),
        ("sensor/pump/motor/PM2.5.by.hour.0", [PathMatch("pump", "motor", 3, 2 * S)]),
        ("sensor/pump/motor/PM2.min", [PathMatch("pump", "motor", 1, 2 * S)]),
        ("sensor/pump/motor/PM2.5.min", []),
        ("sensor/pump/+/l/min", [PathMatch("pump", "motor", 12.5, 2 * S)]),
        ("sensor/pump/motor/list.1.0", [PathMatch("pump", "motor", 2, 2 * S)]),
        ("sensor/+/gas/ppm", [("pump", "gas", 12_000, 2 * S), ("door", "gas", 3, 2 * S)]),
        ("sensor/door/+/ppm", [("door", "gas", 3, 2 * S)]),
        ("sensor/j-2/camera/vehicles.0", [("j-2", "camera", 2, 2 * S)]),
        ("status/+/state", [("j-2", "status", "up", None), ("j-3", "status", "lost", None)]),
        ("status/j-3/by", [("j-3", "status", "j-2", None)]),
        ("count/entry", [(FLEET, "entry", 8, None)]),
        ("hourly/+/visitors/count", [("j-2", "visitors", 7, None)]),
        ("link/j-2/+/state", [("j-2", "j-1", "up", 2 * S)]),
        ("inference/+/forecaster/forecast.0", [("j-2", "forecaster", 4.5, 2 * S)]),
        ("sensor/pump/motor/none", []),
        ("sensor/pump/motor/rms.x", []),
        ("sensor/pump/motor/list.9", []),
        ("sensor/pump/motor/list.-1", []),
        ("sensor/pump/other/rms", []),
        ("status/+/matches", []),
        ("count/exit", [PathMatch("fleet", "exit", 0, None)]),
        ("resources/+/cpu_percent", []),
    ],
)
def test_path_finds_values(world, path, found):
    parsed = parse_path(path)
    assert list(parsed.find(world, 3 * S)) == found
    assert str(parsed) == path.strip()


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "begin with one of sensor, inference"),
        ("gas", "begin with one of"),
        ("Sensor/a/b/c", "begin with one of"),
        ("flock/v1/home/sensor/a/b/c", "only what follows flock/v1/SITE/"),
        ("sensor/#", "write + for any device"),
        ("sensor/a/b", "3 levels; write sensor/DEVICE/NAME/FIELD"),
        ("count/home/a/entry", "4 levels; write count/NAME"),
        ("status/a", "write status/DEVICE/FIELD"),
        ("count/a/entry", "write count/NAME"),
        ("sensor/A b/+/c", '"A b" is not a valid name'),
        ("sensor/a//c", '"" is not a valid name'),
        ("sensor/a/b/", "does not specify a field"),
        ("sensor/a/b/+", "does not specify a field"),
        ("sensor/a/b/c..d", "does not specify a field"),
        ("sensor/a/b/" + 300 * "x", "longer than 256 characters"),
    ],
)
def test_bad_path_has_one_sentence_with_the_remedy(text, reason):
    with pytest.raises(ValuePathError) as error:
        parse_path(text)
    assert reason in str(error.value)
    assert len(str(error.value)) < 250


def test_each_listed_field_is_part_of_a_path(world):
    listed = {
        f"sensor/{device}/{name}/{field}": value
        for device, name, message, *_ in entries(world, "sensor")
        for field, value in leaves(message)
    }
    assert listed["sensor/pump/motor/zones.till.person"] == 2
    assert listed["sensor/j-2/camera/phase"] == 0
    for path, value in listed.items():
        assert [found.value for found in parse_path(path).find(world, S)] == [value]


def test_two_values_are_not_listed_under_one_path():
    for message in ({"a.b": 1000, "a": {"b": 2000}}, {"a": {"b": 2000}, "a.b": 1000}):
        assert list(leaves(message)) == [("a.b", 1000)]


def test_listed_fields_are_bounded():
    assert len(list(leaves({str(number): number for number in range(10_000)}))) == LEAVES_MAX


@pytest.mark.parametrize(
    "text",
    [
        "set/tasks/size",
        "set/tasks/has.a/b.c d",
        "alive/devices/has.r2",
        "alive/agents/has.r2/driver",
        "setting/speed",
        "setting/limits/max.0",
        "retained/Swarm/a/b",
        "retained/swarm/goal#l/min",
    ],
)
def test_path_of_a_fleet_value_is_written_as_it_was_read(text):
    assert str(parse_path(text)) == text


@pytest.mark.parametrize(
    "text",
    [
        "set/tasks",
        "set/+/size",
        "set/tasks/count",
        "set/tasks/has.",
        "alive/r2",
        "alive/rovers/size",
        "alive/agents/has.driver",
        "setting/Speed",
        "setting/speed/",
        "retained/",
        "retained/swarm/+",
        "retained/swarm/#",
    ],
)
def test_wrong_path_of_a_fleet_value_shows_the_forms(text):
    with pytest.raises(ValuePathError, match=f"write {text.partition('/')[0]}/"):
        parse_path(text)


def test_items_of_an_array_are_fields_only_on_request():
    assert "axes.0" not in dict(leaves({"axes": [4, 5]}))
    assert dict(leaves({"axes": [4, 5]}, items=True)) == {"axes.0": 4, "axes.1": 5}
