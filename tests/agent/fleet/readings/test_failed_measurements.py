"""A NaN or an infinity in a reading is no evidence, at its own device and at a neighbour."""

import asyncio

import pytest

from flockmq.testing import LocalFleet

pytestmark = pytest.mark.virtual_time

SENSOR = "flock/v1/home/sensor"
MAPPING = {"topic": "board", "name": "motor"}
COOLING = {
    "name": "hot", "when": "max(sensor/+/+/temp)", "above": 50,
    "publish": [{"topic": "cooling", "on": "ON", "off": "OFF", "retain": True}],
}  # fmt: skip
FAILURES = [
    ("motor", b'{"temp": NaN, "stamp": 17}'),
    ("motor", b'{"temp": NaN}'),
    ("motor", b'{"temp": -Infinity, "note": null}'),
    ("motor", b'{"temp": "NaN"}'),
    ("Motor_1", b'{"temp": Infinity}'),
    ("Motor_1", b'{"temp": NaN, "rms": 1}'),
    ("board", b'{"temp": nan, "Time": "12:00"}'),
    ("board", b'{"temp": "nan", "rms": 1}'),
    ("board", b'{"temp": NaN}'),
]
"""The last level of a topic, and a failed measurement on it. `board` is read by the MQTT sensor."""
CASES = [(*failure, "pump") for failure in FAILURES] + [(*FAILURES[at], "base") for at in (0, 4, 6)]
"""The failures with the device that reads them."""


async def start(fleet, reader, **tables):
    """Start the device `pump`, and give some tables to it or to a neighbour."""
    sensor = {
        "factory": "flockmq_agent.sensors.mqtt.sensor:make",
        "options": {"readings": [MAPPING]},
    }
    await fleet.add_device(
        {"device": "pump", "sensor": sensor} | (tables if reader == "pump" else {})
    )
    if reader != "pump":
        await fleet.add_device({"device": reader} | tables)


async def measure(fleet, name, payload, seconds, reader="pump"):
    """Publish a reading twice a second, beside that of a cool fan and an empty scan."""
    for _ in range(round(seconds * 2)):
        pump = fleet.device("pump")
        await pump.publish(name if name == "board" else f"{SENSOR}/pump/{name}", payload)
        await pump.publish(f"{SENSOR}/pump/fan", {"temp": 20})
        await fleet.device(reader).publish("local/flockmq/scan/lidar", b"[]")
        await asyncio.sleep(0.5)


def cooling(fleet):
    return fleet.device("pump").node.retained_value("cooling")


def notes(device):
    return [note["what"] for note in device.report()["problems"] if note["kind"] == "measurement"]


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(("name", "failure", "reader"), CASES)
async def test_alert_lasts_until_the_last_value_is_too_old(name, failure, reader):
    async with LocalFleet() as fleet:
        await start(fleet, reader, rule=[COOLING])
        await measure(fleet, name, {"temp": 80}, 12)
        await measure(fleet, name, failure, 9)
        assert cooling(fleet) == b"ON"
        await measure(fleet, name, failure, 4)
        assert cooling(fleet) == b"OFF"
        await measure(fleet, name, failure, 5)
        (note,) = notes(fleet.device(reader))
        assert "keeps failing" in note


async def start_robot(fleet, name, reader):
    """Start a robot that requires a reading, and return the growing list of its speeds."""
    command = {
        "topic": "speed", "input": {"nearest": ["person"]}, "curve": [[1, 0], [4, 1.5]], "fallback": 0,
        "safe": "low", "age_max_ms": 1_400, "requires": [f"pump/{name.replace('board', 'motor')}"],
    }  # fmt: skip
    floor, speeds = {"pose": [0, 0, 0], "observers": {"lidar": {"range_m": 8}}}, []

    async def drive(device):
        async for message in device.messages("speed"):
            speeds.append(float(message.payload))  # noqa: PERF401 - the stream has no end

    await start(fleet, reader, command=[command], floor=floor)
    fleet.run(reader, drive)
    return speeds


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("name", "payload"),
    [
        ("motor", b'{"ranges": [1.5, Infinity, 3]}'),
        ("board", b'{"ranges": [1.5, inf, 3]}'),
        ("motor", b'{"range_m": 1, "focus": "Infinity"}'),
        ("board", b'{"range_m": 1, "level": "INF"}'),
    ],
)
async def test_robot_drives_with_beams_out_of_range_or_infinity_as_a_word(name, payload):
    async with LocalFleet() as fleet:
        speeds = await start_robot(fleet, name, "pump")
        await measure(fleet, name, payload, 10)
        assert (speeds[-1], notes(fleet.device("pump"))) == (1.5, [])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "failure", "reader"),
    [
        *CASES,
        ("motor", b'{"a": {"b": [1, NaN]}}', "pump"),
        ("motor", b'{"ranges": [Infinity, Infinity], "stamp": 17}', "pump"),
        ("board", b'{"ranges": [1, -inf]}', "pump"),
        ("motor", b'{"range_m": "NAN"}', "pump"),
    ],
)
async def test_robot_stops_while_its_required_sensor_fails(name, failure, reader):
    async with LocalFleet() as fleet:
        speeds = await start_robot(fleet, name, reader)
        for payload, seconds, speed in [
            ({"temp": 1}, 10, 1.5), (failure, 0.5, 1.5), (failure, 1, 0), ({"temp": 1, "spare": None}, 5, 1.5),
        ]:  # fmt: skip
            await measure(fleet, name, payload, seconds, reader)
            assert speeds[-1] == speed


