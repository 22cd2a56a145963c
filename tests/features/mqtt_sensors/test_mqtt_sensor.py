"""Readings from what MQTT clients publish."""

import contextlib
import json
import time

import aiomqtt
import pytest
from msgspec.structs import replace

from flockmq.device import Device
from flockmq.features.mqtt_sensors import payloads
from flockmq.features.mqtt_sensors import sensor as mqtt
from flockmq.features.mqtt_sensors.sensor import make
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.core.config.device_config import (
    BridgeConfig,
    BrokerConfig,
    Config,
    NeighbourConfig,
    SensorConfig,
)
from flockmq_agent.core.config.tables.brokers import CrossingConfig
from tests.broker.optional.bridge.brokers import foreign, needs_mosquitto
from tests.features.mqtt_sensors.documented import SHOWN
from tests.support.waiting import DEADLINE_S, until

EVERYTHING = [
    {"topic": "tele/+/SENSOR", "name": "{1}"},
    {"topic": "tele/+/STATE", "name": "{1}"},
    {"topic": "tele/+/LWT", "name": "{1}-state", "field": "state"},
    {"topic": "stat/+/POWER", "name": "{1}"},
    {"topic": "zigbee2mqtt/+", "name": "{1}"},
    {"topic": "+/sensor/+/state", "name": "{1}-{2}"},
    {"topic": "frigate/+/person", "name": "{1}", "field": "person"},
]


def config(directory, *readings, device="gateway", neighbours=(), **more):
    sensor = SensorConfig(
        factory="flockmq_agent.sensors.mqtt.sensor:make",
        options={"readings": list(readings)},
        name="house",
    )
    return Config(
        device=device,
        state=str(directory / device),
        broker=BrokerConfig(port=0),
        neighbour=tuple(
            NeighbourConfig(name=n.node.device, host="127.0.0.1", port=n.node.port)
            for n in neighbours
        ),
        sensor=(sensor,) if readings else None,
        **more,
    )


def client(device):
    return aiomqtt.Client("127.0.0.1", device.node.port, timeout=DEADLINE_S)


def readings(device, of="gateway"):
    """Return the readings that a device knows of another, by name."""
    found = device.world.snapshot().all_readings.items()
    return {key[1]: dict(heard.message) for key, heard in found if key[0] == of}


def state(device):
    return device.report()["sensors"]["house"]


@pytest.mark.slow
async def test_documented_payloads_give_as_many_readings(tmp_path):
    async with Device(config(tmp_path, *EVERYTHING)) as device, client(device) as board:
        for topic, payload, *_ in SHOWN:
            await board.publish(topic, payload)
        await until(lambda: len(readings(device)) == len(SHOWN), "all readings")
        found, report = readings(device), state(device)
    assert found["house-bedroom"] == {"temperature": 27.34, "humidity": 44.72}
    assert found["house-0x00158d00036c1821"]["pressure"] == 1000.6
    assert found["house-probe-cellar-temperature"] == {"value": 18.7}
    assert found["house-door"] == {"person": 2}
    assert report["state"] == "delivering"
    assert report["counters"] == {"readings": len(SHOWN), "messages": len(SHOWN)}
    assert not report["last_problem"]


async def test_bad_payloads_are_explained_and_others_go_on(tmp_path, caplog):
    mapped = {"topic": "esp/+", "name": "{1}"}

    async with Device(config(tmp_path, mapped)) as device, client(device) as board:
        assert "has published on esp/+ since the start" in state(device)["last_problem"]
        for name in ("A_B", "a b", "a b"):
            await board.publish(f"esp/{name}", "1")
        await board.publish("esp/broken", "{")
        await board.publish("esp/+-".replace("+", "!"), "1")
        await board.publish("esp/fine", "2")
        await until(lambda: "house-fine" in readings(device), "the last one")
        assert state(device)["counters"] == {"readings": 2, "messages": 6, "refused": 4}
    said = [record.message for record in caplog.records if "problem with" in record.message]
    assert [text.removeprefix("problem with ") for text in said] == [
        "esp/a b: the reading a-b comes from esp/A_B already; give one of them another name",
        said[1].removeprefix("problem with "),
        "esp/!-: the name {1} has no letter or digit for this message; choose another name",
    ]
    assert "esp/broken: it is not valid JSON" in said[1]


