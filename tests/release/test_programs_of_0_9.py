"""Programs and files of release 0.9.0 get the results that they got then, or the device names the difference."""

import asyncio
import time
from unittest import mock

import pytest

import flockmq
from bench.common.archives import unpack
from flockmq_agent.inference.engine.model_kinds import Kind
from flockmq_agent.inference.engine.runtimes import edgetpu, onnx
from flockmq_broker.api.node import with_expiry
from tests.agent.fleet.network.embedded_amqtt.devices import client_at
from tests.agent.operations.swarm import swarm
from tests.support.paths import DATA
from tests.support.waiting import until

DEVICES = {"0.9.0": "late", "0.10.0": "ahead", "": "new"}
"""By release: a device whose state it has recorded."""
HOT = {"name": "hot", "when": "sensor/+/+/temp", "above": 90}
FEATURES = {"name": "m", "unsigned": True, "features": f"{__name__}:Features"}


class Features:
    horizon_s = 0.0

    def __init__(self, *_):
        pass

    def note(self, observation, world):
        pass

    def inputs(self):
        return None

    def state_age_ns(self):
        return 0


def device_from(release, folder, **tables):
    name = DEVICES[release]
    if release and not (folder / "state").exists():
        unpack((DATA / f"release-{release}" / "folders.tar.gz").read_bytes(), folder)
    return flockmq.Device(
        {"device": name, "state": folder / "state" / name, "broker": {"port": 0}} | tables
    )


async def warnings_after_readings(device):
    for name in "motor", "cpu_temp":
        await device.publish(f"flock/v1/home/sensor/{device.node.device}/{name}", {"temp": 61})
    await asyncio.sleep(3)
    return [each for each in device.report()["problems"] if "not_readings" in each.get("do", "")]


@pytest.mark.slow
@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("tables", "reader"),
    [
        ({"rule": [HOT]}, "the rule hot"),
        ({"hourly": [{"name": "heat", "count": "sensor/+/+/temp"}]}, "the hourly count heat"),
    ],
)
async def test_status_names_a_former_plain_topic_until_it_is_excluded(tmp_path, tables, reader):
    for _ in range(2):
        async with device_from("0.9.0", tmp_path, **tables) as device:
            (warning,) = await warnings_after_readings(device)
        assert warning["what"] == f"messages on sensor/late/cpu_temp now reach {reader}"
        assert "not_readings = ['cpu_temp'] in [broker] of late" in warning["do"]
    for excluded in [], ["cpu_temp"]:
        broker = {"port": 0, "not_readings": excluded}
        async with device_from("0.9.0", tmp_path, broker=broker, **tables) as device:
            assert not await warnings_after_readings(device)
            assert {name for _, name in device.readings} == {"motor", "cpu_temp"} - {*excluded}


@pytest.mark.slow
async def test_status_names_a_former_plain_topic_that_features_take(tmp_path):
    async with device_from("0.9.0", tmp_path, model=FEATURES) as device:
        await device.publish("flock/v1/home/sensor/late/cooling_fan", {"rms": 9})
        what = "messages on sensor/late/cooling_fan now reach the model's Python features"
        await until(lambda: what in [each["what"] for each in device.report()["problems"]], what)


@pytest.mark.slow_cases
@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("release", "when"),
    [
        ("", HOT["when"]),
        ("0.10.0", HOT["when"]),
        ("0.9.0", "sensor/+/cpu_temp/temp"),
        ("0.9.0", "sensor/+/+/ppm"),
        ("0.9.0", "sensor/other/+/temp"),
        ("0.9.0", "max(sensor/+/+/temp)"),
    ],
)
async def test_no_warning_where_the_meaning_has_not_changed(tmp_path, release, when):
    async with device_from(release, tmp_path, rule=[HOT | {"when": when}]) as device:
        assert not await warnings_after_readings(device)


@pytest.mark.slow_cases
@pytest.mark.virtual_time
@pytest.mark.parametrize(("name", "levels"), [("+", ["note"]), ("cpu_temp", [])])
async def test_note_says_that_a_wildcard_subscriber_gets_a_copy(tmp_path, name, levels):
    async with (
        device_from("0.9.0", tmp_path) as device,
        client_at(device, f"flock/v1/home/sensor/late/{name}", port=device.port),
    ):
        assert [each["level"] for each in await warnings_after_readings(device)] == levels


async def named_differences(device):
    await asyncio.sleep(5)
    problems = device.report()["problems"]
    return [each["what"] for each in problems if "up to release 0.9.0" in each.get("why", "")]


