"""`[home_assistant]`: which entities Home Assistant shows, and when they go."""

import asyncio
import json
import time
from functools import partial
from types import SimpleNamespace

import aiomqtt
import msgspec
import pytest

from flockmq.cli.commands.fleet.remove import remove
from flockmq.cli.connection.connect import Target
from flockmq.device import Device
from flockmq.features.home_assistant import part as home_assistant
from flockmq.features.home_assistant.stale_topics import StaleTopicCleaner
from flockmq.features.home_assistant.values import (
    KindTracker,
    MeasuredValue,
    _kind_of,
    _text,
    entity_of,
)
from flockmq_agent.contract.errors import ConfigError, SensorError
from flockmq_agent.contract.typed_names import id_for
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    HomeAssistantConfig,
    HttpConfig,
    ModelConfig,
    NeighbourConfig,
    SensorConfig,
    load,
)
from flockmq_agent.core.config.tables.rules import RuleConfig
from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.sensors.part import SensorsPart
from tests.features.home_assistant.home_assistant import HomeAssistant, rendered
from tests.support.program import device, device_toml
from tests.support.waiting import DEADLINE_S, until

OBSTACLE = {
    "kind": "{{ 1 + 1 }}\"'}", "state": "present", "approach": "left", "distance_m": 4, "version": 1,
    "at_ms": 1_700_000_000_000, "ttl_ms": 600_000,
}  # fmt: skip


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr("flockmq.features.home_assistant.part.INTERVAL_S", 0.02)
    monkeypatch.setattr("flockmq.features.home_assistant.stale_topics.AGAIN_S", 0.02)


def config(directory, name="lot-1", prefix="homeassistant", **options):
    return Config(
        device=name,
        site="town",
        state=str(directory / name),
        broker=BrokerConfig(port=0),
        home_assistant=HomeAssistantConfig(prefix=prefix) if prefix else None,
        **options,
    )


def near(other):
    return (NeighbourConfig(name=other.node.device, host="127.0.0.1", port=other.node.port),)


def published(shown):
    """Return the topics that exist for Home Assistant only."""
    return {topic for topic in shown.topics if "/device/" in topic}


@pytest.mark.parametrize(
    ("host", "port", "link"),
    [
        ("192.0.2.5", 8080, "https://192.0.2.5:8080/"),
        ("2001:db8::5", 8080, "https://[2001:db8::5]:8080/"),
        ("127.0.0.1", 8080, None),
        ("0.0.0.0", 8080, "https://192.0.2.7:8080/"),
        ("", 8080, "https://192.0.2.7:8080/"),
        ("192.0.2.5", 0, None),
    ],
)
def test_link_to_the_live_page_is_shown_where_it_works(host, port, link, monkeypatch):
    ips = [SimpleNamespace(ip=ip, is_IPv4=ip[0] == "1") for ip in ("::1", "127.0.0.1", "192.0.2.7")]
    monkeypatch.setattr("ifaddr.get_adapters", lambda: [SimpleNamespace(ips=ips)])
    assert home_assistant._page_url(HttpConfig(host=host, port=port)) == link


def part(local_device, config):
    return home_assistant.HomeAssistantPart(
        SimpleNamespace(local_device=local_device, world=None, config=config, sensors={})
    )


@pytest.mark.slow
async def test_entities_follow_the_device(tmp_path):
    shown = HomeAssistant()

    async def shows(entity, state):
        await until(lambda: shown.state(f"flockmq_town_lot-1_{entity}") == state, state)

    async with Device(config(tmp_path)) as lot, shown.connected(lot.node.port) as client:
        await shows("connection", "ON")
        await shows("state", "up")
        await shows("obstacles", "0")
        await shows("obstacle", "OFF")
        assert shown.state("flockmq_town_lot-1_model") is None
        await client.publish("flock/v1/town/obstacle/lot-1/o-1", json.dumps(OBSTACLE), 1)
        await client.publish("flock/v1/town/obstacle/lot-1/o-2", json.dumps(OBSTACLE), 1)
        await shows("obstacles", "2")
        await shows("obstacle", "ON")
        details = shown.attributes("flockmq_town_lot-1_obstacles")["obstacles"]
        assert details[0] == {"id": "o-1", "kind": OBSTACLE["kind"], "approach": "left"}
        gone = OBSTACLE | {"state": "gone", "version": 2}
        await client.publish("flock/v1/town/obstacle/lot-1/o-1", json.dumps(gone), 1)
        await shows("obstacles", "1")
    with_model = config(tmp_path, model=ModelConfig(options={"junction": "j-1-1"}))
    async with Device(with_model) as lot, shown.connected(lot.node.port) as client:
        await shows("model", "unknown")
        for running, state in (("{{ 1 }}", "{{ 1 }}"), (None, "none")):
            status = json.dumps({"running": running})
            await client.publish("flock/v1/town/model-status/lot-1/forecaster", status, 1)
            await shows("model", state)


