"""A model that moves a robot requires its own device's sources, without any `requires`."""

import asyncio
import time

import pytest
from msgspec.structs import replace

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.payloads.floor import Unplaced
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.own_sensors import frozen_ms_for, sensors_of_model
from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.core.parts.events import StopEvent
from flockmq_agent.world.floor.own_pose import OwnPose
from flockmq_agent.world.state.own_programs import OBSTACLES
from tests.agent.inference.local.rig import Features, Rig, fields, model
from tests.agent.world.floor_messages import HALL, layout, scan, thing

pytestmark = pytest.mark.virtual_time

NEAREST = "floor/hall/nearest.person.distance_m"
CAMERA = {"name": "front", "source": 0, "detector": "detect", "height_m": 0.3, "view_deg": 45}


def sensors(limits_ms=None, **tables):
    keys = {"name": "m", "inputs": {"x": NEAREST}, "sensor_age_max_ms": limits_ms or {}}
    command = {"topic": "speed", "fallback": 0}
    return sensors_of_model(load({"device": "pi", "model": keys, "command": [command]} | tables))


def robot(source=NEAREST, limits_ms=None, **tables):
    rig = Rig(fields(source), sensors=sensors(limits_ms, **tables))
    rig.deliver(layout("pi", (0, 0, 0)))
    return rig


def send(rig, message):
    rig.deliver(replace(message, published_ns=time.monotonic_ns()))


def why_stopped(rig):
    return [StopEvent("model", ""), *rig.emitted(StopEvent)][-1].why


async def watch(rig, seconds):
    """Return whether the robot may move in each tenth of a second, while a neighbour sees a free way."""
    permits = []
    for _ in range(round(10 * seconds)):
        send(rig, scan(thing(2, 40, 0), device="neighbour"))
        send(rig, rig.reading(40, device="neighbour", name="sonar"))
        await asyncio.sleep(0.1)
        permits.append(not why_stopped(rig))
    return permits


def lidar(*things, **keys):
    return scan(*things, device="pi", sensor="lidar", **keys)


async def test_robot_never_gets_a_free_way_from_its_dead_lidar():
    async with robot() as rig:
        send(rig, lidar(thing(1, 2, 0), ttl_ms=2_500))
        permits = await watch(rig, 20)
        assert all(permits[:14])
        assert not any(permits[16:])
        assert {result["forecast"][0] for result in rig.published} == {2}
        send(rig, lidar())
        assert (await watch(rig, 1))[-1]


async def test_blind_lidar_stops_the_robot_at_once():
    async with robot() as rig:
        send(rig, lidar(covers=None, is_partial=True))
        assert not any((await watch(rig, 1))[3:])


@pytest.mark.parametrize("listed", ["person", "cat"])
async def test_object_of_an_unlisted_class_stops_the_robot_also_between_its_detections(listed):
    async with robot() as rig:
        send(rig, lidar(covers=replace(HALL, kinds=(listed,)), unplaced=Unplaced()))
        assert not any((await watch(rig, 1))[3:])
        send(rig, lidar(covers=replace(HALL, kinds=(listed,))))
        assert all((await watch(rig, 1))[3:])


def locate(rig, problem=""):
    own = OwnPose("hall", time.monotonic_ns(), (0, 0, 0), problem=problem)
    rig.world.floor_state.set_own_pose(own)


async def test_robot_stops_when_its_pose_is_too_old():
    async with robot() as rig:
        locate(rig)
        permits = await watch(rig, 4)
        assert all(permits[:14])
        assert not any(permits[16:])
        locate(rig)
        assert all((await watch(rig, 1))[3:])


async def test_robot_stops_when_its_localisation_fails():
    async with robot() as rig:
        locate(rig)
        assert all(await watch(rig, 0.5))
        locate(rig, problem="the pose is not valid")
        assert not any((await watch(rig, 1))[3:])
        assert why_stopped(rig) == "the pose is not valid"


async def test_model_that_reads_only_a_zone_needs_no_pose():
    async with robot("floor/hall/zones.press.watched") as rig:
        locate(rig)
        assert all(await watch(rig, 4))


@pytest.mark.parametrize(
    "tables",
    [{"floor": {"frame": "hall", "observers": {"front": {}}}}, {"sensor": [CAMERA]}],
)
async def test_configured_observer_is_required_from_the_start(tables):
    async with robot(**tables) as rig:
        assert not any(await watch(rig, 2))
        assert "pi/front" in rig.status.problem
        assert not rig.published


async def test_sources_that_do_not_feed_the_model_are_not_required():
    async with robot(sensor=[CAMERA | {"kinds": ["cat"]}]) as rig:
        send(rig, lidar(covers=replace(HALL, kinds=("cat",))))
        send(rig, rig.reading(80, name="battery"))
        assert all(await watch(rig, 12))


