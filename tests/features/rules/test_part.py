"""Rules on real devices: messages, alerts and webhooks."""

import asyncio
import contextlib
import json
import re

import aiomqtt
import pytest
from aiohttp import web

from flockmq.device import Device
from flockmq.features.rules.part import RulesPart
from flockmq.features.rules.tuning import tuned
from flockmq.models.publishing.node_access import NodeAccess
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    NeighbourConfig,
    SensorConfig,
)
from flockmq_agent.core.config.tables.rules import CommandConfig
from flockmq_agent.fleet.settings.publishing import SettingChange, publish_setting
from tests.features.rules.fleets import gas
from tests.features.rules.servers import server
from tests.support.waiting import DEADLINE_S, until

READING = "flock/v1/town/sensor/lot-1/air"


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr("flockmq.features.rules.engine.WAIT_NS", 0)
    monkeypatch.setattr("flockmq.features.rules.engine.TAKEOVER_NS", 0)
    monkeypatch.setattr("flockmq.features.rules.part.SWEEP_S", 0.01)


def config(directory, *rules, name="lot-1", **options):
    return Config(
        device=name,
        site="town",
        state=str(directory / name),
        broker=BrokerConfig(port=0),
        rule=rules,
        **options,
    )


@contextlib.asynccontextmanager
async def client(device):
    """A client that collects all messages by topic."""
    async with aiomqtt.Client("127.0.0.1", device.node.port, timeout=DEADLINE_S) as connected:
        await connected.subscribe("#", 1)
        connected.heard = {}

        async def listen():
            async for message in connected.messages:
                if not message.retain:
                    connected.heard.setdefault(str(message.topic), []).append(message.payload)

        listening = asyncio.create_task(listen())
        yield connected
        listening.cancel()


async def measure(connected, value, topic=READING):
    await connected.publish(topic, json.dumps({"ppm": value}), 1)


ALERT = "flock/v1/town/alert/gas/lot-1/air"


def number(connected, topic):
    """How many messages a client has had on a topic."""
    return len(connected.heard.get(topic, ()))


@pytest.mark.slow
async def test_messages_and_alert_reach_every_device(tmp_path):
    other = Device(config(tmp_path, name="other"))
    async with other, client(other) as there:
        near = NeighbourConfig(name="other", host="127.0.0.1", port=other.node.port)
        lot = Device(config(tmp_path, gas(), neighbour=(near,)))
        async with lot, client(lot) as here:
            await until(lambda: number(there, "flock/v1/town/heartbeat/lot-1"), "a link")
            for round_, value in enumerate((12_000, 1), 1):
                await measure(here, value)
                for topic in ("home/fan/set", ALERT):
                    for each in (here, there):
                        await until(
                            lambda c=each, t=topic, n=round_: number(c, t) == n,
                            f"{topic} {round_}",
                        )
            for each in (here, there):
                assert each.heard["home/fan/set"] == [b"ON", b"OFF"]
                alerts = map(json.loads, each.heard[ALERT])
                assert [(a["state"], a["value"], a["by"]) for a in alerts] == [
                    ("on", 12_000, "lot-1"), ("off", 1, "lot-1"),
                ]  # fmt: skip
            assert lot.report()["rules"]["gas"] == {
                "when": "sensor/+/+/ppm above 10000", "acts": True, "values": 1, "on": 0, "problem": "",
            }  # fmt: skip


async def test_receiver_that_was_away_gets_a_retained_message(tmp_path):
    siren = CommandConfig(topic="siren", on="ON", off="OFF", retain=True)
    rule = gas(publish=(siren,), pause_s=1)
    async with Device(config(tmp_path, rule)) as lot, client(lot) as here:
        for value, payload in ((12_000, b"ON"), (1, b"OFF")):
            await measure(here, value)
            await until(lambda p=payload: p in here.heard.get("siren", ()), payload)
        async with aiomqtt.Client("127.0.0.1", lot.node.port, timeout=DEADLINE_S) as late:
            await late.subscribe("siren")
            assert (await anext(late.messages)).payload == b"OFF"


@pytest.mark.slow
async def test_rule_that_triggers_itself_is_slowed_down(tmp_path):
    """The device reads the rule's own messages, which end the condition, and then fulfil it again."""
    again = CommandConfig(topic="x", on="0", off="1")
    loop = gas(name="loop", when="sensor/+/x/v", above=0, until=None, pause_s=1, publish=(again,))
    sensor = SensorConfig(
        factory="flockmq_agent.sensors.mqtt.sensor:make",
        options={"readings": [{"topic": "x", "name": "x", "field": "v"}]},
    )

    async with Device(config(tmp_path, loop, sensor=sensor)) as lot, client(lot) as here:
        begun_s = asyncio.get_running_loop().time()
        await here.publish("x", "1", 1)
        await until(lambda: here.heard.get("x", []).count(b"0") >= 3, "three alerts")
        assert asyncio.get_running_loop().time() - begun_s >= 2