async def test_rule_is_on_as_long_as_one_of_its_alerts(tmp_path):
    """Also for a Home Assistant that was away when it began or ended."""
    state = "flockmq_town_lot-1_rule_gas_on"
    alert = {"rule": "gas", "device": "lot-1", "value": 9, "by": "x", "at_ms": 1}

    shown = HomeAssistant()
    rule = RuleConfig(name="gas", when="sensor/+/+/ppm", above=1)
    async with Device(config(tmp_path, rule=(rule,))) as lot:

        async def tell(number, name, now):
            told = alert | {"id": f"gas-{number}", "name": name, "state": now}
            topic = f"flock/v1/town/alert/gas/lot-1/{name}"
            await lot.node.publish(topic, json.dumps(told), retained=True)

        await tell(1, "air", "on")
        await tell(2, "cellar", "on")
        async with shown.connected(lot.node.port):
            await until(lambda: shown.state(state) == "ON", "both")
        await tell(3, "air", "off")
        async with shown.connected(lot.node.port):
            await until(lambda: shown.state(state) == "ON", "one")
            await tell(4, "cellar", "off")
            await until(lambda: shown.state(state) == "OFF", "none")


@pytest.mark.slow
async def test_no_obstacle_is_only_claimed_while_the_sensors_work(tmp_path):
    shown = HomeAssistant()
    camera = SensorConfig(factory="tests.features.home_assistant.test_discovery:Blind")
    device = Device(config(tmp_path, sensor=camera))
    async with device as lot, shown.connected(lot.node.port) as client:
        for entity in ("obstacle", "obstacles"):
            name = f"flockmq_town_lot-1_{entity}"
            await until(lambda n=name: shown.state(n) == "None", "that nobody knows")
        await client.publish("flock/v1/town/obstacle/lot-1/o-1", json.dumps(OBSTACLE), 1)
        await until(lambda: shown.state("flockmq_town_lot-1_obstacles") == "1", "an obstacle")


class Boards:
    """Two boards that report every ten seconds, as long as they are `powered`, over a port that may be unplugged."""

    ttl_ms = 1_000

    def __init__(self):
        self.powered = {"Tür_1", "hall"}

    async def observations(self):
        while self.powered:
            for name in sorted(self.powered):
                yield Observation(time.monotonic_ns(), {"celsius": -18}, name=name)
            await asyncio.sleep(10)
        raise OSError("it is unplugged")


