"""Tables, resets and names in a fleet with the last release, on the way back to it, and after the next upgrade."""

import asyncio
import json
import sys
import time

import pytest

import flockmq
from flockmq_agent.contract.messages import encode
from flockmq_agent.contract.payloads.floor import Landmark
from flockmq_agent.world.floor.state import stand_in_id
from tests.support.program import started
from tests.support.releases import LAST, environment
from tests.support.waiting import until

pytestmark = pytest.mark.slow

OLD_DEVICE = """
import asyncio, json, sys, flockmq

async def main():
    async with flockmq.Device(json.loads(sys.argv[1])) as device:
        await device.add_to_count("cows", 3)
        print(device.port, flush=True)
        while True:
            world = device.world.snapshot()
            shown = {"counts": dict(world.counts), "obstacles": len(world.obstacles)}
            shown["objects"] = len(world.objects)
            await device.publish("shown", shown, qos=1, retain=True)
            await asyncio.sleep(0.1)

asyncio.run(main())
"""


@pytest.fixture
def settings(tmp_path):
    def of(name, *neighbours):
        links = [
            {"name": each.node.device, "host": "127.0.0.1", "port": each.port}
            for each in neighbours
        ]
        return {
            "device": name,
            "state": str(tmp_path / name),
            "broker": {"port": 0},
            "neighbour": links,
        }

    return of


@pytest.fixture
def old_device(tmp_path):
    env = environment(LAST, tmp_path / "release")
    return lambda config: started(
        [sys.executable, "-P", "-c", OLD_DEVICE, json.dumps(config)], env=env, cwd=tmp_path
    )


def shown_by_old(device):
    return json.loads(
        device.node.retained_value("shown") or '{"counts": {}, "obstacles": 0, "objects": 0}'
    )


def outdated(device):
    return [each["device"] for each in device.report()["problems"] if each["kind"] == "release"]


async def has_cows(total, *devices):
    def totals():
        new = {each.world.snapshot().counts.get("cows") for each in devices}
        return new | {shown_by_old(devices[0])["counts"].get("cows")}

    await until(lambda: totals() == {total}, f"{total} on both releases")


@pytest.mark.long
async def test_shared_state_crosses_the_release_which_has_the_same_totals(settings, old_device):
    async with flockmq.Device(settings("a")) as a, flockmq.Device(settings("b")) as b:
        with old_device(settings("old", a, b)):
            await has_cows(3, a, b)
            await asyncio.gather(a.set_count("cows", 30), b.set_count("cows", 30))
            await a.add_to_count("cows", 1)
            await has_cows(31, a, b)
            await b.set_count("cows", -4)
            await has_cows(-4, a, b)

            await a.put_record("Kühe", "Liesl", {"kg": 600})
            await a.heartbeat("Tür", timeout_s=600)
            for device in a, b:
                await device.report_obstacle("Boje_1", "buoy", 1, 1, shared=True, radius_m=2)
            await until(lambda: b.records("Kühe") == {"Liesl": {"kg": 600}}, "the record")
            await until(lambda: ("a", "Tür") in b.world.snapshot().agents(0), "the agent")
            await until(lambda: shown_by_old(b)["obstacles"] == 2, "both reports at the release")
            await until(lambda: len(b.world.snapshot().obstacles) == 2, "both reports at b")
            assert [each.name for each in b.world.snapshot().distinct_obstacles()] == ["Boje_1"]
            await until(lambda: "old" in b.world.snapshot().resources, "the release's resources")
            assert not outdated(b)
            await b.clear_table("Kühe")
            await until(lambda: not a.records("Kühe"), "the removal")


async def test_state_survives_the_way_back_to_the_release_and_the_next_upgrade(
    settings, old_device
):
    async with flockmq.Device(settings("a")) as a:
        await a.add_to_count("cows", 400)
        await a.set_count("cows", 30)
        await a.add_to_count("Kühe", 7)
        await a.add_to_set("Vet_1", "Liesl")
        await a.put_record("t", "k", 1)
    async with flockmq.Device(settings("b")) as b:
        with old_device(settings("a", b)):
            await has_cows(33, b)
        async with flockmq.Device(settings("a", b)) as a:
            await a.add_to_count("cows", 1)
            expected = {"cows": 34, "Kühe": 7}
            for device in a, b:
                await until(lambda d=device: d.world.snapshot().counts == expected, "the totals")
                assert device.world.snapshot().sets == {"Vet_1": {"Liesl"}}
                assert device.records("t") == {"k": 1}


