"""Every rover knows where a lost one is, and one release serves them all."""

import asyncio
import json
import logging
import time
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest

from flockmq.features.hall.last_poses import part
from flockmq.features.hall.release.part import ReleasePart
from flockmq.testing import LocalFleet
from flockmq_agent.contract.local_topics import REMOVE_TOPIC
from flockmq_agent.core.config.device_config import Config
from flockmq_agent.world.floor.own_pose import body_id
from flockmq_broker.api.errors import CallTimeout
from flockmq_broker.api.topics import RELEASE_TOPIC
from tests.features.floor_tracker.devices import thing
from tests.features.floor_tracker.team import rows, stand
from tests.features.hall.commands.vehicles import Vehicle, add_camera
from tests.features.hall.lost_objects.rovers import start_rovers

pytestmark = pytest.mark.virtual_time

VIEW = [[2, -1], [4, -1], [4, 1], [2, 1]]
"""The ground around r3."""


class Team:
    """Rovers that stand on a line, and a gateway."""

    def __init__(self, fleet):
        self.fleet, self.places = fleet, {"r1": 0, "r2": 1, "r3": 3}

    async def wait(self, seconds=5):
        await stand(self.fleet, seconds, **{name: {"x_m": x} for name, x in self.places.items()})

    async def switch_off(self, name):
        self.places.pop(name, None)
        await self.fleet.kill(name)
        await self.wait()

    async def switch_on(self, name, x_m=1):
        await start_rovers(self.fleet, name, is_restart=True)
        self.places[name] = x_m
        await self.wait(2)

    async def heal(self):
        healing = asyncio.create_task(self.fleet.heal())
        while not healing.done():
            await self.wait(0.1)
        await self.wait()

    async def release(self, name, at="gateway", word="now"):
        device = self.fleet.device(at)
        async with device.messages("local/flockmq/released") as answers:
            await device.publish(f"{RELEASE_TOPIC}/{name}", word)
            answer = (await anext(answers)).json()
        await self.wait(2)
        return answer

    async def scan(self, name, seconds):
        for _ in range(10 * seconds):
            scan = {"objects": [], "covers": VIEW}
            await self.fleet.device(name).publish("local/flockmq/scan/lidar", scan)
            await self.wait(0.1)

    def r3_for(self, *names):
        """Return where each of these rovers has r3 in its rows; None if it has not."""
        found = [rows(self.fleet, name, "rover", "x").get("r3") for name in names]
        return [row and row[0] + self.places[name] for name, row in zip(names, found, strict=True)]

    def replicas(self):
        retained = self.fleet.device("gateway").node.ingress.retained_matching
        return {
            topic.split("/")[4]: json.loads(payload)["last_poses"]
            for topic, payload, _ in retained("flock/v1/home/floor/+/--lost-robots")
        }


@asynccontextmanager
async def working_team():
    async with LocalFleet() as fleet:
        await start_rovers(fleet, "r1", "r2", "r3", observers={"lidar": {"kinds": ["rover"]}})
        await fleet.add_device({"device": "gateway"})
        team = Team(fleet)
        await team.wait(2)
        yield team


@pytest.mark.parametrize("witness", ["r1", "gateway"])
async def test_rover_back_from_charging_learns_of_a_dead_neighbour_from_any_witness(witness):
    async with working_team() as team:
        await team.switch_off("r2")
        await team.switch_off("gateway" if witness == "r1" else "r1")
        team.places["r3"] = 4
        await team.wait(2)  # a gateway gets only samples
        await team.switch_off("r3")
        await team.switch_on("r2")
        assert team.r3_for("r2") == [4]
        await team.switch_off(witness)
        await team.switch_on("r2")
        await start_rovers(team.fleet, "new")
        team.places["new"] = 0
        await team.wait(1)
        assert team.r3_for("r2", "new") == [4, 4]


@pytest.mark.slow
async def test_working_team_shares_nothing_and_one_witness_speaks_for_all():
    async with working_team() as team:
        await team.wait()
        assert team.replicas() == {}
        await team.switch_off("r3")
        assert len(team.replicas()) == 1


async def test_release_by_name_serves_an_absent_rover_too_and_releases_nothing_else():
    async with working_team() as team:
        await team.switch_off("r3")
        await team.switch_off("r2")
        for word in "now", "all":
            assert (await team.release("r3", word=word))["forgotten"] == "(3.0, 0.0)"
        assert list(rows(team.fleet, "r1", "rover", "x")) == ["r2"]
        await team.switch_on("r2")
        assert team.r3_for("r1", "r2") == [None, None]
        await team.switch_on("r3", 3)
        await team.switch_off("r3")
        assert team.r3_for("r1", "r2") == [3, 3]


