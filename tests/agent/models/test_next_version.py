"""A model's next version never stops a rover, and can be taken back. The commands say what has happened."""

import asyncio
import re

import pytest

from flockmq.cli.commands.model import wait
from flockmq_agent.models.rollout import canary_selection as selection
from flockmq_agent.models.rollout import follower, version_switcher
from flockmq_agent.operations import agents
from tests.agent.models.rovers import (
    FIRST,
    LONGER_ROW,
    NEW_INPUTS,
    OLD_INPUTS,
    WITH_TANK,
    Rovers,
)
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
def fleet(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(follower, "WAITING_S", 0)
    monkeypatch.setattr(wait, "GIVE_UP_S", 0.1)
    monkeypatch.setattr(selection, "ROUND_NS", 3_000_000_000)  # a parked canary costs a round
    return Rovers(tmp_path)


async def first_rover(fleet, inputs):
    rover = await fleet.add("r1", inputs)
    await fleet.publish(1, FIRST, "--wait-for 1")
    return rover


@pytest.mark.long
async def test_five_rovers_add_an_input_roll_out_with_canaries_and_roll_back_and_forward(fleet):
    async with fleet:
        r1, r2, parked, away = [
            await fleet.add(name, OLD_INPUTS) for name in ("r1", "r2", "parked", "away")
        ]
        await fleet.publish(1, FIRST, "--wait-for 4")
        for rover in r1, r2, parked, away:
            await rover.drive(has_tank=False)

        for rover in r1, r2, parked, away:
            await rover.drives_with("1")
            await rover.restart(NEW_INPUTS)
            if rover is not parked:
                await rover.drive()
        assert "unused: inputs.tank" in await fleet.model("status drive --wait-for 4 --within 60")
        away.radio.leave_range()
        parked.radio.leave_range()  # as the canary, it would wait for its input for the whole window

        await fleet.publish(2, WITH_TANK, "--canary-share 0.2 --health-window 600")
        await until(lambda: "watched" in {r1.model["state"], r2.model["state"]}, "a canary")
        parked.radio.is_in_range = True
        new = await fleet.add("new", NEW_INPUTS)
        waits = r"no version runs yet, since drive version 2 is waiting.*for canaries: \w+.*health window.* 600 s"
        await until(lambda: re.search(waits, new.problems), "what the new rover waits for")
        await fleet.model("publish drive-2 --canary-share 0.2 --health-window 1")
        await new.drive()
        for rover in r1, r2, new:
            await rover.reaches("2", "active")
            await rover.drives_with("2")

        assert "4 devices running it" in await fleet.model(
            "rollback drive --to 1 --wait-for 4 --within 60"
        )
        for rover in r1, r2, new, away:
            await rover.drives_with("1")

        await fleet.model("publish drive-2 --wait-for 4 --within 60")
        assert set(away.versions) == {"1"}
        away.radio.is_in_range = True
        await parked.drive()
        for rover in r1, r2, new, away, parked:
            await rover.drives_with("2")
            assert rover.device.report()["worker"]["failed"] == 0
        assert "unused" not in await fleet.model("status drive --wait-for 5 --within 60")


@pytest.mark.long
async def test_parked_rover_refuses_a_longer_row_until_its_agent_sends_one(fleet):
    async with fleet:
        rover = await first_rover(fleet, OLD_INPUTS)
        await rover.drive()
        rover.park()
        assert "has 2 values, but the model takes 3" in await fleet.publish(
            2, LONGER_ROW, "--wait-for 1", fails=True
        )
        rover.send(length=3)
        await rover.reaches("2", "active")
        await rover.drive(length=3)
        refusal = await fleet.model("rollback drive --to 1", fails=True)
        assert "r1 still runs version 2" in refusal and "inputs.obs has 3 values" in refusal


@pytest.mark.long_cases
@pytest.mark.parametrize("restarts", [0, 1])
async def test_mismatch_that_shows_later_brings_the_previous_version_back(fleet, restarts):
    async with fleet:
        rover = await first_rover(fleet, OLD_INPUTS)
        await fleet.publish(2, LONGER_ROW, "--wait-for 1")
        for _ in range(restarts):
            await rover.restart(OLD_INPUTS)
            await rover.reaches("2", "active")
        rover.send()
        assert "inputs.obs has 2 values, but the model takes 3" in await rover.reaches(
            "2", "rolled-back"
        )
        await rover.drive()
        assert set(rover.versions) == {"1"}
        await until(lambda: "it still runs 1" in rover.problems, "the problem")


@pytest.mark.long
@pytest.mark.parametrize("is_parked", [False, True])
async def test_previous_version_drives_until_the_new_input_has_a_value(fleet, is_parked):
    async with fleet:
        rover = await first_rover(fleet, NEW_INPUTS)
        if not is_parked:
            await rover.drive(has_tank=False)
        await fleet.publish(2, WITH_TANK, "--wait-for 1" if is_parked else "")
        if is_parked:
            rover.send(has_tank=False)
        await until(
            lambda: re.search(r"waits for an input.*sensor/r1/tank/litres", rover.problems),
            "the problem",
        )
        if is_parked:
            await rover.drive(has_tank=False)
        await rover.drives_with("1")
        await rover.drive()
        await rover.drives_with("2")


async def test_one_stray_reading_that_fits_a_refused_version_does_not_cost_the_working_one(fleet):
    async with fleet:
        rover = await first_rover(fleet, OLD_INPUTS + "state_age_max_ms = 600000\n")
        rover.send()
        await fleet.publish(2, LONGER_ROW, "--wait-for 1", fails=True)
        rover.send(length=3)
        await rover.reaches("2", "active")
        rover.send()
        await rover.reaches("2", "rolled-back")
        await rover.drive()
        assert set(rover.versions) == {"1"}


@pytest.mark.long
async def test_version_that_once_lacked_an_input_is_proven_after_its_probation(fleet, monkeypatch):
    monkeypatch.setattr(version_switcher, "PROBATION_S", 0.5)
    async with fleet:
        rover = await first_rover(fleet, NEW_INPUTS)
        await rover.drive(has_tank=False)
        await fleet.publish(2, WITH_TANK, "--health-window 0.1")
        await until(lambda: "waits for an input" in rover.problems, "the problem")
        await rover.drive()
        await rover.reaches("2", "active")


async def test_doctor_checks_the_settings_against_the_stored_versions(fleet):
    async with fleet:
        rover = await fleet.add("r1", NEW_INPUTS)
        assert await rover.doctor() == ["ok model drive: no version is stored here yet"]
        assert "version 1 does not use inputs.tank of r1" in await fleet.publish(
            1, FIRST, "--wait-for 1"
        )
        await rover.stop()
        assert await rover.doctor() == [
            "ok model drive: version 1 is stored, and does not use inputs.tank"
        ]
        for inputs, error in (
            (NEW_INPUTS.replace("inputs.obs", "inputs.osb"), "the closest key, inputs.osb"),
            ('inputs.obs = ["count/a", "count/b", "count/c"]', "has at least 3 values"),
        ):
            rover.configure(inputs)
            (finding,) = await rover.doctor()
            assert finding.startswith("missing") and error in finding
        await rover.restart(OLD_INPUTS)
        printed = await fleet.publish(2, WITH_TANK, "--wait-for 1", fails=True)
        assert "warning: version 2 cannot run on r1: inputs.tank is missing" in printed
        assert [finding.split()[0] for finding in await rover.doctor()] == ["ok", "warn"]


@pytest.mark.long
async def test_publish_warns_of_a_used_name_and_of_a_lost_output(fleet):
    async with fleet:
        await first_rover(fleet, OLD_INPUTS)
        assert "warning" not in await fleet.model("publish drive-1")
        renamed = FIRST.replace("speed", "pace")
        assert (
            "warning: version 2 does not have the output speed of version 1"
            in await fleet.publish(2, renamed, "--wait-for 1")
        )
        await fleet.run("fleet issue anna --role operator")
        printed = await fleet.publish(1, renamed, "--wait-for 1", operator="anna")
        assert (
            "warning: version 1 was already published with different contents" in printed
            and "lacks" not in printed
        )
        assert len(set(re.findall(r"1 \(file (\w+)\)", await fleet.model("history")))) == 2


@pytest.mark.long
@pytest.mark.parametrize("absence", ["down", "lost"])
async def test_absent_device_does_not_count_as_running_the_version(fleet, absence):
    async with fleet:
        r1, r2 = await fleet.add("r1", OLD_INPUTS), await fleet.add("r2", OLD_INPUTS)
        await fleet.publish(1, FIRST, "--wait-for 2")
        if absence == "down":
            await r2.stop()
        r2.radio.leave_range()
        await until(lambda: r1.device.world.snapshot().status["r2"].state == absence, absence)
        printed = await fleet.model("status drive --wait-for 2 --within 2", fails=True)
        assert f"1 of 2 devices run it; r2 is {absence}" in printed
        assert f"1 {absence} it last ran version 1" in await fleet.model("status")


@pytest.mark.long
async def test_publish_warns_of_an_output_in_another_shape(fleet):
    async with fleet:
        await first_rover(fleet, OLD_INPUTS)
        squeezed = "(float[1,2] obs) => (float[1] speed) { speed = ReduceMax<axes = [1], keepdims = 0>(obs) }"
        printed = await fleet.publish(2, squeezed, "--wait-for 1")
        assert "gives the output speed in the shape (1), but version 1 in (1, 1)" in printed
        assert "warning" not in await fleet.publish(3, squeezed.replace("Max", "Min"))


@pytest.mark.long
async def test_fleet_does_not_follow_a_version_that_ends_its_canarys_agent(fleet, monkeypatch):
    monkeypatch.setattr(agents, "RETURN_S", 0)
    monkeypatch.setattr(selection, "ROUND_NS", 60_000_000_000)

    async def beat_until_version_2(rover):
        while rover.model.get("version") != "2":
            await rover.device.heartbeat("driver", timeout_s=2)
            await asyncio.sleep(0.1)

    async with fleet:
        rovers = [await fleet.add(name, OLD_INPUTS) for name in ("r1", "r2")]
        await fleet.publish(1, FIRST, "--wait-for 2")
        for rover in rovers:
            await rover.drive()
            fleet.callback(asyncio.create_task(beat_until_version_2(rover)).cancel)
        await fleet.publish(2, FIRST.replace("Max", "Min"), "--canary-share 0.2 --health-window 8")
        await until(
            lambda: {rover.model["state"] for rover in rovers} == {"rolled-back", "held"},
            "the canary's rollback",
        )
        for rover in rovers:
            assert (
                "the agent driver was up when the model version changed, and is now lost"
                in rover.model["reason"]
            )
            await rover.drives_with("1")


async def lose_agent(rover):
    await rover.device.heartbeat("driver", timeout_s=1)
    await until(lambda: "driver is lost" in str(rover.device.report()["problems"]), "the loss")


@pytest.mark.long
async def test_canary_whose_agent_was_lost_before_proves_nothing_but_can_go_back(fleet):
    watched = "--canary-share 0.2 --health-window 1"
    async with fleet:
        rover = await first_rover(fleet, OLD_INPUTS)
        await rover.drive()
        await lose_agent(rover)
        await fleet.publish(2, FIRST.replace("Max", "Min"), watched)
        await rover.drives_with("2")
        await until(lambda: "not proven: the agent driver" in rover.model["reason"], "the doubt")
        printed = await fleet.model("status drive --wait-for 1 --within 1", fails=True)
        assert "the version is not proven: the agent driver does not run steadily" in printed
        await fleet.publish(1, FIRST, watched)
        await rover.drives_with("1")
        await until(lambda: rover.model["state"] == "active", "the way back")


@pytest.mark.long
async def test_version_answers_for_an_agent_that_the_unproven_one_before_has_ended(
    fleet, monkeypatch
):
    monkeypatch.setattr(agents, "RETURN_S", 0)
    async with fleet:
        rover = await first_rover(fleet, OLD_INPUTS)
        await rover.drive()
        await rover.device.heartbeat("driver", timeout_s=600)
        await fleet.publish(2, FIRST.replace("Max", "Min"), "--health-window 300")
        await rover.drives_with("2")
        await lose_agent(rover)
        await fleet.publish(3, FIRST.replace("Max", "Mean"), "--health-window 3")
        await rover.drives_with("3")
        await until(lambda: rover.model["state"] == "rolled-back", "the verdict")
        await rover.drives_with("1")