@pytest.mark.slow
@pytest.mark.parametrize("payload", [b'{"temp": null}', b'{"temp": null, "rms": NaN}'])
async def test_null_withdraws_a_value_at_once(payload):
    async with LocalFleet() as fleet:
        await start(fleet, "pump", rule=[COOLING])
        await measure(fleet, "motor", {"temp": 80}, 12)
        await measure(fleet, "motor", payload, 0.5)
        assert cooling(fleet) == b"OFF"


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("name", "payload", "fields", "is_named"),
    [
        ("motor", b'{"temp": NaN}', {"temp": 80}, False),
        ("Motor_1", b'{"temp": [NaN, Infinity]}', {"temp": 80}, False),
        ("motor", b'{"temp": NaN, "rms": 2}', {"temp": None, "rms": 2}, True),
        ("motor", b'{"temp": "nan"}', {"temp": "nan"}, False),
        ("board", b'{"temp": NaN, "rms": 2}', {"rms": 2}, False),
    ],
)
async def test_single_failure_is_named_only_if_programs_get_none(name, payload, fields, is_named):
    async with LocalFleet() as fleet:
        await start(fleet, "base")
        await measure(fleet, name, {"temp": 80}, 1)
        await measure(fleet, name, payload, 0.5)
        for device in map(fleet.device, ("pump", "base")):
            assert device.readings["pump", name.replace("board", "motor")] == fields
        await measure(fleet, name, {"temp": 80}, 12)
        assert (
            notes(fleet.device("base"))
            == ["the reading motor contained NaN or infinity"] * is_named
        )


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("name", "remedy"),
    [("motor", b'{"temp": 1}'), ("motor", b""), ("Motor_1", b""), ("board", b"1")],
)
async def test_sensor_that_never_worked_is_named_until_it_does_or_is_deleted(name, remedy):
    async with LocalFleet() as fleet:
        await start(fleet, "pump")
        await measure(fleet, name, b'{"temp": NaN}', 8)
        (note,) = notes(fleet.device("pump"))
        assert note.endswith(f"{name} keeps failing")
        advice = " ".join(each["do"] for each in fleet.device("pump").report()["problems"])
        assert "`fields` of its mapping" in advice and "null satisfies `requires`" in advice
        await measure(fleet, name, remedy, 2)
        assert notes(fleet.device("pump")) == []


@pytest.mark.slow
async def test_value_just_before_a_failure_raises_its_alert():
    async with LocalFleet() as fleet:
        await start(fleet, "pump", rule=[COOLING | {"when": "sensor/+/+/temp"}])
        await asyncio.sleep(12)
        for payload in (b'{"temp": 80}', b'{"temp": NaN, "rms": 1}'):
            fleet.device("pump").node.publish_nowait(f"{SENSOR}/pump/motor", payload)
        await asyncio.sleep(1)
        assert cooling(fleet) == b"ON"


@pytest.mark.long
async def test_restart_during_a_failure_does_not_end_the_alert_sooner():
    async with LocalFleet() as fleet:
        await start(fleet, "base", rule=[COOLING | {"state_age_max_ms": 40_000}])
        await measure(fleet, "motor", {"temp": 80}, 22)
        await measure(fleet, *FAILURES[0], 12)
        await fleet.restart("base")
        await measure(fleet, *FAILURES[0], 20)
        assert cooling(fleet) == b"ON"
        await measure(fleet, *FAILURES[0], 25)
        assert cooling(fleet) == b"OFF"


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("when", "form", "ending"),
    [
        ("table/motors/pump/temp", b'{"temp": %s}', b"null"),
        ("max(table/motors/+/temp)", b'{"temp": %s, "ttl_s": 600}', b"20"),
        ("max(table/motors/+)", b"%s", b"20"),
    ],
)
async def test_nan_in_a_record_does_not_end_an_alert(when, form, ending):
    async def put(key, value):
        await fleet.device("pump").publish(f"local/flockmq/table/motors/{key}/put", form % value)
        await asyncio.sleep(6)

    async with LocalFleet() as fleet:
        await start(fleet, "base", rule=[COOLING | {"when": when}])
        for key, value in [("fan", b"20"), ("pump", b"80"), ("pump", b"NaN")]:
            await put(key, value)
        await fleet.restart("base")
        for value in (b"Infinity", b"NaN"):
            await put("pump", value)
        assert cooling(fleet) == b"ON"
        assert "NaN" in fleet.device("base").report()["rules"]["hot"]["problem"]
        await put("fan", b"NaN")  # its last value supports no alert
        await put("pump", ending)
        assert cooling(fleet) == b"OFF"