@pytest.mark.slow
@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("path", "topic", "payload"),
    [
        ("retained/doors/{device}", "doors/{device}", "0"),
        ("set/busy/has.{device}", "local/flockmq/set/busy/add", '"{device}"'),
        ("sensor/late/door/{device}", "flock/v1/home/sensor/late/door", '{"{device}": 1}'),
    ],
)
async def test_status_names_a_literal_placeholder_that_a_rule_misses(
    tmp_path, path, topic, payload
):
    def filled(text):
        return text.replace("{device}", "late")

    async with device_from("0.9.0", tmp_path, rule=[HOT | {"when": path}]) as device:
        assert not await named_differences(device)
        await device.publish(topic, payload, retain=True)
        assert await named_differences(device) == [
            f"{path} exists, but this device reads {filled(path)}"
        ]
        await device.publish(filled(topic), filled(payload), retain=True)
        assert not await named_differences(device)


@pytest.mark.slow
async def test_status_names_a_literal_placeholder_that_a_model_misses(tmp_path):
    sources = ["sensor/{device}/motor/rms", {"of": "retained/{device}", "on": "yes", "off": "no"}]
    model = {"name": "m", "unsigned": True, "inputs": {"X": sources}}
    async with device_from("0.9.0", tmp_path, model=model) as device:
        await device.publish("{device}", "true", retain=True)
        what = "retained/{device} exists, but this device reads retained/late"
        await until(lambda: what in [each["what"] for each in device.report()["problems"]], what)


@pytest.mark.slow
@pytest.mark.virtual_time
@pytest.mark.parametrize("release", ["0.9.0", "0.10.0"])
async def test_note_names_the_empty_message_for_an_expired_plain_value(tmp_path, release):
    topic = "flock/v1/home/table/12/order"
    async with (
        device_from(release, tmp_path) as device,
        client_at(device, topic, port=device.port) as panel,
    ):
        expiring = {"retained": True, "properties": with_expiry(2)}
        device.node.publish_effect("flock/v1/home/table/12/unread", b"tea", **expiring)
        await device.put_record("12", "order", {}, ttl_s=2)
        assert not await named_differences(device)
        device.node.publish_effect(topic, b"soup", **expiring)
        note = f"subscribers got an empty message when {topic} expired"
        assert await named_differences(device) == ([note] if release == "0.9.0" else [])
        assert [each[1] for each in panel.got][1:] == [b"", b"soup", b""]


@pytest.mark.parametrize("name", ["motor", "sensor/pump/cpu_temp", "+", ""])
def test_name_that_cannot_be_excluded_is_refused(name):
    with pytest.raises(flockmq.ConfigError, match="not_readings has"):
        flockmq.load_config({"device": "a", "broker": {"not_readings": [name]}})


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_what_cannot_be_a_reading_stays_a_plain_message():
    topic = "flock/v1/home/sensor/a/cpu_temp"
    payloads = b"61.5", b"ON", b"[1]", b"{hot", b"\xff\xd8", b'{"a": "%s"}' % (b"x" * 70_000), b""
    async with (
        swarm("a", "b") as fleet,
        client_at(None, "flock/v1/home/sensor/#", port=fleet.device("b").port) as panel,
    ):
        for payload in payloads:
            await fleet.device("a").publish(topic, payload, qos=1)
        await asyncio.sleep(10)
        assert [each[:2] for each in panel.got] == [(topic, each) for each in payloads]
        assert not [each for name in "ab" for each in fleet.device(name).report()["problems"]]


@pytest.mark.virtual_time
@pytest.mark.parametrize("needs_scans", [False, True])
async def test_knows_nearest_is_both_a_flag_and_a_method(needs_scans):
    async with swarm("a", floor={"pose": [0, 0, 0], "needs_scans": needs_scans}) as fleet:
        await fleet.device("a").report_obstacle("a", "rock", 3, 1)
        await fleet.device("a").remove_obstacle("a")
        await asyncio.sleep(2)
        floor, now_ns = fleet.device("a").world.snapshot().floor(), time.monotonic_ns()
        assert bool(floor.knows_nearest) == floor.knows_nearest(now_ns) != needs_scans
        assert not floor.knows_nearest(now_ns + 60 * 10**9)


@pytest.mark.virtual_time
async def test_world_has_the_replicas_of_sets():
    async with swarm("a") as fleet:
        await fleet.device("a").add_to_set("tasks", "dig")
        await asyncio.sleep(1)
        world = fleet.device("a").world
        assert world.task_replica("tasks", "a").value == {"dig"}
        assert (world.task_replica("tasks", "b"), world.displaced_sets) == (None, {})


@pytest.mark.virtual_time
async def test_mock_replaces_a_moved_member_of_a_node_for_flockmq_too():
    async with flockmq.Node("a", port=0) as node:
        for name in "publish_leased", "own_topic", "is_passed_on", "border":
            before = getattr(node, name)
            with mock.patch.object(node, name) as replaced:
                assert getattr(node, name) is replaced
            assert getattr(node, name) == before
        node.publish_leased = replaced
        assert node.leased_topics.publish is replaced


def test_runtimes_say_whether_they_apply():
    assert onnx.is_installed() == Kind.ONNX.is_installed
    assert [edgetpu.is_compiled(each) for each in (b"an edgetpu-custom-op", b"no")] == [True, False]
