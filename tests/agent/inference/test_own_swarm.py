"""A model reads what agents write, by settings or by Python features. Its output here is its input."""

import asyncio
import time

import numpy as np
import pytest

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.inference.local.field_inputs import make
from flockmq_agent.inference.part import InferencePart
from flockmq_agent.sensors.part import SensorsPart
from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import MODEL
from tests.support.waiting import until

NEAREST = '{ nearest = 1, of = ["distance", "present"] }'
ROCK = {
    "kind": "rock",
    "state": "present",
    "approach": "",
    "distance_m": 0,
    "version": 1,
    "ttl_ms": 60_000,
}


async def is_fed(running, *expected):
    async with asyncio.timeout(30):
        while (await running.results(1))[0]["forecast"] != list(expected):
            pass
    return True


async def test_model_reads_the_swarms_state_and_emptiness_is_a_value(workbench):
    paths = '"count/rocks", "set/tasks/size", "set/tasks/has.dig", "alive/devices/size", "alive/agents/has.pi/driver"'
    tables = f"[floor]\npose = [0, 0, 0]\n{MODEL}inputs.x = [{NEAREST}, {paths}]"
    async with workbench.device(tables) as pi:
        assert not await pi.publish(workbench.version(kinds.linear(np.eye(7))))
        await pi.device.heartbeat("mast", timeout_s=600)
        assert await is_fed(pi, 0, 0, 0, 0, 0, 1, 0)
        await pi.device.report_obstacle("a", "rock", 3, 4)
        await pi.device.add_to_count("rocks", 2)
        await pi.device.add_to_set("tasks", "dig")
        await pi.device.heartbeat("driver", timeout_s=600)
        assert await is_fed(pi, 5, 1, 2, 1, 1, 1, 1)
        await pi.device.remove_obstacle("a")
        await pi.device.remove_from_set("tasks", "dig")
        await pi.device.goodbye("driver")
        assert await is_fed(pi, 0, 0, 2, 0, 0, 1, 0)


@pytest.mark.slow
async def test_raw_event_without_a_frame_is_on_the_floor_and_its_removal_gives_a_result(workbench):
    async with workbench.device(f'[floor]\npose = "pose"\n{MODEL}inputs.x = {NEAREST}') as pi:
        assert not await pi.publish(workbench.version(kinds.linear(np.eye(2))))

        async def drive():
            while True:
                pi.send({"x_m": 0, "y_m": 0, "heading_rad": 0}, sensor="pose")
                await asyncio.sleep(0.2)

        driving = asyncio.create_task(drive())
        event = ROCK | {"x_m": 2, "y_m": 0, "at_ms": int(time.time() * 1000)}
        await pi.device.publish("flock/v1/home/obstacle/pi/a", event)
        assert await is_fed(pi, 2, 1)
        await pi.device.publish(
            "flock/v1/home/obstacle/pi/a", event | {"state": "gone", "version": 2}
        )
        assert await is_fed(pi, 0, 0)
        driving.cancel()


@pytest.mark.slow
async def test_model_with_only_state_gives_results_although_nothing_is_written(workbench):
    async with workbench.device(f'{MODEL}inputs.x = ["count/rocks", "set/tasks/size"]') as pi:
        assert not await pi.publish(workbench.version(kinds.linear(np.eye(2))))
        assert [each["forecast"] for each in await pi.results(2)] == [[0, 0]] * 2


@pytest.mark.slow
async def test_changed_register_or_setting_runs_the_model_and_a_missing_one_is_named(workbench):
    paths = '"sensor/pi/s/x", "retained/swarm/goal#place.x", "setting/speed"'
    async with workbench.device(f"{MODEL}state_age_max_ms = 600000\ninputs.x = [{paths}]") as pi:
        assert not await pi.publish(workbench.version(kinds.linear(np.eye(3))))
        missing = pi.device._inference.own_model.inputs.missing
        pi.send({"x": 1})
        await pi.device.publish("swarm/goal", {"place": {"y": 4}}, qos=1, retain=True)
        await until(
            lambda: "similar paths that exist: retained/swarm/goal#place.y" in missing(), "a hint"
        )
        await pi.device.publish("swarm/goal", {"place": {"x": 4}}, qos=1, retain=True)
        manifest = {
            "site": "home",
            "name": "speed",
            "counter": 1,
            "made_ms": int(time.time() * 1000),
            "value": 7,
        }
        await pi.device.publish("flock/v1/home/setting/speed", {"manifest": manifest})
        assert await is_fed(pi, 1, 4, 7)
        await pi.device.publish("swarm/goal", {"place": {"x": 5}}, qos=1, retain=True)
        assert await is_fed(pi, 1, 5, 7)


