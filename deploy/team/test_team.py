"""Tests the team with its real agent, config file and model, in one simulated yard. Run it with `pytest`.

It runs on virtual time, so it gives the same result on any machine, however busy.
"""

from pathlib import Path

from flockmq.testing import LocalSwarm, run, until


def neighbours(swarm: LocalSwarm, rover: str) -> set[str]:
    """Return the rovers that a rover's model is told about."""
    return set(swarm.device(rover).model_inputs().rows["rovers"]) - {None}


async def collects(swarm: LocalSwarm, *rovers: str) -> None:
    """Wait until each of some rovers has used its gripper again."""
    bodies = swarm.simulator.bodies
    before = {rover: bodies[rover].picks for rover in rovers}
    await until(lambda: all(bodies[rover].picks > before[rover] for rover in rovers), "picks")


def test_team_carries_on_through_a_split_and_without_a_rover() -> None:
    async def story() -> None:
        async with LocalSwarm(Path(__file__).parent, devices=3) as swarm:
            await swarm.publish_model("1")
            await swarm.wait_for("r1", "flock/v1/+/sensor/r3/pose", lambda pose: pose.get("claim"))
            assert neighbours(swarm, "r1") == {"r2", "r3"}

            swarm.cut("r2")  # both sides keep working
            await collects(swarm, "r1", "r2")
            await swarm.heal()

            await swarm.kill("r3")  # the others keep avoiding it
            await collects(swarm, "r1", "r2")
            assert neighbours(swarm, "r1") == {"r2", "r3"}
            assert swarm.simulator.picks_s
            assert not swarm.simulator.bumps

    run(story())