@pytest.mark.parametrize(
    "source",
    [
        "sensor/pi/sonar/x",
        "min(sensor/+/sonar/x)",
        "min(sensor/pi/+/x, 100)",
        {"last": 1, "of": "sensor/pi/sonar/x"},
    ],
)
async def test_robot_stops_on_a_dead_reading(source):
    async with robot(source) as rig:
        send(rig, rig.reading(1, name="sonar"))
        permits = await watch(rig, 12)
        assert all(permits[3:14])
        assert not any(permits[17:])
        assert "write sensor_age_max_ms.sonar = 5000 in [model]" in why_stopped(rig)
        assert {result["forecast"][0] for result in rig.published} == {1}


def started(rig, stored=b""):
    """Let the robot record its programs, and return what it stores."""
    saved = [stored]
    rig.world.own_programs.restore(stored, {}, saved.append)
    return saved


@pytest.mark.parametrize(
    ("source", "subject", "is_required"),
    [
        (NEAREST, OBSTACLES, True),
        (NEAREST, "set/tasks", False),
        ("set/tasks/size", OBSTACLES, False),
        ("set/tasks/size", "set/tasks", True),
        ("count/samples", "count/samples", True),
        ("sum(count/+)", "count/samples", True),
        ("min(table/gaps/+/m, 100)", "table/gaps", True),
    ],
)
async def test_robot_stops_while_an_agent_that_feeds_its_model_is_not_running(
    source, subject, is_required
):
    async with robot(source) as rig:
        started(rig)
        programs = rig.world.own_programs
        programs.note_heartbeat("helper", "client 1", time.monotonic_ns())
        programs.note_write("client 1", subject)
        assert all(await watch(rig, 3))
        programs.note_failure("helper", "helper")
        assert set((await watch(rig, 1))[3:]) == {not is_required}
        programs.note_heartbeat("helper", "client 2", time.monotonic_ns())
        assert all((await watch(rig, 1))[3:])


@pytest.mark.parametrize("source", ["min(sensor/+/sonar/x)", "min(sensor/pi/+/x, 100)"])
async def test_reading_that_only_a_wildcard_matches_is_required_after_a_restart(source):
    async with robot(source) as rig:
        saved = started(rig)
        send(rig, rig.reading(1, name="sonar"))
        await watch(rig, 1)
    async with robot(source) as rig:
        started(rig, saved[-1])
        assert not any((await watch(rig, 1))[3:])
        assert "local/flockmq/agent/sonar/goodbye" in why_stopped(rig)
        rig.world.own_programs.forget("sonar")
        assert all((await watch(rig, 1))[3:])


@pytest.mark.parametrize(("name", "is_required"), [("other", True), ("m", False)])
async def test_robot_requires_the_results_of_other_models_on_its_device(name, is_required):
    async with robot(f"max(inference/pi/{name}/forecast.0, 0)") as rig:
        assert set((await watch(rig, 3))[3:]) == {not is_required}


@pytest.mark.parametrize("limits_ms", [None, {"sonar": 5_000}])
async def test_slow_sensor_moves_no_robot_until_its_limit_is_written(limits_ms):
    async with robot("sensor/pi/sonar/x", limits_ms) as rig:
        for _ in range(4):
            send(rig, rig.reading(1, name="sonar"))
            permits = await watch(rig, 3)
        assert set(permits) == {bool(limits_ms)}


async def test_long_limit_does_not_outlast_the_objects_of_a_scan():
    async with robot(limits_ms={"lidar": 9_000}) as rig:
        send(rig, lidar(thing(1, 2, 0), ttl_ms=2_500))
        assert not any((await watch(rig, 8))[27:])
        send(rig, lidar(ttl_ms=2_500))
        assert all((await watch(rig, 8))[3:])


async def test_python_features_require_every_configured_sensor():
    sonar = {"name": "sonar", "readings": [{"topic": "sonar", "name": "front"}]}
    async with Rig(Features(), model((1, 2)), sensors(sensor=[sonar])) as rig:
        send(rig, rig.reading(1, name="sonar-front"))
        assert await rig.observe(1) == [1]
        await asyncio.sleep(2)
        assert await rig.observe(2) == []


async def test_python_features_require_a_sensor_from_the_start_even_without_readings():
    sonar = {"name": "sonar", "factory": "mine:make"}
    async with Rig(Features(), model((1, 2)), sensors(sensor=[sonar])) as rig:
        assert await rig.observe(1) == []
        assert why_stopped(rig) == "the data of pi/sonar has not arrived since the start"
        rig.own.requirements.note_observation(Observation(time.monotonic_ns(), None, name="sonar"))
        assert await rig.observe(2) == [2]
        await asyncio.sleep(2)
        assert await rig.observe(3) == []


