"""A recording of a robot that searches gives the rows that its device has had."""

import asyncio
import time

import pytest

from flockmq.cli.commands.model.recorded_device import RecordedDevice
from flockmq.cli.commands.model.recorded_picture import PictureForm
from flockmq.cli.commands.model.recording_start import RecordingStart
from flockmq.cli.output.message_line import MessageLine
from flockmq_agent.contract.recording import NEWEST_TOPIC
from flockmq_agent.core.config.device_config import load
from tests.agent.world.search.searchers import CAMERA, Searcher, search_fleet, watch

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]


def line(topic, payload, *, retained=False):
    return MessageLine(time.time_ns() // 1_000_000, topic, payload.decode(), 0, retained)


@pytest.mark.long_cases
@pytest.mark.parametrize("is_filtered", [False, True])
async def test_rows_follow_from_the_ground_at_the_start_its_age_and_later_scans(is_filtered):
    async with search_fleet() as fleet:
        all_round = CAMERA | {"view_deg": 360}
        for name, x_m, then_s in ("expired", 3, 50), ("recent", 9, 7):
            other = await Searcher.added(fleet, name, x_m, 6, camera=all_round, unsearched_s=60)
            await watch(1, other)
            await asyncio.sleep(then_s)
        robot = await Searcher.added(fleet, "robot", 6, 6, nearest=8, unsearched_s=60)
        node = robot.device.node
        lines = [
            line(topic, payload, retained=True)
            for wanted in ["flock/#"] + [NEWEST_TOPIC] * (not is_filtered)
            for topic, payload, _ in node.ingress.retained_matching(wanted)
        ]
        assert sum("--searched" in each.topic for each in lines) == 2
        node.subscribe(lambda batch: lines.extend(line(m.topic, m.payload) for m in batch))
        await asyncio.sleep(4)
        for _ in range(10):
            await watch(0.2, robot)
            robot.drive(0.2)
        await watch(2, robot)
        live = robot.inputs().inputs()["places"].ravel().tolist()

    replay = RecordedDevice(load(robot.tables), [("", None)], {}, PictureForm())
    *_, last = replay.run(RecordingStart(lines))
    if is_filtered:
        assert "in the first 60 s" in last.problem
    else:
        assert last.decisions[0].inputs["places"].tolist() == pytest.approx(live, abs=0.01)
