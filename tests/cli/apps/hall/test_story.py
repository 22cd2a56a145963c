"""The story's checks fail if the devices do not do what a caption claims. tests/project/docs runs the real demo."""

import asyncio
import math
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from flockmq.cli.apps.demo.device_messages import FaultRequested
from flockmq.cli.apps.demo.scenario import FaultInjection
from flockmq.cli.apps.hall.layout import CAMERAS, ROBOTS
from flockmq.cli.apps.hall.policy import FALLBACK_MPS
from flockmq.cli.apps.hall.referee import Referee
from flockmq.cli.apps.hall.simulation import Hall
from flockmq.cli.apps.hall.story import INVITATION, Story
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time


class Stage:
    """A story whose devices do nothing but what a test makes them do."""

    def __init__(self):
        self.hall, self.steps = Hall(1), []
        processes = SimpleNamespace(cut=AsyncMock(), heal=AsyncMock(), drills=asyncio.Queue())
        self.fleet = Mock(
            processes=processes,
            publish=AsyncMock(),
            operate=AsyncMock(),
            versions={},
            versions_run=set(),
        )
        self.narrator = Mock(speeds={}, statuses={})
        self.referee = Referee(self.hall)
        self.referee.blind.add("robot-1")
        for robot in ROBOTS:
            for camera in CAMERAS:
                self.referee.timeline.on_report(robot, camera, math.inf)
        self.story = Story(self.fleet, self.hall, self.narrator, self.referee, self.steps)

    def command(self, speed_mps):
        for robot in self.hall.robots.values():
            robot.command_mps = speed_mps

    @property
    def failed(self):
        return [step.name for step in self.steps if not step.happened]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("brakes_s", "to_mps", "happened"),
    [(3.9, 0.8, True), (3.9, FALLBACK_MPS, False), (5.6, 0.8, False), (3.9, 1.5, False)],
    ids=["for the hidden person", "by a fallback", "for a person in view", "not at all"],
)
async def test_only_braking_for_a_hidden_person_counts(brakes_s, to_mps, happened):
    stage = Stage()
    opening = asyncio.create_task(stage.story.open(0))
    while not opening.done():
        stage.hall.robots["robot-1"].command_mps = 1.5 if stage.hall.time_s < brakes_s else to_mps
        if stage.hall.time_s < 10:
            stage.hall.advance(0.1)
        await asyncio.sleep(0.1)
    assert [step.happened for step in stage.steps] == [happened]


@pytest.mark.slow
async def test_robots_that_ignore_everything_fail_the_steps():
    stage = Stage()
    stage.command(1.5)
    await stage.story.play_faults()
    assert stage.failed == [
        "neighbours-publish-fallback",
        "crawls-at-unwatched-corner",
        "robots-crawl",
        "better-model-runs",
        "bad-model-is-refused",
        "bad-model-is-withdrawn",
    ]


@pytest.mark.slow
async def test_robots_that_never_recover_fail_the_steps():
    stage = Stage()
    stage.command(FALLBACK_MPS)
    await stage.story.play_faults()
    assert {"device-returns", "others-keep-full-speed", "camera-returns", "network-heals"} <= set(
        stage.failed
    )
    assert "robots-crawl" not in stage.failed


@pytest.mark.slow
async def test_full_speed_without_a_camera_is_no_recovery():
    stage = Stage()
    stage.command(1.5)
    stage.referee.timeline.on_report("robot-1", "camera-2", 0)
    await stage.story.play_faults()
    assert {"camera-returns", "network-heals"} <= set(stage.failed)


@pytest.mark.slow
@pytest.mark.parametrize("has_run", [False, True])
async def test_bad_model_that_has_run_for_a_moment_is_not_refused(has_run):
    stage = Stage()
    stage.command(1.5)
    stage.fleet.versions = {robot: {"speed": "2"} for robot in ROBOTS}
    stage.fleet.versions_run = {"2", "3"} if has_run else {"2"}
    status = SimpleNamespace(version="3", state="failed", reason="case")
    stage.narrator.statuses = dict.fromkeys(ROBOTS, status)
    await stage.story.play_faults()
    assert ("bad-model-is-refused" in stage.failed) is has_run


async def test_operator_can_kill_a_device_after_the_story_and_a_double_click_counts_once():
    stage = Stage()
    processes, killed = stage.fleet.processes, []
    processes.crash = killed.append
    for _ in range(2):
        processes.drills.put_nowait(FaultRequested(FaultInjection.KILL, "robot-2"))
    story = asyncio.create_task(stage.story.go_on())
    await until(lambda: killed, "the kill")
    processes.drills.put_nowait(FaultRequested(FaultInjection.KILL, "camera-1"))
    await until(lambda: "camera-1" in killed, "the next kill")
    story.cancel()
    assert killed == ["robot-2", "camera-1"]


async def test_captions_after_the_story_keep_naming_the_buttons():
    stage = Stage()
    story = asyncio.create_task(stage.story.go_on())
    await asyncio.sleep(5)
    while stage.hall.time_s < 6:
        stage.hall.robots["robot-1"].command_mps = 1.5 if stage.hall.time_s < 3.9 else 0.8
        stage.hall.advance(0.1)
        await asyncio.sleep(0.1)
    story.cancel()
    assert [INVITATION in each.args[1] for each in stage.narrator.say.call_args_list] == [True] * 2