@pytest.mark.slow
async def test_only_the_device_of_the_client_gives_readings(tmp_path):
    """Both have the same settings, as two gateways of one house would."""
    mapped = {"topic": "esp/+", "name": "{1}"}

    async with (
        Device(config(tmp_path, mapped)) as here,
        Device(config(tmp_path, mapped, device="other", neighbours=[here])) as other,
        client(here) as board,
    ):
        await until(here.node.ingress.has_neighbours, "a link")
        await board.publish("esp/a", "1", qos=1)
        await board.publish("esp/b", "1", qos=1)
        await until(lambda: len(readings(other)) == 2, "the readings of the other")
        assert readings(other, of="other") == {}


async def test_reading_is_as_old_as_the_wait_of_its_message(tmp_path):
    async with Device(config(tmp_path, {"topic": "esp/+", "name": "{1}"})) as device:
        got, since_ns = [], time.monotonic_ns() - 2_000_000_000
        device.node.subscribe(got.extend, prefixes=("flock/v1/home/sensor/",))
        device.node.ingress.client_publish("esp/a", b"1", 0, retained=False, since_ns=since_ns)
        await until(lambda: got, "the reading")
    assert got[0].published_ns < since_ns + 1_000_000_000


@pytest.mark.slow
async def test_values_from_before_a_restart_give_no_reading(tmp_path):
    mapped = {"topic": "esp/+", "name": "{1}"}

    async with Device(config(tmp_path, mapped)) as device, client(device) as board:
        await board.publish("esp/old", "1", qos=1, retain=True)
        await until(lambda: "house-old" in readings(device), "its reading")
    next(tmp_path.rglob("readings.bin")).unlink()  # so that only the retained value is left
    async with Device(config(tmp_path, mapped)) as device, client(device) as board:
        assert device.node.retained_value("esp/old") == b"1"
        await board.publish("esp/new", "1", qos=1, retain=True)
        await until(lambda: "house-new" in readings(device), "the new one")
        assert readings(device).keys() == {"house-new"}
        await board.publish("esp/old", "2", qos=1, retain=True)
        await until(lambda: "house-old" in readings(device), "a new value")


@pytest.mark.slow
@needs_mosquitto
async def test_old_values_at_the_broker_of_a_bridge_give_no_reading(tmp_path):
    async with contextlib.AsyncExitStack() as stack:
        mosquitto = await stack.enter_async_context(foreign("mosquitto", tmp_path))
        outside = aiomqtt.Client("127.0.0.1", mosquitto.port, timeout=DEADLINE_S)
        board = await stack.enter_async_context(outside)
        await board.publish("esp/old", "1", qos=1, retain=True)
        bridge = BridgeConfig(
            name="plant",
            host="127.0.0.1",
            port=mosquitto.port,
            inward=(CrossingConfig(filter="esp/#"),),
        )
        settings = config(tmp_path, {"topic": "esp/+", "name": "{1}"}, bridge=(bridge,))
        device = await stack.enter_async_context(Device(settings))
        await until(lambda: device.node.retained_value("esp/old") == b"1", "the old value")
        await until(lambda: not device.node._bridges[0]._inward.may_repeat, "all old values")
        await board.publish("esp/new", "1", qos=1, retain=True)
        await until(lambda: "house-new" in readings(device), "the new one")
        assert readings(device).keys() == {"house-new"}
        assert not device.node.old_values


@pytest.mark.parametrize(
    ("mapped", "says"),
    [
        (
            {"topic": "a/b#", "name": "x"},
            "entry 1 of readings: topic a/b#: topic filter has a wildcard",
        ),
        ({"topic": "flock/v1/home/sensor/#", "name": "x"}, "is flockmq's own"),
        ({"topic": "$SYS/#", "name": "x"}, "is flockmq's own"),
        ({"topic": "a/+", "name": "{2}"}, r"unknown placeholder \{2\}; write \{1\}"),
        ({"topic": "a", "name": "{1}"}, r"unknown placeholder \{1\}; topic has no \+"),
        ({"topic": "a/+", "name": "{}"}, r"unknown placeholder \{\}"),
        (
            {"topic": "a", "name": "x", "field": "b", "fields": {"c": "d"}},
            "`field` and `fields`; remove one",
        ),
        ({"topik": "a", "name": "x"}, 'unknown key "topik".*did you mean "topic"'),
        ({"topic": "a"}, 'the key "name" is missing'),
        ({"topic": 1, "name": "x"}, '"topic".* must be text'),
    ],
)
def test_wrong_option_is_explained(mapped, says):
    with pytest.raises(SensorError, match=says):
        make("a", {"readings": [mapped]})