@pytest.mark.slow
async def test_model_reads_all_peers_and_records_and_outlives_a_peer(workbench):
    buoy = '{ nearest = 1, of = ["present", "fields.size.radius_m"] }'
    paths = (
        '"sensor/{device}/s/x", "min(sensor/+/s/x)", "count(sensor/+/s/x)", "mean(table/t/+/x, -1)"'
    )
    tables = (
        f"[floor]\npose = [0, 0, 0]\n{MODEL}state_age_max_ms = 600000\ninputs.x = [{buoy}, {paths}]"
    )
    async with workbench.device(tables) as pi:
        assert not await pi.publish(workbench.version(kinds.linear(np.eye(6))))
        await pi.device.report_obstacle("a", "buoy", 3, 4, ttl_s=600, size={"radius_m": 2})
        pi.send({"x": 90})
        assert await is_fed(pi, 1, 2, 90, 90, 1, -1)
        async with workbench.device("", "other", pi) as other:
            await other.device.linked("pi")
            other.send({"x": 40})
            for key in 1, 2:
                await other.device.put_record("t", str(key), {"x": key})
            assert await is_fed(pi, 1, 2, 90, 40, 2, 1.5)
        assert await is_fed(pi, 1, 2, 90, 90, 1, 1.5)


@pytest.mark.slow
async def test_result_repeats_the_id_of_its_reading_and_of_no_earlier_one(workbench):
    paths = '"sensor/{device}/Cow_1/x", "count/inside"'
    async with workbench.device(f"{MODEL}state_age_max_ms = 600000\ninputs.x = [{paths}]") as pi:
        assert not await pi.publish(workbench.version(kinds.linear(np.eye(2))))
        for x, cow in enumerate(["DE 09 123", 0, None, {"ear": 7}]):
            pi.send({"x": x, "id": cow}, sensor="Cow_1")
            (result,) = await pi.results(1)
            assert (result["forecast"], result.get("id")) == ([x, 0], cow)
        await pi.device.add_to_count("inside")
        assert "id" not in (await pi.results(1))[0]


def test_window_over_a_fleet_value_is_refused():
    with pytest.raises(ConfigError, match="set/tasks/size has no history"):
        make("pi", {"inputs": {"x": {"last": 4, "every_s": 1, "of": "set/tasks/size"}}})


NOTED = []
DOOR = '[sensor]\nreadings = [{ topic = "local/door", name = "door" }]\n'
NOTING = f'{MODEL}features = "{__name__}:Noting"\n'


class Noting:
    horizon_s = 0.0

    def __init__(self, *_):
        NOTED.clear()

    def note(self, observation, world):
        NOTED.append((observation.name, observation.reading["x"]))

    def inputs(self):
        return {"x": [[NOTED[-1][1]]]}

    def state_age_ns(self):
        return 0


@pytest.mark.slow
async def test_python_features_see_each_reading_of_their_device_once(workbench):
    tables = f"{DOOR}{NOTING}program_readings = true"
    async with workbench.device(tables) as pi, workbench.device("", "other", pi) as other:
        await pi.device.linked("other")
        assert not await pi.publish(workbench.version(kinds.linear([[1]])))
        await other.device.publish("flock/v1/home/sensor/other/s", {"x": 9})
        await until(lambda: ("other", "s") in pi.device.readings, "the other device's reading")
        pi.send({"x": 1}, {"x": 2})
        assert await is_fed(pi, 2)
        await pi.device.publish("local/door", {"x": 3})
        assert await is_fed(pi, 3)
        await pi.device.publish("flock/v1/home/sensor/pi/door", {"x": 4})
        assert await is_fed(pi, 4)
        assert NOTED == [("s", 1), ("s", 2), ("door", 3), ("door", 4)]


@pytest.mark.slow
@pytest.mark.parametrize("key", ["", "program_readings = false"])
async def test_python_features_of_a_sensor_get_no_reading_of_a_program(workbench, key):
    async with workbench.device(DOOR + NOTING + key) as pi:
        assert not await pi.publish(workbench.version(kinds.linear([[1]])))
        pi.send({"x": 9}, sensor="fan")
        await until(lambda: ("pi", "fan") in pi.device.readings, "the program's reading")
        await pi.device.publish("local/door", {"x": 3})
        assert await is_fed(pi, 3)
        assert NOTED == [("door", 3)]


@pytest.mark.slow
async def test_python_features_without_a_sensor_get_the_readings_of_programs(workbench):
    async with workbench.device(NOTING) as pi:
        assert not await pi.publish(workbench.version(kinds.linear([[1]])))
        pi.send({"x": 9})
        assert await is_fed(pi, 9)
        assert not list(pi.device._parts.require(SensorsPart).problems())


@pytest.mark.slow
async def test_status_names_a_misspelt_field_behind_a_default(workbench):
    async with workbench.device(f'{MODEL}inputs.x = "min(sensor/+/battery/percnt, 100)"') as pi:
        assert not await pi.publish(workbench.version(kinds.linear([[1]])))
        pi.send({"percent": 5}, sensor="battery")
        part = pi.device._parts.require(InferencePart)
        await until(
            lambda: any("has no percnt" in each.why for each in part.problems()), "the note"
        )
