"""The VDA 5050 recipes of deploy/recipes, against the virtual vehicle of vda-5050-lib."""

import asyncio
import contextlib
import json
import shutil
import sys
import tomllib
from pathlib import Path
from subprocess import PIPE

import pytest
from msgspec.structs import replace

from flockmq.testing import LocalFleet
from tests.features.floor_tracker.devices import places, send, thing
from tests.project.docs.products import VEHICLE, collected, recipe
from tests.support.waiting import DEADLINE_S, until

TOPIC = "uagv/v2/acme/agv-1"
HALL = [[-10, -10], [200, -10], [200, 10], [-10, 10]]
HEADER = {
    "headerId": 1, "timestamp": "2026-01-01T00:00:00.00Z", "version": "2.0.0", "manufacturer": "acme",
    "serialNumber": "agv-1",
}  # fmt: skip
LIBRARY = Path(__file__).parent / "vda5050"
needs_vehicle = pytest.mark.skipif(
    shutil.which("node") is None or not (LIBRARY / "node_modules" / "vda-5050-lib").is_dir(),
    reason="vda-5050-lib is missing: apt install nodejs npm; npm install --prefix tests/project/docs/vda5050",
)


@contextlib.asynccontextmanager
async def vehicle_at(device):
    """Run the vehicle as a client of a device; yield a function that sets its faults."""
    process = await asyncio.create_subprocess_exec(
        "node", str(LIBRARY / "vehicle.js"), str(device.node.port), stdin=PIPE, stdout=PIPE
    )

    async def set_faults(**faults):
        process.stdin.write(json.dumps(faults).encode() + b"\n")
        assert await asyncio.wait_for(process.stdout.readline(), DEADLINE_S)

    try:
        await set_faults()
        yield set_faults
    finally:
        process.stdin.close()
        await process.communicate()


@pytest.mark.long
@needs_vehicle
async def test_vehicle_has_a_pose_while_it_is_localised_on_this_floor_and_connected():
    async with LocalFleet() as fleet:
        agv = await fleet.add_device(tomllib.loads(recipe(VEHICLE)))
        other = await fleet.add_device({"device": "other"})
        async with vehicle_at(agv) as set_faults:
            await until(lambda: places(other) == [("robot", 2, 1)], "the vehicle on the map")
            for position, why in (
                ({"positionInitialized": False}, "localise"),
                ({"mapId": "lift"}, "'lift'"),
            ):
                await set_faults(position=position)
                await until(
                    lambda why=why: why in agv.world.floor_state.own_pose.problem,
                    "the end of the pose",
                )
                await set_faults(position={})
                await until(lambda: not agv.world.floor_state.own_pose.problem, "the pose")
        await until(
            lambda: "offline" in agv.world.floor_state.own_pose.problem, "the vehicle's will"
        )


async def resume_and_order(device):
    """Resume the vehicle as an operator would, and send it down the hall."""
    action = {"actionType": "stopPause", "actionId": "operator", "blockingType": "HARD"}
    await device.publish(f"{TOPIC}/instantActions", json.dumps(HEADER | {"actions": [action]}))
    step = {"released": True, "actions": []}
    nodes = [
        step
        | {"nodeId": name, "sequenceId": number, "nodePosition": {"x": x, "y": 0, "mapId": "hall"}}
        for name, number, x in (("start", 0, 0), ("end", 2, 150))
    ]
    edge = step | {"edgeId": "aisle", "sequenceId": 1, "startNodeId": "start", "endNodeId": "end"}
    order = {"orderId": "1", "orderUpdateId": 0, "nodes": nodes, "edges": [edge]}
    await device.publish(f"{TOPIC}/order", json.dumps(HEADER | order))