def test_single_table_for_readings_is_explained():
    with pytest.raises(SensorError, match=r"not a table; write \[\[sensor\.readings\]\]"):
        make("a", {"readings": {"topic": "a", "name": "x"}})


def test_number_of_mappings_and_readings_is_limited(monkeypatch):
    mapped = {"topic": "a/+", "name": "{1}"}
    make("a", {"readings": mqtt.MAPPINGS_MAX * [mapped]})
    with pytest.raises(SensorError, match="readings"):
        make("a", {"readings": (mqtt.MAPPINGS_MAX + 1) * [mapped]})
    monkeypatch.setattr(mqtt, "READINGS_MAX", 2)
    sensor = make("a", {"readings": [mapped]})
    for name in "abcabd":
        sensor.on_client_message(0, f"a/{name}", b"1")
    assert sensor.report().counters == {"readings": 2, "messages": 6}


def test_entries_that_give_one_name_for_a_topic_are_named():
    sensor = make("a", {"readings": [{"topic": "a/+", "name": "x"}, {"topic": "a/b", "name": "x"}]})
    sensor.on_client_message(0, "a/b", b"1")
    sensor.on_client_message(1, "a/b", b"1")
    says = "a/b: the reading x comes from a/b, by entry 1 of readings, already; give one of them another name"
    assert sensor.report().last_problem == says


def test_board_that_sends_ever_new_nonsense_does_not_fill_the_log(caplog):
    sensor = make("a", {"readings": [{"topic": "a/+", "name": "{1}"}]})
    for number in range(100):
        sensor.on_client_message(0, "a/b", b"nonsense %d" % number)
    assert len(caplog.records) == 1
    assert "nonsense 99 is neither JSON" in sensor.report().last_problem
    for number in range(2 * mqtt.LOGGED_MAX):
        sensor.on_client_message(0, f"a/{number}", b"nonsense")
    assert len(caplog.records) == mqtt.LOGGED_MAX


def given(sensor):
    """Return the values of the readings that wait."""
    return [dict(each.reading) for each in sensor._waiting]


def test_field_keeps_its_type():
    sensor = make("a", {"readings": [{"topic": "a/+", "name": "{1}", "field": "kw"}]})
    for text in ("1,250", "0,950", "1,250", "1013", "unavailable", "7"):
        sensor.on_client_message(0, "a/pump", text.encode())
    assert [each["kw"] for each in given(sensor)] == ["1,250", 0.95, 1.25, 1013, "unavailable", 7]
    says = "a/pump: kw is 1,250, which may be 1.250 or 1250; write decimal ="
    assert sensor.report().last_problem.startswith(says)
    sensor._waiting.clear()
    for text in ("04A3B2C1", "12345678"):
        sensor.on_client_message(0, "a/card", text.encode())
    sensor.on_client_message(0, "a/other", b"12345678")
    assert [each["kw"] for each in given(sensor)] == ["04A3B2C1", "12345678", 12345678]


@pytest.mark.parametrize(
    ("field", "texts", "values"),
    [
        ("hour", ["10", "09", "00", "-05", "11"], [10, 9, 0, -5, 11]),
        ("litres", ["999,5", "1 000,5", "12 000"], [999.5, 1000.5, 12000]),
        ("pair", ["12 000", "09"], ["12 000", "09"]),
        ("version", ["1.9", "1.10", "1.10.1"], ["1.9", "1.10", "1.10.1"]),
        ("card_id", ["12345678", "04A3B2C1"], ["12345678", "04A3B2C1"]),
        ("serialNumber", ["1E5"], ["1E5"]),
        ("grid", ["230"], [230]),
    ],
)
def test_field_keeps_its_type_from_the_first_message(field, texts, values):
    sensor = make("a", {"readings": [{"topic": "a", "name": "x"}]})
    for text in texts:
        sensor.on_client_message(0, "a", json.dumps({field: text}).encode())
    assert [each[field] for each in given(sensor)] == values
    assert not sensor.report().last_problem


