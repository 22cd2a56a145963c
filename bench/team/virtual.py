"""Runs the team's folder on virtual time: in `LocalSwarm`, also with ideal maps, or in `SwarmEnv`."""

from __future__ import annotations

import asyncio
import io
from contextlib import closing, redirect_stdout
from typing import Final

from bench.team.folder import FOLDER, STEP_S
from bench.team.ideal import IdealMap, IdealRover, Poses
from bench.team.score import Score
from flockmq import testing

__all__ = ["measure"]

ROVERS: Final = 4
START_S: Final = 120
"""The time limit for the rovers' start."""


def measure(system: str, seed: int, loss: float, seconds: float) -> dict[str, float]:
    """Run the rovers until they have finished, or for so many seconds, and return the figures."""
    if system == "training":
        return _in_environment(seed, loss, seconds)
    with redirect_stdout(io.StringIO()):  # what the rovers print
        return testing.run(_in_swarm(system, loss, seconds), timeout=START_S + seconds, seed=seed)


async def _in_swarm(system: str, loss: float, seconds: float) -> dict[str, float]:
    """Score whole devices. The rover whose battery is low is switched off at the dock."""
    async with testing.LocalSwarm(FOLDER, devices=ROVERS, loss=loss) as swarm:
        if system == "flockmq":
            await swarm.publish_model(1)
        else:
            shared, poses = IdealMap(), Poses()
            for name in swarm.names:
                known = shared if system == "perfect" else IdealMap()
                swarm.run(name, IdealRover(name, swarm.simulator, known, poses).run)
        running = set(swarm.names)
        score = Score(swarm.simulator, seconds)
        while not score.is_final:
            await asyncio.sleep(STEP_S)
            score.observe()
            for name in sorted(running & score.docked()):
                running.remove(name)
                await swarm.kill(name)
        return score.figures()


def _in_environment(seed: int, loss: float, seconds: float) -> dict[str, float]:
    from flockmq.training import SwarmEnv  # noqa: PLC0415 - it needs the extra `train`

    env = SwarmEnv(FOLDER, devices=ROVERS, version=1, loss=loss, seconds=START_S + seconds)
    with closing(env):
        policy, (observations, _) = env.policy(1), env.reset(seed)
        score = Score(env.simulator, seconds)
        while not score.is_final:
            observations, *_ = env.step(policy(observations))
            score.observe()
        return score.figures()