@pytest.mark.slow
async def test_release_of_a_robot_whose_poses_have_stopped_reaches_it_only_with_all(caplog):
    caplog.set_level(logging.INFO, "flockmq")
    async with working_team() as team:
        del team.places["r3"]
        await team.wait()
        assert not (await team.release("r3", word="all"))["forgotten"]
        assert team.r3_for("r1", "r2") == [3, 3]
        caplog.clear()
        assert (await team.release("r3"))["forgotten"]
        assert team.r3_for("r1", "r2") == [None, None]
        assert "r3: released by" not in caplog.text
        assert not (await team.release("r3"))["forgotten"]


@pytest.mark.slow
async def test_release_for_a_crashed_clients_obstacle_leaves_the_robots_last_pose():
    async with working_team() as team:
        with patch.object(Config, "is_robot", new=True):
            await team.switch_on("r3", 3)
        r3 = team.fleet.device("r3")
        rock, client = b'{"kind": "rock", "x_m": 5, "y_m": 0, "ttl_s": 1}', "client sonar"
        r3.node.operations.apply("local/flockmq/obstacle/a/report", rock, client, is_awaited=False)
        r3.node.operations.on_client_end(client, True)
        del team.places["r3"]
        await team.wait()
        assert r3.world.snapshot().obstacles
        assert (await team.release("r3"))["keeps_pose"]
        assert (len(r3.world.snapshot().obstacles), team.r3_for("r1")) == (0, [3])
        assert (await team.release("r3"))["forgotten"]
        assert team.r3_for("r1") == [None]


@pytest.mark.slow
@pytest.mark.parametrize("is_up", [True, False])
async def test_release_that_a_robot_does_not_answer_leaves_its_pose_while_it_is_up(is_up):
    async with working_team() as team:
        del team.places["r3"]
        await team.wait()

        async def time_out(to, service, *_, **__):
            if not is_up:
                await team.switch_off("r3")
            raise CallTimeout(to, service, "no answer")

        calls = team.fleet.device("gateway")._parts.require(ReleasePart)._calls
        with patch.object(calls, "call", time_out):
            answer = await team.release("r3")
        assert ("does not answer" in answer["problem"]) == is_up
        assert team.r3_for("r1") == [3 if is_up else None]


@pytest.mark.slow
async def test_release_of_a_neighbour_serves_only_that_one_also_after_its_restart():
    async with working_team() as team:
        await team.switch_off("r3")
        await team.release("r1")
        await team.switch_on("r1", 0)
        assert team.r3_for("r1", "r2") == [None, 3]
        await team.switch_off("r1")
        await team.switch_on("r3", 3)
        await team.switch_off("r3")
        await team.switch_on("r1", 0)
        assert team.r3_for("r1") == [3]


@pytest.mark.slow
async def test_healed_split_leaves_no_ghost_even_for_a_rover_that_hears_nobody():
    async with working_team() as team:
        await team.switch_off("r2")
        team.fleet.cut("r3")
        await team.wait()
        team.places["r3"] = 4
        await team.heal()
        assert team.r3_for("r1") == [4]
        for name in "gateway", "r1", "r3":  # a power cut, so that nobody witnesses anything
            await team.fleet.kill(name)
        team.places.clear()
        await team.fleet.restart("gateway")
        await team.switch_on("r2")
        assert team.r3_for("r2") == [None]


@pytest.mark.parametrize("is_released", [False, True])
async def test_death_on_the_other_side_of_a_split_outranks_what_this_side_knows(is_released):
    async with working_team() as team:
        team.fleet.cut("r2", "r3")
        team.places["r3"] = 3.4
        await team.wait()
        team.places["r3"] = 4
        await team.wait(1)
        await team.switch_off("r3")
        if is_released:
            await team.release("r3")
        await team.heal()
        assert team.r3_for("r1", "r2") == [4, 4]


@pytest.mark.slow
async def test_release_on_one_side_of_a_split_reaches_the_other():
    async with working_team() as team:
        await team.switch_off("r3")
        team.fleet.cut("r2")
        await team.release("r3", at="r2")
        assert team.r3_for("r1", "r2") == [3, None]
        await team.heal()
        assert team.r3_for("r1", "r2") == [None, None]


@pytest.mark.parametrize("step_s", [-86_400, 86_400])
@pytest.mark.slow
async def test_clocks_that_are_set_meanwhile_change_nothing(monkeypatch, step_s):
    async with working_team() as team:
        await team.switch_off("r3")
        await team.release("r3")
        await team.switch_off("r2")
        true_ns = time.time_ns
        with monkeypatch.context() as patches:
            patches.setattr(time, "time_ns", lambda: true_ns() + step_s * 10**9)
            await team.switch_on("r3", 4)
            await team.switch_off("r3")
            await team.switch_on("r2")
            assert team.r3_for("r1", "r2") == [4, 4]
        await team.wait(2)
        await team.release("r3")
        assert team.r3_for("r1", "r2") == [None, None]