def test_text_in_a_field_of_numbers_is_named():
    sensor = make("a", {"readings": [{"topic": "a", "name": "x", "field": "guest"}]})
    for text in (b"12345678", b"unavailable"):
        sensor.on_client_message(0, "a", text)
    assert not sensor.report().last_problem
    sensor.on_client_message(0, "a", b"04A3B2C1")
    assert sensor.report().last_problem == (
        "a: guest was a number before, but 04A3B2C1 is not, and stays text; if the field contains ids, write "
        'decimal = "none" in entry 1 of readings'
    )


def test_board_without_values_delivers_nothing():
    sensor = make("a", {"readings": [{"topic": "a", "name": "x"}]})
    sensor.on_client_message(0, "a", b'{"celsius":nan}')
    assert sensor.report().state == "starting"
    sensor.on_client_message(0, "a", b'{"celsius":4}')
    assert sensor.report().state == "delivering"


def test_replaced_board_passes_its_name_on(monkeypatch):
    sensor = make("a", {"readings": [{"topic": "tele/+", "name": "boiler"}]})
    sensor.on_client_message(0, "tele/esp-1", b"1")
    sensor.on_client_message(0, "tele/esp-2", b"2")
    monkeypatch.setattr(mqtt, "REPLACED_NS", 0)
    sensor.on_client_message(0, "tele/esp-2", b"3")
    assert given(sensor) == [{"value": 1}, {"value": 3}]


def test_one_field_shows_what_the_commas_of_others_mean():
    sensor = make("a", {"readings": [{"topic": "a/+", "name": "{1}"}]})
    sensor.on_client_message(0, "a/pump", b'{"kw":"1,250","volts":"230,1"}')
    sensor.on_client_message(0, "a/pump", b'{"kw":"1,250"}')
    assert given(sensor) == [{"kw": 1.25, "volts": 230.1}, {"kw": 1.25}]
    assert not sensor.report().last_problem
    sensor.on_client_message(0, "a/other", b'{"kw":"1,250"}')
    assert given(sensor)[-1] == {"kw": "1,250"}


def test_decimal_mark_can_be_set():
    sensor = make("a", {"readings": [{"topic": "a", "name": "x", "decimal": ","}]})
    sensor.on_client_message(0, "a", b'{"bar":"1,013","litres":"2.500"}')
    assert given(sensor) == [{"bar": 1.013, "litres": 2500}]
    assert not sensor.report().last_problem
    cards = make("a", {"readings": [{"topic": "a", "name": "x", "decimal": "none"}]})
    cards.on_client_message(0, "a", b'{"card":"12345678","at":7}')
    assert given(cards) == [{"card": "12345678", "at": 7}]
    with pytest.raises(SensorError, match="decimal"):
        make("a", {"readings": [{"topic": "a", "name": "x", "decimal": ";"}]})


def test_long_names_are_not_remembered():
    sensor = make("a", {"readings": [{"topic": "a", "name": "x"}]})
    place = payloads.PATH_CHARACTERS_MAX * "x"
    for text in ("0,5", "1,250"):
        sensor.on_client_message(0, "a", json.dumps({place: text}).encode())
    assert given(sensor) == [{place: 0.5}, {place: "1,250"}]


def test_notations_that_are_remembered_are_limited(monkeypatch):
    monkeypatch.setattr("flockmq.features.mqtt_sensors.payloads.NOTATIONS_MAX", 2)
    sensor = make("a", {"readings": [{"topic": "+", "name": "{1}"}]})
    for topic in ("one", "two", "one", "three"):
        sensor.on_client_message(0, topic, b'{"kw":"0,5"}')
    sensor._waiting.clear()
    sensor.on_client_message(0, "one", b'{"kw":"1,250"}')
    sensor.on_client_message(0, "two", b'{"kw":"1,250"}')
    assert given(sensor) == [{"kw": 1.25}, {"kw": "1,250"}]