@pytest.mark.slow
async def test_alerts_of_removed_rules_and_devices_are_deleted(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_agent.fleet.telemetry.part.FORMER_RULES_S", 0)
    monkeypatch.setattr("flockmq_agent.fleet.telemetry.part.SLOW_S", 0)

    def alerts(device):
        return set(device.world.snapshot().alerts)

    about_gas, about_air = ("gas", "lot-1", "air"), ("air", "lot-1", "air")
    rules = [gas(), gas(name="air")]
    async with Device(config(tmp_path, *rules)) as lot, client(lot) as here:
        await measure(here, 12_000)
        await until(lambda: alerts(lot) == {about_gas, about_air}, "both alerts")
    async with Device(config(tmp_path, rules[0])) as lot:
        await until(lambda: alerts(lot) == {about_gas}, "one alert")
    async with Device(config(tmp_path)) as lot:
        await until(lambda: not alerts(lot), "no alert")


@pytest.mark.slow
async def test_renamed_rule_ends_the_alert_that_it_no_longer_supports(tmp_path):
    fan = (CommandConfig(topic="fan", on="ON", off="OFF", retain=True),)
    async with Device(config(tmp_path, gas(publish=fan))) as lot, client(lot) as here:
        await measure(here, 12_000)
        await until(lambda: lot.node.retained_value("fan") == b"ON", "the fan")
    renamed = gas(name="cellar", when="sensor/+/cellar/ppm", publish=fan)
    async with Device(config(tmp_path, renamed)) as lot:
        await until(lambda: lot.node.retained_value("fan") == b"OFF", "the end of the alert")
        await until(lambda: not lot.world.snapshot().alerts, "no alert")


def webhook_of(lot):
    return lot.world.snapshot().alerts["gas", "lot-1", "air"].message.webhook


@pytest.mark.slow
async def test_webhook_is_called_until_it_answers(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq.features.rules.webhook.RETRY_S_MIN", 0.01)
    monkeypatch.setattr("flockmq.features.rules.webhook.ANSWER_S", 0.2)
    calls = []

    async def answer(request):
        calls.append((request.path, await request.json()))
        match len(calls):
            case 1:
                return web.Response(status=500)
            case 2:
                raise web.HTTPFound("/elsewhere")
            case 3:
                await asyncio.sleep(1)  # longer than the device waits
            case 4:
                request.transport.abort()
        return web.Response(status=204)

    async with (
        server(answer) as address,
        Device(config(tmp_path, gas(webhook=address))) as lot,
        client(lot) as here,
    ):
        await measure(here, 12_000)
        await until(lambda: len(calls) == 5, "five calls")
        await until(lambda: webhook_of(lot) == "done", "done")
        await measure(here, 1)
        await until(lambda: len(calls) == 6 and webhook_of(lot) == "done", "the end")
        await until(lambda: number(here, ALERT) == 4, "all updates")
        again = [json.loads(each).get("again", False) for each in here.heard[ALERT]]
        assert again == 2 * [False, True]
    assert {path for path, _ in calls} == {"/gas"}
    assert len({call["id"] for _, call in calls[:5]}) == 1
    assert [call["state"] for _, call in calls] == 5 * ["on"] + ["off"]
    assert calls[0][1].keys() == {
        "rule", "device", "name", "state", "id", "value", "by", "at_ms", "field", "limit", "done",
    }  # fmt: skip
    assert (calls[0][1]["field"], calls[0][1]["limit"]) == ("ppm", "above 10000")


@pytest.mark.slow
async def test_webhook_that_does_not_answer_delays_no_message_and_is_told_the_newest(
    tmp_path, monkeypatch
):
    monkeypatch.setattr("flockmq.features.rules.webhook.RETRY_S_MIN", 0.01)
    monkeypatch.setattr("flockmq.features.rules.webhook.GIVE_UP_S", 0)
    calls, is_up = [], asyncio.Event()

    async def answer(request):
        calls.append(await request.json())
        return web.Response(status=200 if is_up.is_set() else 503)

    async with (
        server(answer) as address,
        Device(config(tmp_path, gas(webhook=address, pause_s=1))) as lot,
        client(lot) as here,
    ):
        await measure(here, 12_000)
        await until(lambda: here.heard.get("home/fan/set") == [b"ON"], "on")
        await measure(here, 1)
        await until(lambda: here.heard["home/fan/set"] == [b"ON", b"OFF"], "off")
        await until(lambda: calls and calls[-1]["state"] == "off", "no more about the first")
        assert "webhook: it answered 503" in lot.report()["rules"]["gas"]["problem"]
        assert webhook_of(lot) == "waiting"
        is_up.set()
        await until(lambda: webhook_of(lot) == "done", "the answer")
        assert not lot.world.snapshot().alerts["gas", "lot-1", "air"].message.earlier
        assert not lot.report()["rules"]["gas"]["problem"]
    assert calls[-1]["state"] == "off"


@pytest.mark.slow
async def test_value_is_known_after_a_restart(tmp_path):
    def door(for_s):
        return gas(when="sensor/+/+/state", above=None, until=None, equals="open", for_s=for_s)

    async with Device(config(tmp_path, door(3_600))) as lot, client(lot) as here:
        await here.publish(READING, '{"state": "open"}', 1)
        await until(lambda: lot.report()["rules"]["gas"]["values"], "the value")
    async with Device(config(tmp_path, door(0))) as lot:
        await until(lambda: lot.report()["rules"]["gas"]["on"], "the alert")


async def test_rules_go_on_after_a_bug(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_agent.core.parts.supervisor.PAUSE_S", 0)
    look, failures = RulesPart._evaluate, []

    def fails_first(rules):
        if len(failures) < 3:
            failures.append(rules)
            raise KeyError("a bug")
        look(rules)

    monkeypatch.setattr(RulesPart, "_evaluate", fails_first)

    async with Device(config(tmp_path, gas())) as lot, client(lot) as here:
        await measure(here, 12_000)
        await until(lambda: number(here, "home/fan/set"), "the message")


async def test_field_that_a_reading_lacks_is_named(tmp_path):
    rules = gas(when="sensor/+/air/PPM"), gas(name="any", when="sensor/+/+/PPM")
    async with Device(config(tmp_path, *rules)) as device, client(device) as connected:

        def problem(rule):
            return device.report()["rules"][rule]["problem"]

        assert problem("gas") == "there is no value at sensor/+/air/PPM yet"
        await measure(connected, 9_500)
        await until(lambda: problem("gas") == "lot-1/air has no PPM; it has ppm", "what it has")
        assert problem("any") == "there is no value at sensor/+/+/PPM yet"


@pytest.mark.slow
async def test_setting_changes_the_limits_of_a_rule(tmp_path):
    async def change(device, value):
        access = NodeAccess(device.node, None)
        await publish_setting(access, SettingChange("rule-gas", value))

    async def story():
        async with Device(config(tmp_path, gas())) as device, client(device) as connected:

            def problem():
                return device.report()["rules"]["gas"]["problem"]

            await measure(connected, 9_500)
            await until(lambda: device.report()["rules"]["gas"]["values"], "a value")
            assert "home/fan/set" not in connected.heard
            await change(device, '{"above": 9000}')
            await until(lambda: connected.heard.get("home/fan/set") == [b"ON"], "the lower limit")
            await change(device, '{"above": 7000}')
            await until(lambda: "`until` is greater than `above`" in problem(), "what is wrong")
            await change(device, '{"above": 20000, "until": 15000}')
            await measure(connected, 9_400)
            await until(lambda: connected.heard["home/fan/set"][-1] == b"OFF", "the higher limit")
            assert not problem()

    await story()


@pytest.mark.slow
async def test_rule_with_an_invalid_setting_has_the_limits_of_device_toml(tmp_path):
    """Other devices with the rule may start later, and never know the setting before."""

    async with Device(config(tmp_path, gas())) as device, client(device) as connected:

        async def change(value):
            access = NodeAccess(device.node, None)
            await publish_setting(access, SettingChange("rule-gas", value))

        await change('{"above": 20000, "until": 15000}')
        await measure(connected, 12_000)
        await until(lambda: device.report()["rules"]["gas"]["values"], "a value")
        assert "home/fan/set" not in connected.heard
        await change('{"above": "9 000"}')
        await until(lambda: connected.heard.get("home/fan/set") == [b"ON"], "10,000 again")


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        ({"abvoe": 1}, 'unknown key "abvoe"; did you mean "above"?'),
        ({"above": "9,5"}, '"above" must be a number'),
        ({"pause_s": 0}, '"pause_s" must be a number >= 1'),
        (9_000, 'the setting must be an object such as {"above": 9000}'),
        ({"above": 7_000}, "`until` is greater than `above`"),
    ],
)
def test_invalid_setting_of_a_rule_is_explained(value, reason):
    with pytest.raises(ValueError, match=re.escape(reason)):
        tuned(gas(), value, "a")