@pytest.mark.long
@pytest.mark.virtual_time
async def test_value_of_a_silent_board_or_sensor_is_unavailable(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq.features.home_assistant.part.INTERVAL_S", 5.0)
    boards, shown = Boards(), HomeAssistant()

    async with Device(config(tmp_path), sensor=boards) as lot:

        async def states(after_s, *powered):
            boards.powered = set(powered)
            await asyncio.sleep(after_s)
            shown.topics = {topic: value for topic, value, _ in lot.node.retained.entries("#")}
            entity = "flockmq_town_lot-1_reading_{}_celsius"
            found = (shown.state(entity.format(id_for(name))) for name in ("Tür_1", "hall"))
            return [state not in {None, "unavailable"} for state in found]

        assert await states(130, "Tür_1", "hall") == [True, True]
        assert await states(80, "hall") == [False, True]
        assert await states(25) == [False, False]
        assert await states(50, "Tür_1", "hall") == [True, True]
    async with Device(config(tmp_path)) as lot:
        silent = "homeassistant/device/flockmq_town_lot-1/silent"
        await until(lambda: not lot.node.retained_value(silent), "the deletion")


class Blind:
    """A camera that fails."""

    ttl_ms = 1_000

    def __init__(self, *_):
        pass

    async def observations(self):
        raise SensorError("it is unplugged")
        yield


@pytest.mark.slow
async def test_named_sensors_have_entities_until_they_are_removed(tmp_path):
    states = {"sensors": {"door": "away", "till": "delivering"}}
    trace = {"junction": "j-1-1"}

    shown = HomeAssistant()
    sensors = tuple(SensorConfig(name=name, options=trace) for name in states["sensors"])
    device = Device(config(tmp_path, sensor=sensors))
    device._parts.require(SensorsPart).resources = partial(msgspec.structs.replace, **states)
    async with device, shown.connected(device.node.port):
        for name, problem in (("door", "ON"), ("till", "OFF")):
            entity = f"flockmq_town_lot-1_sensor_{name}"
            await until(lambda entity=entity, to=problem: shown.state(entity) == to, name)
    left = config(tmp_path, sensor=sensors[1:])
    topic = "homeassistant/device/flockmq_town_lot-1/config"
    async with Device(left) as lot, shown.connected(lot.node.port):
        deleted = {"platform": "binary_sensor"}
        await until(
            lambda: (
                topic in shown.topics
                and json.loads(shown.topics[topic])["components"]["sensor_door"] == deleted
            ),
            "the entity is deleted",
        )
        assert "flockmq_town_lot-1_sensor_till" in shown.entities()


@pytest.mark.parametrize(("pictures", "images"), [("fleet", 1), ("device", 0), ("off", 0)])
def test_only_pictures_that_may_leave_the_device_have_an_entity(tmp_path, pictures, images):
    door = SensorConfig(name="door", options={"pictures": pictures})
    local_device = SimpleNamespace(site="town", device="lot-1")
    described = part(local_device, config(tmp_path, sensor=(door,)))
    found = described._picture_entities()
    topics = [each["image_topic"] for each in found.values()]
    assert topics == ["flock/v1/town/picture/lot-1/door"] * images


@pytest.mark.slow
async def test_values_in_readings_and_rules_become_entities(tmp_path):
    rule = RuleConfig(name="gas", when="sensor/+/+/ppm", above=1)
    reading = {
        "ppm": 12.5,
        "on": True,
        "in": {"a'}}{{ 1": 3, "t_celsius": 20},
        "text": "{{ 1 }}",
        "at_ms": 9,
        "Time": "2026-12-22T07:51:00",
        "list": [1, 2],
    }

    shown = HomeAssistant()
    async with (
        Device(config(tmp_path, rule=(rule,))) as lot,
        shown.connected(lot.node.port) as client,
    ):
        await client.publish("flock/v1/town/sensor/lot-1/air", json.dumps(reading), 1)
        place = "flockmq_town_lot-1_reading_air"
        await until(lambda: shown.state(f"{place}_ppm") == "12.5", "a number")
        own = {key: each for key, each in shown.entities().items() if key.startswith(place)}
        assert sorted(map(shown.state, own)) == ["12.5", "20", "3", "ON", "{{ 1 }}"]
        units = {each["name"]: each.get("unit_of_measurement") for each in own.values()}
        assert units["air in.t celsius"] == "°C"
        assert units["air ppm"] == "ppm"
        await client.publish("flock/v1/town/sensor/lot-1/air", '{"in": {}}', 1)
        await until(lambda: set(map(shown.state, own)) == {""}, "missing ones change nothing")
        event = shown.entities()["flockmq_town_lot-1_rule_gas"]
        assert event["state_topic"] == "flock/v1/town/alert/gas/#"
        rendered_event = json.loads(
            rendered(event["value_template"], '{"state": "on", "value": 2}')
        )
        assert rendered_event == {"state": "on", "value": 2, "event_type": "on"}
        assert rendered(event["value_template"], '{"state": "on", "again": true}') == ""
    async with Device(config(tmp_path)) as lot, shown.connected(lot.node.port):
        await until(lambda: shown.state("flockmq_town_lot-1_state") == "up", "the device")
        assert "flockmq_town_lot-1_rule_gas" not in shown.entities()


@pytest.mark.parametrize(
    ("values", "kinds"),
    [
        (["unavailable", 21.5, "unknown", 21.7], "text number number number"),
        (["hall", "till", 101, "lift", 102], "text text number text text"),
        ([True, "unavailable", False], "switch switch switch"),
        ([True, 50, False], "switch text text"),
    ],
)
def test_all_that_a_value_has_been_decides_what_it_is(values, kinds):
    so_far = KindTracker({})
    found = [
        so_far.add(MeasuredValue("reading", "air", (), "t", _kind_of(value), _text(value)))
        for value in values
    ]
    assert found == kinds.split()


@pytest.mark.slow
async def test_text_beside_numbers_and_switches_is_unknown(tmp_path):
    place = "flockmq_town_lot-1_reading_air_"

    shown = HomeAssistant()

    async def shows(payload, **states):
        def is_shown():
            return all(shown.state(place + field) == state for field, state in states.items())

        await client.publish("flock/v1/town/sensor/lot-1/air", payload, 1)
        await until(is_shown, payload)

    async with Device(config(tmp_path)) as lot, shown.connected(lot.node.port) as client:
        await shows('{"t": "unavailable", "door": "?"}', t="unavailable", door="?")
        await shows('{"t": 21.5, "door": true}', t="21.5", door="ON")
        await shows('{"t": "unavailable", "door": "?"}', t="None", door="None")
        await shows('{"t": 0, "door": false}', t="0", door="OFF")
    async with Device(config(tmp_path)) as lot, shown.connected(lot.node.port) as client:
        await until(lambda: shown.state("flockmq_town_lot-1_state") == "up", "the device")
        await shows('{"t": "unavailable", "door": "?"}', t="None", door="None")


async def test_door_is_known_after_a_restart_of_home_assistant(tmp_path):
    """It subscribes to the topic of each entity, and a door reports for days only once."""
    topic, door = "flock/v1/town/sensor/lot-1/door", b'{"is_open": true, "volts": 2.90}'

    async with (
        Device(config(tmp_path)) as lot,
        aiomqtt.Client("127.0.0.1", lot.node.port, timeout=DEADLINE_S) as client,
    ):
        await client.publish(topic, door, 1)
        await until(lambda: lot.world.snapshot().all_readings, "the reading")
        await client.subscribe(topic)
        message = await anext(client.messages)
        assert (str(message.topic), message.payload, message.retain) == (topic, door, True)


@pytest.mark.parametrize(
    ("field", "unit"),
    [
        ("temperature_C", "°C"), ("temp_1_c", "°C"), ("t.celsius", "°C"), ("power_phase_c", None), ("c", None),
        ("distance_m", "m"), ("x_m", "m"), ("runtime_m", None), ("speed_mps", "m/s"), ("received_mps", None),
        ("volts", "V"), ("volts_2", "V"), ("7", None), ("", None),
    ],
)  # fmt: skip
def test_unit_is_only_given_where_the_name_means_it(field, unit):
    value = MeasuredValue("reading", "meter", (field,), field, "number")
    assert entity_of(value, "town", "lot-1").get("unit_of_measurement") == unit


async def test_results_of_the_model_become_entities(tmp_path):
    result = {
        "name": "heating", "version": "1", "tick_s": 1, "horizon_s": 0, "forecast": [0.9], "latency_ms": 1,
        "state_age_ms": 0, "at_ms": 9,
    }  # fmt: skip
    outputs = {"label": ["waste"], "odds": [{"fine": 0.1, "waste": 0.9}], "scores": [[1, -2.5]]}
    topic = "flock/v1/town/inference/lot-1/heating"

    shown = HomeAssistant()
    async with Device(config(tmp_path)) as lot, shown.connected(lot.node.port) as client:
        await client.publish(topic, json.dumps(result | {"outputs": outputs}), 1)
        place = "flockmq_town_lot-1_result_heating_"
        await until(lambda: shown.state(f"{place}label") == "waste", "the label")
        own = {key: each for key, each in shown.entities().items() if key.startswith(place)}
        assert {each["name"]: shown.state(key) for key, each in own.items()} == {
            "heating label": "waste",
            "heating odds.fine": "0.1",
            "heating odds.waste": "0.9",
            "heating scores.0": "1",
            "heating scores.1": "-2.5",
        }
        await client.publish(topic, json.dumps(result | {"outputs": {"odds": []}}), 1)
        await until(lambda: set(map(shown.state, own)) == {""}, "missing ones change nothing")
        series = {"series": [list(range(9))]}
        await client.publish(f"{topic}-2", json.dumps(result | {"outputs": series}), 1)
        await client.publish("flock/v1/town/sensor/lot-1/air", '{"last": 1}', 1)
        await until(
            lambda: shown.state("flockmq_town_lot-1_reading_air_last") == "1", "the reading"
        )
        assert not any("series" in key for key in shown.entities())


@pytest.mark.long
async def test_killed_device_is_unavailable(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_agent.fleet.telemetry.part.LOST_FROM_S", 0)
    monkeypatch.setattr("flockmq_agent.fleet.telemetry.part.HEARTBEAT_S", 0.1)

    shown = HomeAssistant()
    async with (
        Device(config(tmp_path, "lot-2", prefix=None)) as other,
        shown.connected(other.node.port),
    ):
        path = device_toml(
            tmp_path,
            f'[home_assistant]\n[[neighbour]]\nname = "lot-2"\nhost = "127.0.0.1"\nport = {other.node.port}\n',
        )
        with device(path) as (process, *_):
            await until(lambda: shown.state("flockmq_town_lot-1_obstacles") == "0", "it")
            process.kill()
            await until(
                lambda: shown.state("flockmq_town_lot-1_obstacles") == "unavailable", "its end"
            )
            assert shown.state("flockmq_town_lot-1_state") == "lost"
            assert shown.state("flockmq_town_lot-1_connection") == "OFF"


@pytest.mark.slow
async def test_next_start_deletes_what_earlier_settings_published(tmp_path):
    shown = HomeAssistant()
    other = "homeassistant/device/other/config"
    for prefix in ("homeassistant", "ha/found", None):
        place = f"{prefix}/device/flockmq_town_lot-1"
        own = {f"{place}/config", f"{place}/obstacles"} if prefix else set()
        async with (
            Device(config(tmp_path, prefix=prefix)) as lot,
            shown.connected(lot.node.port) as client,
        ):
            await client.publish(other, "{}", 1, retain=True)
            await until(lambda own=own: published(shown) == {other, *own}, own)


@pytest.mark.slow
async def test_device_with_a_new_disk_deletes_what_it_had_published(tmp_path):
    shown = HomeAssistant()
    async with (
        Device(config(tmp_path, "lot-2", prefix=None)) as other,
        shown.connected(other.node.port),
    ):
        async with Device(config(tmp_path, neighbour=near(other))):
            await until(lambda: len(published(shown)) == 2, "a description")
        new = tmp_path / "new"
        async with Device(config(new, prefix=None, neighbour=near(other))):
            await until(lambda: not published(shown), "no description")


async def test_description_is_deleted_later_if_the_mesh_is_full(tmp_path):
    retained = {"homeassistant/device/flockmq_town_lot-1/config": b"{}"}
    accepts = [False, True]

    def delete(topic):
        accepted = accepts.pop(0)
        if accepted:
            del retained[topic]
        return accepted

    node = SimpleNamespace(
        joining=False,
        seconds_to_tick=float,
        retained=SimpleNamespace(entries=lambda _: [(*each, 1) for each in retained.items()]),
    )
    local_device = SimpleNamespace(node=node, site="town", device="lot-1", delete=delete)
    made = StaleTopicCleaner(
        SimpleNamespace(local_device=local_device, config=config(tmp_path, prefix=None))
    )
    await made._delete()
    assert not retained


@pytest.mark.slow
async def test_removed_device_disappears_until_it_is_back(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr("flockmq.features.home_assistant.part.REPEAT_S", 0)

    shown = HomeAssistant()
    async with (
        Device(config(tmp_path, "lot-2", prefix=None)) as other,
        shown.connected(other.node.port),
    ):
        target = Target("127.0.0.1", other.node.port)
        async with Device(config(tmp_path, neighbour=near(other))):
            await until(lambda: len(published(shown)) == 2, "a description")
            topics = published(shown)
            with monkeypatch.context() as split:  # a device that is heard cannot be removed
                split.setattr("flockmq_agent.world.snapshot.Snapshot.alive", lambda *_: ())
                await remove(target, "lot-1")
            await until(lambda: set(topics) <= set(shown.deleted), "a deletion")
            await until(lambda: published(shown) == topics, "the description again")
        await until(
            lambda: "lot-1" not in other.world.snapshot().alive(time.monotonic_ns()), "its end"
        )
        await remove(target, "lot-1")
        await until(lambda: not published(shown), "no description")
    assert "lot-1 is removed" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('prefix = "home/#"', "wildcard"),
        ('prefix = ""', "empty"),
        ('prefix = "homeassistant/"', "remove the extra /"),
        ('prefix = "local/ha"', "below local/, which flockmq uses itself"),
        ("prefix = 1", "must be text"),
        ('prefx = "a"', 'did you mean "prefix"'),
    ],
)
def test_invalid_prefix_is_explained(tmp_path, text, reason):
    with pytest.raises(ConfigError, match=reason):
        load(device_toml(tmp_path, f"[home_assistant]\n{text}\n"))