@pytest.mark.slow
async def test_scan_that_shows_the_place_empty_serves_an_absent_rover():
    async with working_team() as team:
        await team.switch_off("r3")
        await team.switch_off("r2")
        await team.scan("r1", 3)
        await team.switch_on("r2")
        assert team.r3_for("r1", "r2") == [None, None]


@pytest.mark.slow
async def test_sensor_that_has_overlooked_the_robot_clears_it_for_no_late_rover():
    async with working_team() as team:
        await team.switch_off("r2")
        await team.scan("r1", 1)
        await team.switch_off("r3")
        await team.switch_on("r2")
        await team.scan("r1", 4)
        assert team.r3_for("r1", "r2") == [3, 3]


@pytest.mark.parametrize("is_released", [False, True])
@pytest.mark.slow
async def test_removal_of_the_witness_loses_neither_a_pose_nor_its_end(is_released):
    async with working_team() as team:
        await team.switch_off("r3")
        await team.switch_off("r2")
        if is_released:
            await team.release("r3")
        await team.switch_off("gateway")
        await team.wait(10)
        await team.fleet.device("r1").publish(REMOVE_TOPIC, "gateway")
        await team.wait(2)
        assert "gateway" not in team.fleet.device("r1").world.snapshot().members
        await start_rovers(team.fleet, "new")
        team.places["new"] = 0
        await team.switch_on("r2")
        assert team.r3_for("r2", "new") == [None if is_released else 3] * 2


@pytest.mark.slow
async def test_removed_robot_stays_forgotten_when_a_cut_off_witness_returns():
    async with working_team() as team:
        team.fleet.cut("r2", "r3")
        await team.switch_off("r3")
        await team.wait(10)
        await team.fleet.device("gateway").publish(REMOVE_TOPIC, "r3")
        await team.heal()
        assert team.r3_for("r1", "r2") == [None, None]


async def test_list_of_release_0_17_opens_and_is_shared():
    stored = (
        '[{"frame":"map","device":"r3","sensor":"pose-of-this-device","track":{"object":"%s","kind":"rover",'
        '"position":[3.0,0.0],"velocity":[0.0,0.0],"variance":[0.02,0.0,0.02,0.25]},"outside_m":0.5,"reports":3,'
        '"seen_by":[],"missed_by":[]}]'
    )
    async with LocalFleet() as fleet:
        await start_rovers(fleet, "r1", "r2")
        team = Team(fleet)
        del team.places["r3"]
        await team.switch_off("r1")
        (fleet._state("r1") / "lost-objects.json").write_text(stored % body_id("r3"))
        await team.switch_on("r1", 0)
        assert team.r3_for("r1", "r2") == [3, 3]
        await team.release("r3", at="r2")
        assert team.r3_for("r1", "r2") == [None, None]


@pytest.mark.slow
async def test_status_says_when_a_replica_has_no_room(monkeypatch):
    monkeypatch.setattr(part, "LAST_POSES_MAX", 1)
    async with working_team() as team:
        team.fleet.cut("gateway")
        await team.wait(12)
        problems = team.fleet.device("gateway").report()["problems"]
        (why,) = (each["why"] for each in problems if each["kind"] == "last_poses")
        assert why.startswith("a device shares at most 1, which leaves out r")


@pytest.mark.slow
async def test_late_robot_with_a_safe_command_stops_until_the_place_is_seen_empty():
    async with LocalFleet() as fleet:
        witness, dead, late = Vehicle("r1", 5, 3), Vehicle("r2", 5), Vehicle("r3", wish_mps=1.5)
        witness.others, late.tables["floor"]["observers"]["lidar"]["kinds"] = [dead], ["person"]
        await witness.start(fleet)
        await dead.start(fleet)
        await asyncio.sleep(3)
        await fleet.kill("r2")
        await asyncio.sleep(5)
        witness.scan = lambda: None
        await asyncio.sleep(5)
        await late.start(fleet)
        await late.limit_after(20)
        assert dead.x - late.x > 1
        await add_camera(fleet, [thing("robot", 5, 3)])
        await asyncio.sleep(12)
        assert fleet.device("camera").world.floor_state.last_poses.lost() == []


@pytest.mark.slow
async def test_place_of_a_robot_that_was_detected_there_is_cleared_once_it_is_carried_away():
    async with LocalFleet() as fleet:
        witness, dead = Vehicle("r1"), Vehicle("r2", 3)
        witness.others = [dead]
        await witness.start(fleet)
        await dead.start(fleet)
        gateway = await fleet.add_device({"device": "gateway"})
        await asyncio.sleep(3)
        await fleet.kill("r2")
        await asyncio.sleep(15)
        assert [pose.robot for pose in gateway.world.floor_state.last_poses.lost()] == ["r2"]
        witness.others = []
        await asyncio.sleep(15)
        assert gateway.world.floor_state.last_poses.lost() == []
