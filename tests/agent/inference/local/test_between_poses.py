"""A robot's recurrent model advances its state once for each pose, on a device and on a recording."""

import asyncio
import json
from itertools import count

import numpy as np
import pytest

from flockmq_broker.api.runtime import cancel_and_wait
from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import MODEL
from tests.agent.world.floor_messages import scan, thing
from tests.agent.world.world_inputs import SITE
from tests.cli.commands.model.desk import Desk, at
from tests.support.program import run_cli
from tests.support.waiting import until

COUNTS_STEPS = 'inputs.x = { nearest = 1, of = ["present"] }\n'
FED_BACK = kinds.fed_back_accumulator(), "--state after=before"
IN_FILE = kinds.accumulator(), ""


def total(outputs):
    return np.ravel([*outputs.values()])[0]


async def keep_posing(pi):
    """Send two poses a second, and move the rock just after each."""
    for number in count():
        pi.send({"x_m": 0, "y_m": 0, "heading_rad": 0, "id": number}, sensor="pose")
        await asyncio.sleep(0.1)
        await pi.device.report_obstacle("rock", "rock", 8, number % 2, ttl_s=600)
        await asyncio.sleep(0.4)


@pytest.mark.slow
async def test_runs_between_poses_read_the_state_and_leave_it(workbench):
    """A stall may outdate the pose, which resets the state. So the test goes on until three steps have worked."""
    async with workbench.device(f'[floor]\npose = "pose"\n{MODEL}{COUNTS_STEPS}') as pi:
        await pi.device.heartbeat("driver", timeout_s=600)
        await pi.device.report_obstacle("rock", "rock", 8, 1, ttl_s=600)
        assert not await pi.publish(workbench.version(*FED_BACK))
        steps, runs_between = 0, 0
        poses = asyncio.create_task(keep_posing(pi))
        try:
            while steps < 3 or runs_between < 3:
                (result,) = await pi.results(1)
                assert total(result["outputs"]) in {1, steps + 1}
                if "id" in result:
                    steps = total(result["outputs"])
                else:
                    runs_between += total(result["outputs"]) > 1
        finally:
            await cancel_and_wait(poses)


@pytest.mark.slow
async def test_state_in_a_file_is_reset_when_poses_have_ceased(workbench):
    async with workbench.device(f'[floor]\npose = "pose"\n{MODEL}{COUNTS_STEPS}') as pi:
        await pi.device.heartbeat("driver", timeout_s=600)
        await pi.device.report_obstacle("rock", "rock", 8, 1, ttl_s=600)
        assert not await pi.publish(workbench.version(*IN_FILE))
        for number in range(2):
            pi.send({"x_m": 0, "y_m": 0, "heading_rad": 0, "id": number}, sensor="pose")
            (result,) = await pi.results(1)
            assert (result["id"], total(result["outputs"])) == (number, 1)
            failed = pi.worker["failed"]
            await until(lambda before=failed: pi.worker["failed"] > before, "a run without a pose")


def replayed(workbench, model):
    """Return the runs on four poses, between which a ball appears in new places."""
    desk = Desk(workbench.folder)
    desk.configure(COUNTS_STEPS)
    workbench.version(*model)
    messages = [at(0, scan(thing(1, 5, 0)))]
    for at_ms in range(100, 2_000, 500):
        own = json.dumps({"x_m": 0, "y_m": 0, "heading_rad": 0})
        messages += [(at_ms, f"flock/v1/{SITE}/sensor/robot/pose", own)]
        messages += [at(at_ms + 150 * each, scan(thing(1, 5, each))) for each in (1, 2)]
    desk.record(*messages)
    result = run_cli("model", "try", "m-1", "recording", "--out", "runs", cwd=desk.folder)
    assert result.code == 0, result.err
    runs = map(json.loads, (desk.folder / "runs").read_text().splitlines())
    return [
        (round(run["at_s"] * 1e3), total(run["outputs"][0])) for run in runs if run["at_s"] >= 0.1
    ]


def test_recording_advances_fed_back_state_only_at_poses(workbench):
    runs = replayed(workbench, FED_BACK)
    assert len(runs) >= 12
    for at_ms, steps in runs:
        poses, since_ms = divmod(at_ms + 400, 500)
        assert steps == poses + (since_ms > 0)


def test_model_whose_file_keeps_the_state_runs_only_at_poses(workbench):
    assert replayed(workbench, IN_FILE) == [(100, 1), (600, 2), (1_100, 3), (1_600, 4)]


def test_packing_names_the_state_that_is_not_fed_back(workbench):
    assert "adding y=before or after=before to the option `state`" in workbench.pack(FED_BACK[0])[1]
    assert "is recurrent" not in workbench.pack(*FED_BACK)[1]
