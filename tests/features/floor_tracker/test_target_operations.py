"""An agent removes the targets that it has collected, and dismisses those that are none."""

import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.world.floor.places import place_id
from tests.agent.rover_control.driver import Driver
from tests.features.floor_tracker.rovers import Yard
from tests.features.floor_tracker.team import rows
from tests.features.hall.commands.robots import controller

pytestmark = pytest.mark.virtual_time
OFF = 0.05, 0.14, 0.05
CURVE = {
    "topic": "speed",
    "input": {"nearest": ["can"], "view_deg": 60},
    "curve": [[0, 0], [2.5, 2.5]],
}


def no_targets(yard):
    return lambda: not any(map(yard.targets, yard.rovers))


async def test_removal_takes_a_target_off_every_map():
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (0.3, 0), misses=0)
        await yard.add("r1", 0, 0, 0)
        desk = await fleet.add_device({"device": "desk"})
        await yard.run(1.5)
        [target] = yard.targets("r1")
        yard.cans = []
        await yard["r1"].remove_obstacle(target)
        await yard.run(1.6, no_targets(yard))
        assert not desk.world.floor("map").nearest(0, 0, 1, "can")


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("is_cut_off", [False, True], ids=["connected", "cut off"])
async def test_late_frames_of_any_rover_do_not_restore_a_target(is_cut_off):
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (1, 0), misses=0)
        await yard.add("r1", 0, 0, 0, late_s=1.2)
        await yard.add("r2", 1, -1, 1.57, late_s=1.2, error=OFF)
        await yard.run(4)
        [target] = yard.targets("r1")
        yard.cans = []
        if is_cut_off:
            fleet.cut("r2")
        await yard["r1"].remove_obstacle(target)
        await yard.run(0.2)
        await fleet.heal()
        await yard.run(4, no_targets(yard))


@pytest.mark.slow
@pytest.mark.parametrize("is_found_again", [False, True])
async def test_late_removal_spares_a_target_that_was_found_after_it(is_found_again):
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (1, 0), misses=0)
        await yard.add("r1", 0, 0, 0)
        await fleet.add_device({"device": "a"})
        await yard.run(3)
        [target] = yard.targets("r1")
        await (driver := Driver(fleet)).connect()
        driver.hang()
        await driver.do(("remove_obstacle", target))
        if is_found_again:
            await yard["r1"].remove_obstacle(target)
        await yard.run(3)
        await yard.look_away("r1")
        await driver.resume()
        await driver.close()
        assert (len(yard.targets("r1")), driver.kept) == (is_found_again, 0)


@pytest.mark.slow
async def test_piece_that_still_lies_there_is_found_again():
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (1, 0))
        await yard.add("r1", 0, 0, 0)
        await yard.add("r2", 5, 5, 0)
        for _ in range(3):
            await yard.run(2.5)
            [target] = yard.targets("r2")
            await yard["r1"].remove_obstacle(target)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
async def test_rover_that_returns_from_a_split_brings_back_only_what_was_not_removed(restarts):
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (2, 0.2), (2, -0.2), (2.5, 1.2))
        await yard.add("r1", 0, 0, 0)
        await yard.add("r2", 0.5, 0, 0.2, error=OFF)
        fleet.cut("r2")
        await yard.run(4)
        await yard.look_away("r1", "r2")
        assert len(yard.targets("r1")) == len(yard.targets("r2")) == 3
        await yard["r1"].remove_obstacle(next(iter(yard.targets("r1"))))
        if restarts:
            await fleet.restart("r1")
        await fleet.heal()
        await yard.run(0.5)
        assert len(yard.targets("r1")) == 2
        assert yard.targets("r1").keys() == yard.targets("r2").keys()


@pytest.mark.slow
async def test_repeated_removal_spares_the_neighbour_and_publishes_nothing():
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (1, 0.2), (1.1, -0.2))
        await yard.add("r1", 0, 0, 0)
        await yard.run(3)
        near, far = yard.targets("r1")
        del yard.cans[0]
        await yard["r1"].remove_obstacle(near)
        await yard.run(3, lambda: [*yard.targets("r1")] == [far])
        published = []
        yard["r1"].node.effects.publish = lambda *message, **_: published.append(message)
        await yard["r1"].remove_obstacle(near)
        del yard["r1"].node.effects.publish
        assert not published


@pytest.mark.slow
async def test_removal_can_be_repeated_by_another_rover_and_after_a_restart():
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (1, 0))
        await yard.add("r1", 0, 0, 0)
        await yard.add("r2", 5, 5, 0)
        await yard.run(3)
        [target] = yard.targets("r2")
        yard.cans = []
        await yard["r1"].remove_obstacle(target)
        await yard.run(5)
        await fleet.restart("r1")
        for name in yard.rovers:
            await yard[name].remove_obstacle(target)
            assert yard[name].world.floor_state.shared.removed_ms(target) < 0


