"""An operator's later publication wins at whichever device, and one that loses to another's is named in the status."""

import json
import shutil

import pytest

from flockmq_agent.core.signed_documents.history import PastVersion
from flockmq_agent.core.signed_documents.lost_documents import has_lost
from flockmq_agent.core.signed_documents.own_documents import SETTINGS_FOLDER
from flockmq_agent.fleet.settings.publishing import SettingChange, publish_setting
from sim.devices.releases import PRESENT, release
from sim.lives.fleet import run_fleet


def document(name, replaces="", made_ms=0):
    """Return a document that is named by its operator and counter, such as `a2`."""
    return PastVersion(name, int(name[1]), name[0], made_ms, name, replaces)


@pytest.mark.parametrize(
    ("successors", "is_lost"),
    [
        ([("b2", "a1")], True),
        ([("b2", "a1"), ("b3", "b2"), ("b4", "b3")], True),
        ([("b5", "b4", -1)], True),
        ([("b5", "b4")], False),
        ([("b3", "a2"), ("b4", "b3")], False),
        ([("a3", "a1")], False),
        ([("b2", "a1"), ("a3", "b2")], False),
    ],
    ids=[
        "tie",
        "longer branch",
        "signed later",
        "gap",
        "known",
        "own successor",
        "published again",
    ],
)
def test_only_a_proven_loss_counts(successors, is_lost):
    past = [document("a1"), document("a2", "a1"), *(document(*fields) for fields in successors)]
    assert has_lost(past[1], past) == is_lost


def run_apart(story):
    """Run a story with two rovers, of which the second has left after the first value of `speed`."""

    async def begin(fleet):
        for name in "near", "away":
            board = fleet.add(name, release(PRESENT), is_leaf=False)
            board.observe = lambda: None  # the simulator's judge reads only its own settings
            await board.start()
        await fleet.wait(3)
        await fleet.office.change_setting("desk", fleet.boards[0], "speed", 1)
        fleet.split(fleet.boards[1])
        await fleet.wait(8)
        await story(fleet, *fleet.boards)

    run_fleet(begin, 1, [release(PRESENT)], tags="mac")


async def outcome(fleet):
    """Return the speed and the problems of signed documents, on which both rovers must agree."""

    def read(device):
        problems = [
            problem["what"]
            for problem in device.report()["problems"]
            if problem["kind"] == "signed"
        ]
        return device.world.snapshot().settings["speed"], problems

    fleet.heal(*fleet.boards)
    await fleet.wait(25)
    first, second = (board.read(read) for board in fleet.boards)
    assert first == second
    return first


@pytest.mark.long
def test_later_setting_wins_and_builds_on_the_one_that_its_device_has_missed():
    async def story(fleet, near, away):
        for speed in 2, 3:
            await fleet.office.change_setting("desk", near, "speed", speed)
        change = SettingChange("speed", "0", revise=lambda speed: json.dumps(speed + 1))
        await away.process.spawn(publish_setting(fleet.office._access("desk", away), change))
        assert await outcome(fleet) == (4, [])

    run_apart(story)


@pytest.mark.long
def test_loss_is_named_across_restarts_until_the_next_publication():
    async def story(fleet, near, away):
        await fleet.office.change_setting("fitter", away, "speed", 9)
        for speed in 2, 3, 4:
            await fleet.office.change_setting("desk", near, "speed", speed)
        expected = 4, ["speed = 9 from fitter lost a conflict with 4 from desk"]
        assert await outcome(fleet) == expected
        for board in fleet.boards:
            await board.end("kill")
            await board.start()
        assert await outcome(fleet) == expected
        await fleet.office.change_setting("desk", near, "speed", 4)
        assert await outcome(fleet) == (4, [])

    run_apart(story)


@pytest.mark.long
def test_rover_that_has_only_missed_changes_reports_no_loss():
    async def story(fleet, near, _):
        for speed in 2, 3, 4:
            await fleet.office.change_setting("fitter", near, "speed", speed)
        assert await outcome(fleet) == (4, [])

    run_apart(story)


@pytest.mark.long
def test_folder_that_cannot_be_written_still_publishes_and_the_loss_is_named():
    async def story(fleet, near, away):
        folder = fleet.folder / "authority" / "desk" / SETTINGS_FOLDER
        shutil.rmtree(folder)
        folder.touch()
        for speed, board in (2, near), (3, near), (4, away):
            await fleet.office.change_setting("desk", board, "speed", speed)
        assert await outcome(fleet) == (3, ["speed = 4 from desk lost a conflict with 3 from desk"])

    run_apart(story)
