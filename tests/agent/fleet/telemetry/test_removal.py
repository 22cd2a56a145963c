"""Removal of what is retained about a device that is gone."""

import asyncio
from types import SimpleNamespace

import pytest

from flockmq_agent.contract.local_topics import REMOVE_TOPIC
from flockmq_agent.fleet.telemetry.removal import remove_device
from flockmq_agent.world.reducer import World
from tests.agent.fleet.disks import quiet
from tests.agent.operations.swarm import swarm


def test_device_that_is_asked_to_remove_itself_is_still_running():
    node = SimpleNamespace(retained_value={}.get, retained=SimpleNamespace(entries=lambda _: ()))
    publisher = SimpleNamespace(device="a", site="s", node=node, delete=lambda _: True)
    world = World("s", "a").snapshot()
    for name, alive in (("a", True), ("b", False)):
        assert remove_device(publisher, world, name.encode(), secured=True) == {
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
        assert remove_device(publisher, world, name, secured=False)["topics"] == 0


@pytest.mark.parametrize("alive", [True, False])
def test_only_the_links_of_a_running_device_are_deleted(alive):
    deleted = []
    description = ("homeassistant/device/flockmq_s_b/config", b"{}", "b")
    wanted = b'{"filters":[],"joins":true}'
    node = SimpleNamespace(
        retained=SimpleNamespace(entries=lambda _: (description,)),
        retained_value={"flock/v1/s/wanted/b": wanted}.get,
    )
    publisher = SimpleNamespace(
        device="a", site="s", node=node, delete=lambda topic: deleted.append(topic) or True
    )
    world = SimpleNamespace(
        links={("a", "b"): None},
        status={"b": None},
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
    remove_device(publisher, world, b"b", secured=False)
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
    assert deleted == ["flock/v1/s/link/a/b", *([] if alive else others)]


@pytest.mark.slow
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