@pytest.mark.slow
async def test_dismissal_holds_for_later_rovers_and_restarts_spares_a_neighbour_and_is_undone():
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (1.5, 0), (1.8, 0.3))
        await yard.add("r1", 0, 0, 0)
        await yard.run(3)
        stain, can = yard.targets("r1")
        await yard["r1"].publish(f"local/flockmq/obstacle/{stain}/dismiss", b"")
        await yard["r1"].remove_obstacle(stain)  # so that it is found again under another id
        await yard.look_away("r1")
        await fleet.restart("r1")
        await yard.add("r2", 1.5, -1.5, 1.57, error=OFF)
        await yard.run(4, lambda: [*yard.targets("r1")] == [*yard.targets("r2")] == [can])
        assert len(yard.obstacles("r1")) == 2
        assert [*yard["r2"].records("dismissed-targets")] == [stain]
        await yard["r2"].remove_record("dismissed-targets", stain)
        await yard.run(0.2)
        assert len(yard.targets("r1")) == 2


@pytest.mark.slow
async def test_dismissal_spares_a_neighbour_when_both_are_found_again_under_other_ids():
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (1.5, 0), (1.7, 0.35))
        await yard.add("r1", 0, 0, 0)
        await yard.run(3)
        stain, can = yard.targets("r1")
        await yard["r1"].dismiss(stain)
        for target in stain, can:
            await yard["r1"].remove_obstacle(target)
        await yard.look_away("r1")
        await yard.add("r2", 0, 0, 0)
        await yard.run(4)
        assert [*yard.targets("r2").values()] == [pytest.approx([1.7, 0.35], abs=0.1)]


@pytest.mark.slow
async def test_robot_brakes_for_one_detection_and_for_a_dismissed_target():
    async with LocalFleet() as fleet:
        yard = Yard(fleet, misses=0, noise=0)
        command = CURVE | {
            "fallback": 0.2,
            "safe": "low",
            "watched": {"range_m": 2.5, "view_deg": 60},
        }
        rover = await yard.add("r1", 0, 0, 0, tables={"command": [command]})
        async with controller(yard["r1"], "speed") as motor:
            await yard.run(4)
            assert motor.last == 2.5
            rover.false_once = [(1, 0)]
            await yard.run(0.5, no_targets(yard))
            assert motor.last == 1
            yard.cans = [(2, 0)]
            await yard.run(4)
            await yard["r1"].dismiss(*yard.targets("r1"))
            await yard.run(1, no_targets(yard))
            assert motor.last == 2


@pytest.mark.slow
@pytest.mark.parametrize("kinds", [[], ["can", "Person"]], ids=["all classes", "people too"])
async def test_rows_of_what_a_robot_avoids_have_every_detection_even_if_they_read_claims(kinds):
    def distances():
        return [x for x, _ in rows(fleet, "r1", kinds, "x", "taken", skip_taken=True).values()]

    async with LocalFleet() as fleet:
        yard = Yard(fleet, (2, 0), misses=0, noise=0)
        rover = await yard.add("r1", 0, 0, 0)
        await yard.run(2)
        await yard["r1"].dismiss(*yard.targets("r1"))
        rover.false_once = [(1, 0)]
        await yard.run(0.5, no_targets(yard))
        assert distances() == [1, 2]


@pytest.mark.slow
async def test_dismissal_of_a_place_is_refused_with_the_reason():
    async with LocalFleet() as fleet:
        yard = Yard(fleet)
        await yard.add("r1", 0, 0, 0)
        with pytest.raises(ValueError, match="a place to search"):
            await yard["r1"].dismiss(place_id(3, -2))


@pytest.mark.slow
async def test_dismissal_covers_one_class_and_a_reported_obstacle_but_no_person_or_robot():
    async with LocalFleet() as fleet:
        yard = Yard(fleet)
        await yard.add("r1", 0, 0, 0)
        await yard.add("r2", 5, 0, 0)
        await yard.run(0.5)
        for name, kind in ("a", "stain"), ("b", "bottle"), ("anna", "person"):
            await yard["r1"].report_obstacle(name, kind, 2, 0, shared=True)
        await yard["r1"].dismiss("a")
        for name, why in ("anna", "people and robots"), ("r2", "robots"), ("c", "not on the map"):
            with pytest.raises(ValueError, match=why):
                await yard["r1"].dismiss(name)
        await yard["r1"].put_record("dismissed-targets", "typed", {"position": "here"})
        await yard.run(0.2)
        assert [*rows(fleet, "r2", ["stain", "bottle"], "x", skip_taken=True)] == ["b"]
        assert rows(fleet, "r2", [], "x", skip_taken=True).keys() == {"a", "b", "anna", "r1"}