@pytest.mark.long
async def test_claims_and_removals_cross_the_release(settings, old_device):
    floor = {"floor": {"pose": "pose", "body": {"kind": "robot"}}}
    pose = {"x_m": 0, "y_m": 0, "heading_rad": 0, "claim": "s1", "load_kg": 2}
    async with flockmq.Device(settings("a") | floor) as a, flockmq.Device(settings("b")) as b:
        with old_device(settings("old", a, b)):
            await a.report_obstacle("s1", "sample", 1, 1, shared=True, ttl_s=600)
            await until(lambda: shown_by_old(b)["obstacles"] == 1, "the report at the release")
            async with asyncio.timeout(30):
                while not (b.world.floor("map").claims and shown_by_old(b)["objects"] == 2):
                    await a.publish("flock/v1/home/sensor/a/pose", pose)
                    await asyncio.sleep(0.1)
            await b.remove_obstacle("s1")
            await until(lambda: not shown_by_old(b)["obstacles"], "the removal at the release")


async def test_removal_survives_the_way_back_to_the_release_and_the_next_upgrade(
    settings, old_device
):
    async with flockmq.Device(settings("a")) as a:
        await a.remove_obstacle("s1")
        await a.report_obstacle("s2", "sample", 1, 1, shared=True, ttl_s=600)
    async with flockmq.Device(settings("b")) as b:
        with old_device(settings("a", b)):
            await until(lambda: shown_by_old(b)["obstacles"] == 1, "the report at the release")
    async with flockmq.Device(settings("a")) as a:
        await until(lambda: a.world.floor_state.shared.removed_ms("s1") > 0, "the removal")
        assert list(a.world.snapshot().obstacles) == [("a", "s2")]


@pytest.mark.long
async def test_release_shows_and_passes_on_targets_their_removals_and_dismissals(
    settings, old_device
):
    async with flockmq.Device(settings("a")) as a, flockmq.Device(settings("b")) as b:
        with old_device(settings("old", a, b)):
            await has_cows(3, a, b)
            for object_id, x_m, other in ("1-a", 0, "2-a"), ("2-a", 0.5, "1-a"):
                landmark = Landmark("map", "can", (x_m, 0), 0.1, (other,), 1)
                await a.publish(
                    f"flock/v1/home/landmark/{object_id}", encode(landmark), qos=1, retain=True
                )
            await until(lambda: shown_by_old(a)["objects"] == 2, "both targets at the release")
            await a.dismiss("1-a")
            await a.remove_obstacle("2-a")
            await until(lambda: shown_by_old(a)["objects"] == 1, "the removal at the release")
            await until(lambda: b.world.floor("map").is_dismissed("1-a"), "the dismissal beyond it")


@pytest.mark.long
async def test_removed_and_dismissed_objects_stay_so_through_the_way_back_and_the_next_upgrade(
    settings, old_device
):
    async def write_target(device, object_id, x_m):
        landmark = Landmark("map", "can", (x_m, 0), 0.1, (), 1)
        topic = f"flock/v1/home/landmark/{object_id}"
        await device.publish(topic, encode(landmark), qos=1, retain=True)

    def objects(device):
        return set(device.world.floor("map").objects)

    def lists_hidden_report(device):
        events = device.world.obstacle_events(time.monotonic_ns())
        return any(b'"hides"' in payload for _, payload in events)

    rock = stand_in_id(("off", "rock"))
    async with flockmq.Device(settings("b")) as b:
        async with flockmq.Device(settings("a", b)) as a:
            await write_target(a, "1-a", 0)
            await write_target(a, "2-a", 3)
            async with flockmq.Device(settings("off", b)) as off:
                await off.report_obstacle("rock", "rock", 5, 5, ttl_s=600)
                await until(lambda: objects(a) == {"1-a", "2-a", rock}, "all objects")
            await a.dismiss("1-a")
            await a.remove_obstacle("2-a")
            await a.remove_obstacle(rock)
            await until(lambda: lists_hidden_report(b), "the removal that waits for the reporter")
        with old_device(settings("a", b)):
            await has_cows(3, b)
            await until(lambda: shown_by_old(b)["objects"] == 1, "only the dismissed target")
            assert objects(b) == {"1-a"}
    async with flockmq.Device(settings("a")) as a:
        await until(lambda: lists_hidden_report(a), "the stored removal")
        await write_target(a, "3-c", 3.1)  # as the other side of a split has found it
        await write_target(a, "4-c", 9)
        await until(lambda: objects(a) == {"1-a", "4-c"}, "the deletion of the outdated target")
        assert a.world.floor("map").is_dismissed("1-a")