@pytest.mark.long
@needs_vehicle
async def test_vehicle_is_paused_for_a_person_until_a_camera_sees_the_way_free():
    settings = recipe(VEHICLE)
    ahead_m, works = [], asyncio.Event()

    async def camera(device):
        while await works.wait():
            people = [
                thing("person", agv.world.floor_state.own_pose.pose[0] + each, 1)
                for each in ahead_m
            ]
            await send(device, {"objects": people, "covers": HALL})

    async def resumptions():
        """Count the orders to resume, once the vehicle has had time to get one more."""
        later = len(poses) + 3
        await until(lambda: len(poses) >= later, "further poses")
        return json.dumps(orders).count("stopPause")

    async with LocalFleet() as fleet:
        agv = await fleet.add_device(tomllib.loads(settings))
        await fleet.add_device({"device": "camera"})
        fleet.run("camera", camera)
        works.set()
        values = collected(agv, "local/agv/go")
        states, orders, poses = (
            collected(agv, f"{TOPIC}/{each}")
            for each in ("state", "instantActions", "visualization")
        )
        async with vehicle_at(agv) as set_faults:
            await until(lambda: states and 1 in values, "a free way")
            assert (await resumptions(), states[-1]["paused"]) == (0, True), (
                "the pause is a button's"
            )
            await resume_and_order(agv)
            await until(lambda: poses[-1]["agvPosition"]["x"] > 0, "a driving vehicle")

            await set_faults(lose=2)
            ahead_m.append(2)
            await until(lambda: ("person" in str(places(agv))) and values[-1] == 0, "the person")
            before = await resumptions()
            await until(lambda: states[-1]["paused"], "the repeated pause")
            works.clear()
            await until(
                lambda: "person" not in str(places(agv)), "the end of the hung camera's objects"
            )
            assert await resumptions() == before
            await until(lambda: states[-1]["paused"], "a vehicle that is still paused")

            ahead_m.clear()
            works.set()
            await until(lambda: not states[-1]["paused"], "the resumption")
            await set_faults(position={"positionInitialized": False})
            await until(lambda: states[-1]["paused"], "the pause of a lost vehicle")
    assert "validationError" not in json.dumps(states)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_vehicle_that_sends_only_what_version_3_requires_is_paused_and_resumed():
    settings = recipe(VEHICLE)
    settings = settings.replace("agvPosition", "mobileRobotPosition").replace(
        "positionInitialized", "localized"
    )
    position = {"x": 0, "y": 0, "theta": 0, "mapId": "hall", "localized": True}
    state, paused = {}, []
    async with LocalFleet() as fleet:
        agv = await fleet.add_device(tomllib.loads(settings))
        orders = collected(agv, f"{TOPIC}/instantActions")
        for step in range(40):
            while orders:
                (action,) = orders.pop(0)["actions"]
                assert action["blockingType"] == "NONE"
                state = {"startPause": {"paused": True}, "stopPause": {}}.get(
                    action["actionType"], state
                )
            if step % 5 == 4:
                await agv.publish(f"{TOPIC}/state", json.dumps(state))
            told = {"velocity": {"vx": 1}} if step % 2 else {"mobileRobotPosition": position}
            await agv.publish(f"{TOPIC}/visualization", json.dumps(told))
            people = [thing("person", 4, 1)] * (step >= 30)
            await send(agv, {"objects": people, "covers": HALL if step > 6 else None})
            paused.append(bool(state))
    assert (any(paused[:10]), any(paused[20:30]), all(paused[32:])) == (True, False, True)


@pytest.mark.long
@pytest.mark.virtual_time
@pytest.mark.parametrize("fault", ["kill", pytest.param("cut", marks=pytest.mark.long)])
async def test_vehicle_behind_bridges_is_paused_when_its_device_is_lost(monkeypatch, fault):
    module, paused = sys.modules[LocalFleet.start.__module__], [False]
    local, people = module._local, []

    def with_bridges(config, state):
        bridges = (replace(each, host="127.0.0.1", port=plant.node.port) for each in config.bridge)
        return replace(local(config, state), bridge=tuple(bridges))

    async def vehicle(broker):
        orders = collected(broker, f"{TOPIC}/instantActions")
        position = {"x": 3, "y": 1, "theta": 0, "mapId": "hall", "positionInitialized": True}
        while True:
            while orders:
                action = orders.pop(0)["actions"][0]["actionType"]
                paused.append({"startPause": True, "stopPause": False}.get(action, paused[-1]))
            await broker.publish(f"{TOPIC}/state", json.dumps({"paused": paused[-1]}))
            await broker.publish(f"{TOPIC}/visualization", json.dumps({"agvPosition": position}))
            await asyncio.sleep(0.2)

    async def camera(device):
        while True:
            await send(device, {"objects": people, "covers": HALL})

    inward, outward = recipe("vda5050-bridge"), recipe("vda5050-gateway")
    monkeypatch.setattr(module, "_local", with_bridges)
    async with LocalFleet() as elsewhere, LocalFleet() as fleet:
        plant = await elsewhere.add_device({"device": "plant"})
        elsewhere.run("plant", vehicle)
        gateway = await fleet.add_device(tomllib.loads(outward))
        await asyncio.sleep(5)
        agv = await fleet.add_device(tomllib.loads(recipe(VEHICLE) + inward))
        await until(lambda: paused[-1], "the pause on unwatched ground")
        fleet.run("gateway", camera)
        await until(lambda: places(gateway) == [("robot", 5, 2)], "the vehicle on the map")
        await until(lambda: "resume it by hand" in str(agv.report()), "the hint in the status")
        paused.append(False)
        await until(lambda: "resume it by hand" not in str(agv.report()), "the running vehicle")
        people.append(thing("person", 7, 2))
        await until(lambda: paused[-1] and len(places(gateway)) == 2, "the pause for a person")
        people.clear()
        await until(lambda: not paused[-1], "the resumption")
        await asyncio.sleep(4)
        assert not paused[-1]
        if fault == "kill":
            await fleet.kill("agv-1")
        else:
            fleet.cut("agv-1")
        await until(lambda: paused[-1], "the will")
