"""Removal of what is retained about a device that is gone."""

import asyncio
from types import SimpleNamespace

import pytest

from flockmq.testing import LocalFleet, until
from flockmq_agent.contract.local_topics import REMOVE_TOPIC
from flockmq_agent.contract.members import Member
from flockmq_agent.fleet.catch_up.part import CatchUpPart
from flockmq_agent.fleet.telemetry.removal import remove_device
from flockmq_agent.models.rollout.follower import IDLE
from flockmq_agent.world.reducer import World
from tests.agent.fleet.disks import quiet
from tests.agent.operations.swarm import swarm
from tests.features.hall.commands.robots import start_robot


def test_device_that_is_asked_to_remove_itself_is_still_running():
    node = SimpleNamespace(retained_value={}.get, retained=SimpleNamespace(entries=lambda _: ()))
    publisher = SimpleNamespace(device="a", site="s", node=node, delete=lambda _: True)
    world = World("s", "a").snapshot()
    for name, alive in (("a", True), ("b", False)):
        assert remove_device(publisher, world, name.encode(), revoked=()) == {
            "device": name,
            "topics": 0,
            "alive": alive,
        }


def test_name_that_no_device_can_have_removes_nothing():
    node = SimpleNamespace(
        retained=SimpleNamespace(entries=lambda _: ()), retained_value=lambda _: b"{}"
    )
    publisher, world = SimpleNamespace(device="a", site="s", node=node), World("s", "a").snapshot()
    for name in (b"", b"Pump 1", b"+", b"a/b", b"\xff"):
        assert remove_device(publisher, world, name, revoked=None)["topics"] == 0


@pytest.mark.parametrize("alive", [True, False])
def test_nothing_of_a_running_device_is_deleted(alive):
    deleted = []
    description = ("homeassistant/device/flockmq_s_b/config", b"{}", "b")
    wanted = b'{"filters":[],"joins":true}'
    node = SimpleNamespace(
        retained=SimpleNamespace(entries=lambda _: (description,)),
        retained_value={"flock/v1/s/wanted/b": wanted, "flock/v1/s/status/b": b"{}"}.get,
    )
    publisher = SimpleNamespace(
        device="a", site="s", node=node, delete=lambda topic: deleted.append(topic) or True
    )
    world = SimpleNamespace(
        links={("a", "b"): None},
        resources={},
        model_status={("b", "m"): None},
        hourly={("b", "visitors"): None, ("c", "visitors"): None},
        lessons={("b", "m"): None, ("c", "m"): None},
        layouts={("b", "camera"): None, ("c", "camera"): None},
        alerts={
            ("gas", device, "air"): SimpleNamespace(message=SimpleNamespace(by=by))
            for device, by in (("b", "c"), ("c", "b"), ("d", "c"))
        },
        alive=lambda _: ["b"] if alive else [],
    )
    remove_device(publisher, world, b"b", revoked=None)
    others = [
        description[0],
        "flock/v1/s/alert/gas/b/air",
        "flock/v1/s/alert/gas/c/air",
        "flock/v1/s/status/b",
        "flock/v1/s/wanted/b",
        "flock/v1/s/model-status/b/m",
        "flock/v1/s/hourly/b/visitors",
        "flock/v1/s/floor/b/camera",
        "flock/v1/s/lesson/b/m",
    ]
    assert deleted == ([] if alive else ["flock/v1/s/link/a/b", *others])


@pytest.mark.long
@pytest.mark.virtual_time
async def test_removed_device_that_a_spare_reports_as_lost_is_a_problem_until_it_is_removed_again():
    def remedies(name):
        problems = fleet.device(name).report()["problems"]
        return [each["do"] for each in problems if each["device"] == "old"]

    async def remove():
        await fleet.device("a").publish(REMOVE_TOPIC, "old")
        await quiet()

    async with swarm("a", "old", "spare") as fleet:
        await fleet.agreed()
        await fleet.kill("spare")
        await fleet.kill("old")
        await quiet()
        await remove()
        assert not remedies("a")
        fleet.cut("spare")
        await fleet.restart("spare")
        await asyncio.sleep(90)
        await fleet.heal()
        await quiet()
        assert any("fleet remove" in each for each in remedies("a"))
        await remove()
        assert not remedies("a") and not remedies("spare")


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.virtual_time
@pytest.mark.parametrize("restarts", [False, True])
async def test_removed_robot_that_returns_is_a_member_again(tmp_path, restarts):
    (tmp_path / "rover.toml").touch()

    def robots():
        return camera.world.snapshot().robots()

    async with LocalFleet() as fleet:
        camera = await fleet.add_device({"device": "camera"})
        await fleet.add_device({"device": "r1", "swarm": str(tmp_path)})
        await quiet()
        fleet.cut("r1")
        await quiet()
        assert camera.world.snapshot().members["r1"] == Member("lost", robot=True)
        await camera.publish(REMOVE_TOPIC, "r1")
        await until(lambda: not robots(), "the removal")
        assert not camera._parts.require(CatchUpPart).has_fleet()
        if restarts:
            await fleet.restart("r1")
        await fleet.heal()
        await quiet()
        assert camera.world.snapshot().members["r1"] == Member("up", robot=True)
        assert robots() == {"r1"}


@pytest.mark.slow
async def test_device_publishes_its_model_status_again_after_its_removal(tmp_path):
    topic = "flock/v1/home/model-status/r1/speed"
    async with LocalFleet("desk") as fleet:
        await start_robot(fleet, tmp_path)
        desk = fleet["desk"]
        await until(lambda: IDLE.encode() in (desk.retained_value(topic) or b""), "its last change")
        await desk.publish(topic, b"", qos=1, retain=True)  # as `fleet remove` does
        await until(lambda: desk.retained_value(topic), "the status")