async def test_readings_that_nobody_takes_are_dropped(monkeypatch):
    sensor = make("a", {"readings": [{"topic": "#", "name": "{1}"}]})
    for number in range(mqtt.WAITING_MAX + 5):
        sensor.on_client_message(0, "x/y", b"%d" % number)

    async def newest():
        found = []
        async for observation in sensor.observations():
            found.append(observation)
            if len(found) == mqtt.WAITING_MAX:
                return found
        return None

    found = await newest()
    assert (found[0].name, found[0].reading) == ("x-y", {"value": 5})
    assert found[0].captured_ns <= time.monotonic_ns()
    assert sensor.report().counters["dropped"] == 5


def names_of(sensor):
    return [observation.name for observation in sensor._waiting]


def test_devices_that_share_a_topic_are_named_by_their_payload():
    sensor = make("a", {"readings": [{"topic": "rtl_433/+/events", "name": "{1}-{model}-{id}"}]})
    for number in (17, 203, 17):
        payload = b'{"model":"Prologue-TH","id":%d,"temperature_C":4.1}' % number
        sensor.on_client_message(0, "rtl_433/attic/events", payload)
    sensor.on_client_message(0, "rtl_433/attic/events", b'{"model":"Prologue-TH"}')
    first, second = "attic-prologue-th-17", "attic-prologue-th-203"
    assert names_of(sensor) == [first, second, first]
    assert (
        "it has no id for the name {1}-{model}-{id}; correct `name`" in sensor.report().last_problem
    )


def test_reading_that_jumps_between_devices_is_named():
    sensor = make("a", {"readings": [{"topic": "rtl_433/+/events", "name": "{1}"}]})
    for number in (1, 2, 3):  # numbers of messages, or new batteries
        sensor.on_client_message(0, "rtl_433/attic/events", b'{"id":%d,"t":4.1}' % number)
    assert not sensor.report().last_problem
    sensor.on_client_message(0, "rtl_433/attic/events", b'{"id":1,"t":4.1}')
    assert 'id 3 and 1 are mixed in the reading attic; write name = "{1}-{id}"' in (
        sensor.report().last_problem
    )


@pytest.mark.parametrize("order", [("b 1", "b_1", "b 1"), ("b_1", "b 1", "b_1")])
def test_topic_that_gives_a_name_does_not_depend_on_who_comes_first(order):
    sensor = make("a", {"readings": [{"topic": "a/+", "name": "{1}"}]})
    for number, name in enumerate(order):
        sensor.on_client_message(0, f"a/{name}", b"%d" % number)
    sensor.on_client_message(0, "a/b 1", b"7")
    sensor.on_client_message(0, "a/b_1", b"8")
    assert sensor._waiting[-1].reading == {"value": 7}
    assert "a/b_1: the reading b-1 comes from a/b 1 already" in sensor.report().last_problem


async def test_reading_that_two_sensors_give_is_named(tmp_path):
    """The 2 of door, and the sensor door-2."""

    settings = config(tmp_path, {"topic": "first/+", "name": "{1}"})
    first = settings.sensor[0]
    second = replace(
        first, name="house-2", options={"readings": [{"topic": "second/+", "name": "{1}"}]}
    )
    settings = replace(settings, sensor=(first, second))
    async with Device(settings) as device, client(device) as board:
        await board.publish("first/2-x", "1", qos=1)
        await until(lambda: readings(device).get("house-2-x") == {"value": 1}, "the first")
        await board.publish("second/x", "2", qos=1)
        await until(lambda: readings(device).get("house-2-x") == {"value": 2}, "the second")
        await board.publish("first/2-x", "3", qos=1)
        await board.publish("first/3", "3", qos=1)
        await until(lambda: "house-3" in readings(device), "the next one")
        assert readings(device)["house-2-x"] == {"value": 2}
        assert "already comes from the sensor house-2" in state(device)["last_problem"]


async def test_name_that_is_too_long_with_that_of_the_sensor_is_shortened(tmp_path):
    settings = config(tmp_path, {"topic": "zigbee2mqtt/+", "name": "{1}"})
    async with Device(settings) as device, client(device) as board:
        for room in ("first", "second"):
            topic = f"zigbee2mqtt/{room}_floor_living_room_temperature"
            await board.publish(topic, "1", qos=1)
        await until(lambda: len(readings(device)) == 2, "both readings")
        assert sorted(readings(device)) == [
            "house-first-flo-bubum5-mperature",
            "house-second-fl-yrtn7i-mperature",
        ]
