"""One drive, fed to the training environment and to whole devices, gives their models the same inputs."""

import asyncio
import json
import shutil

import numpy as np
import pytest

from flockmq.testing import LocalSwarm, run
from flockmq.training import SwarmEnv
from tests.project.docs.pages import append, edit
from tests.support.paths import ROOT

ROVERS, STEPS = 3, 120
RECORDER = """

class Rover(Rover):
    poses = frames = ()

    def pose(self):
        self.poses += (super().pose(),)
        return self.poses[-1]

    def detections(self):
        self.frames += (super().detections(),)
        return self.frames[-1]
"""
PLAYER = """
import json, time

START_S = 1005  # by then, whole devices have their model and their `go`

class Rover:
    def __init__(self, name):
        with open("drive.json") as file:
            self._poses, self._frames = json.load(file)[name]
        self._phase_s = 0.007 * int(name[1:]) - 0.007  # which of two writes at one instant wins is arbitrary
        time.sleep(START_S - time.monotonic())
    def _step(self): return round((time.monotonic() - START_S) * 10) - 1
    def pose(self): return self._poses[self._step()] | {"id": self._step()}
    def detections(self): return time.sleep(self._phase_s) or self._frames[self._step()]
    def pick(self): return time.sleep(START_S + self._step() / 10 + 2.15 - time.monotonic()) or True
    def drive(self, speed, turn): pass
    def stop(self): pass
"""
ONLY_POSES = """
act = Driver.act
Driver.act = lambda own, result, report: "id" in result.message and act(own, result, report)

if __name__"""
"""A device also runs its model between its first poses, until it knows their period. The drive ignores those runs."""


def episode(folder, steps):
    """Let the folder's model drive. Return each rover's inputs and rows at each step, and its hardware."""
    env = SwarmEnv(folder, devices=ROVERS)
    policy, seen = env.policy(), {rover: [] for rover in env.possible_agents}
    observations, infos = env.reset(seed=1)
    for _ in range(steps):
        for rover, info in infos.items():
            assert info["is_new"]
            seen[rover].append((observations[rover], info["rows"]))
        observations, *_, infos = env.step(policy(observations))
    hardware = env.hardware
    env.close()
    return seen, hardware


async def on_devices(folder):
    """Return what each device says that its model was given at each step."""

    async def follow(rover):
        device, seen = swarm.device(rover), []
        async with (
            device.messages("local/flockmq/inputs") as inputs,
            device.messages(f"flock/v1/+/inference/{rover}/drive") as results,
        ):
            while len(seen) < STEPS:
                if "problem" not in (shown := (await anext(inputs)).json()):
                    result = (await anext(results)).json()
                    values = {name: table["rows"] for name, table in shown["inputs"].items()}
                    seen += [(values, result["rows"])] * ("id" in result)
        return seen

    async with LocalSwarm(folder, devices=ROVERS) as swarm:
        await swarm.publish_model(1)
        return dict(zip(swarm.names, await asyncio.gather(*map(follow, swarm.names)), strict=True))


def numbered(rows_of_steps):
    """Replace each id by the order of its first appearance. Devices draw the ids of their objects at random."""
    numbers = {None: None}
    return [
        {name: [numbers.setdefault(one, len(numbers)) for one in ids] for name, ids in rows.items()}
        for rows in rows_of_steps
    ]


@pytest.mark.slow
def test_environment_gives_the_rows_and_values_of_whole_devices(tmp_path):
    folder = shutil.copytree(ROOT / "deploy/team", tmp_path / "team")
    append(folder / "hardware.py", RECORDER)
    _, hardware = episode(folder, STEPS + 5)
    drive = {rover: (one.poses, one.frames) for rover, one in hardware.items()}
    (folder / "drive.json").write_text(json.dumps(drive))
    (folder / "hardware.py").write_text(PLAYER)
    (folder / "shared_simulator.py").unlink()
    edit(folder / "agent.py", "if __name__", ONLY_POSES)

    trained, _ = episode(folder, STEPS)
    real = run(on_devices(folder))

    for rover, steps in trained.items():
        (inputs, rows), (real_inputs, real_rows) = zip(*steps), zip(*real[rover])  # noqa: B905 - pairs
        assert len({one for step in rows for one in step["litter"]}) > 4
        assert any(step["litter"][0, :, 2].any() for step in inputs), (
            "the rover has claimed a piece"
        )
        assert numbered(rows) == numbered(real_rows)
        for name in inputs[0]:
            errors = [
                np.abs(np.ravel(step[name]) - np.ravel(real_step[name])).max()
                for step, real_step in zip(inputs, real_inputs, strict=True)
            ]
            if name == "rovers":
                # The mesh takes a pose for a few milliseconds older than it is. A row has the nearer of a neighbour's
                # reported and predicted place, so that can tip the choice.
                assert np.percentile(errors, 95) < 0.01 and max(errors) < 0.1
            else:
                assert max(errors) < 1e-4, name
