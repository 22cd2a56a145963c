"""The checker of a return lets a restarted rover fetch its old picture, but never go back to it."""

from unittest.mock import Mock

import pytest

from sim.devices.releases import PRESENT as PRESENT_RELEASE
from sim.devices.releases import release
from sim.lives.fleet import run_fleet
from sim.lives.return_checker import ReturnChecker, Truth

OLD = {"dog": 1.0, "cart": 1.0}
PRESENT = {"cart": 3.0}


@pytest.mark.parametrize(
    ("lost", "pictures", "ghosts"),
    [
        pytest.param(OLD, [{"dog": 1.0}, OLD, PRESENT], [], id="old picture, then the present"),
        pytest.param({}, [OLD], ["dog", "cart"], id="no companion"),
        pytest.param(OLD, [{"cart": 2.0}], ["cart"], id="missed event"),
        pytest.param(OLD, [PRESENT, OLD | PRESENT], ["dog"], id="after the present"),
        pytest.param(OLD, [OLD, {"cart": 1.0}, OLD], ["dog"], id="after its removal"),
    ],
)
def test_ghosts_of_a_restarted_rover(lost, pictures, ghosts):
    truth = Truth("scout")
    for at_s, places in enumerate([OLD, {"dog": None, "cart": 2.0}, PRESENT]):
        for obstacle, y_m in places.items():
            truth.note(obstacle, y_m, at_s)
    checker = ReturnChecker(Mock(ledger=Mock(now=lambda: 10)), Mock(read=lambda _: {}), truth, lost)
    for picture in pictures:
        checker._compare(picture, is_due=False)
    assert list(checker._findings) == [("ghost", each) for each in ghosts]


@pytest.mark.slow
def test_buoy_of_an_earlier_step_does_not_turn_the_old_picture_into_ghosts():
    async def story(fleet):
        scout, rover = (fleet.add(name, release(PRESENT_RELEASE), is_leaf=False) for name in "ab")
        await scout.start()
        await rover.start()

        async def show_at_rover(obstacle, y_m):
            await scout.process.spawn(scout.device.report_obstacle(obstacle, "rock", 0, y_m))
            await fleet.wait(0.2)
            assert rover.device.world.snapshot().obstacles["a", obstacle].event.y_m == y_m

        truth = Truth(scout.name)
        for places in OLD, PRESENT:
            truth.note("cart", places["cart"], fleet.ledger.now())
        await fleet.wait(5)
        await show_at_rover("buoy", 50)
        checker = ReturnChecker(fleet, rover, truth, OLD)
        for places in OLD, PRESENT:
            await show_at_rover("cart", places["cart"])
        checker.close()
        assert [finding.text for finding in fleet.passing_findings] == []

    run_fleet(story, 1, [release(PRESENT_RELEASE)], tags="")