@pytest.mark.parametrize("limits_ms", [None, {"sonar": 5_000}])
async def test_python_features_require_the_readings_of_programs(limits_ms):
    async with Rig(Features(), model((1, 2)), sensors(limits_ms)) as rig:
        send(rig, rig.reading(1, name="sonar"))
        assert await rig.observe(1) == [1]
        await asyncio.sleep(2)
        assert await rig.observe(2) == ([2] if limits_ms else [])
        assert limits_ms or "write sensor_age_max_ms.sonar = 5000" in why_stopped(rig)
        send(rig, rig.reading(1, name="sonar"))
        assert await rig.observe(3) == [3]


@pytest.mark.parametrize("problem", ["", "the pose is not valid"])
async def test_python_features_require_the_pose_from_the_start(problem):
    floor = {"frame": "hall", "pose": "pose"}
    async with Rig(Features(), model((1, 2)), sensors(floor=floor)) as rig:
        assert await rig.observe(1) == []
        assert why_stopped(rig).endswith("none has arrived yet")
        locate(rig)
        assert await rig.observe(2) == [2]
        locate(rig, problem)
        await asyncio.sleep(0 if problem else 2)
        assert await rig.observe(3) == []
        assert (problem or "the last one is too old") in why_stopped(rig)
        locate(rig)
        assert await rig.observe(4) == [4]


def test_limit_that_is_longer_than_the_life_of_inputs_is_refused():
    with pytest.raises(ConfigError, match="add state_age_max_ms = 60000"):
        sensors({"bumper": 60_000})


def test_robots_camera_may_repeat_a_frame_only_as_long_as_the_file_says():
    assert frozen_ms_for(sensors(sensor=[CAMERA]), "front") == 1_400
    assert frozen_ms_for(sensors({"front": 5_000}, sensor=[CAMERA]), "front") == 5_000
    assert sensors(sensor=[CAMERA | {"frozen_ms": 20_000}]).limit_ms("front") == 20_000


@pytest.mark.parametrize("moves_robot", [True, False])
async def test_limit_that_applies_to_no_source_is_reported(moves_robot):
    limits_ms = {"sonar": 5_000, "snoar": 5_000}
    own = sensors(limits_ms) if moves_robot else None
    async with Rig(fields("sensor/pi/sonar/x"), sensors=own, sensor_age_max_ms=limits_ms) as rig:
        await asyncio.sleep(1)
        assert "sensor_age_max_ms.snoar" in rig.problems
        assert ("sensor_age_max_ms.sonar" in rig.problems) != moves_robot


def reasons(rig):
    return [stop.why for stop in rig.emitted(StopEvent) if stop.why]


def stall(seconds):
    """Let time pass while the event loop does not run."""
    asyncio.get_running_loop()._virtual.passed_ns += round(seconds * 1e9)


async def test_device_that_stalls_is_blamed_instead_of_its_sensor():
    async with robot() as rig:
        for _ in range(4):
            send(rig, lidar(ttl_ms=60_000))
            await watch(rig, 0.3)
            stall(12)
            assert not any(await watch(rig, 0.1))
        assert all("short of CPU time" in why and "write" not in why for why in reasons(rig))
        await watch(rig, 3)  # the device runs again, and the sensor stays silent
        assert "write sensor_age_max_ms.lidar = 5000" in why_stopped(rig)


async def test_scans_that_take_long_to_process_get_no_longer_limit():
    async with robot() as rig:
        for delay_ms in (0, 1_000, 2_000, 6_000, 6_000, 6_000, 6_000):
            await watch(rig, delay_ms / 1_000)
            send(rig, lidar(delay_ms=delay_ms, ttl_ms=60_000))
        assert not any(await watch(rig, 6))
        assert "short of CPU time" in why_stopped(rig)
        assert not any("to accept that" in why for why in reasons(rig))


@pytest.mark.parametrize(
    ("period_s", "stall_s", "advised_ms"), [(1.7, 0, 5_000), (7, 0, 11_000), (7, 20, 12_000)]
)
async def test_slow_sensor_gets_a_limit_for_its_own_pauses(period_s, stall_s, advised_ms):
    async with robot("sensor/pi/sonar/x") as rig:
        for _ in range(4):
            send(rig, rig.reading(1, name="sonar"))
            await watch(rig, period_s)
            stall(stall_s)
        assert f"to accept that, write sensor_age_max_ms.sonar = {advised_ms} " in why_stopped(rig)
        assert not any("CPU" in why for why in reasons(rig))


async def test_device_is_not_blamed_for_a_reading_that_was_old_before_its_model_ran():
    async with Rig(fields("sensor/pi/sonar/x"), None, sensors()) as rig:
        send(rig, rig.reading(1, name="sonar"))
        await asyncio.sleep(2.5)
        rig.activate(model())
        await watch(rig, 0.5)
        assert "write sensor_age_max_ms.sonar = 5000" in why_stopped(rig)
