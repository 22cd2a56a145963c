"""Tests the team with its real agent, config file and model, in one simulated yard. Run it with `pytest`.

It runs in real time. On a busy machine, the rovers may hardly move, or clean the yard between two steps. So after the
first claim, nothing here depends on where they are, or on what is left to do.
"""

import asyncio
from pathlib import Path

from flockmq.testing import LocalSwarm

OBJECTS = "local/flockmq/floor/map/objects"
SILENT_MS = 1500  # after this long without a pose, a rover has lost its claim


def holders(objects: list[dict]) -> set[str]:
    """Return the rovers that hold a piece on a map."""
    return {each["claimed_by"] for each in objects if "claimed_by" in each}


def heard(objects: list[dict]) -> set[str]:
    """Return the rovers of which a map has recent news."""
    recent = (each for each in objects if each["age_ms"] < SILENT_MS)
    return {name.partition("/")[0] for each in recent for name in each["observers"]}


async def wait_until_it_hears(swarm: LocalSwarm, rover: str, team: set[str]) -> None:
    """Wait until a rover's map has news and claims of no other rovers than these, and its model decides again."""
    await swarm.wait_for(rover, OBJECTS, lambda objects: holders(objects) <= heard(objects) == team)
    await swarm.wait_for(rover, f"flock/v1/+/inference/{rover}/drive")


def test_team_carries_on_without_a_rover_and_through_a_split() -> None:
    async def story() -> None:
        async with LocalSwarm(Path(__file__).parent, devices=3) as swarm:
            await swarm.publish_model("1")
            await swarm.wait_for("r1", "flock/v1/+/sensor/r3/pose", lambda pose: pose.get("claim"))
            await wait_until_it_hears(swarm, "r1", {"r1", "r2", "r3"})

            await swarm.kill("r3")  # its claim lapses
            await wait_until_it_hears(swarm, "r1", {"r1", "r2"})

            swarm.cut("r2")  # both sides keep deciding
            await wait_until_it_hears(swarm, "r1", {"r1"})
            await wait_until_it_hears(swarm, "r2", {"r2"})

            await swarm.heal()
            await wait_until_it_hears(swarm, "r1", {"r1", "r2"})
            await wait_until_it_hears(swarm, "r2", {"r1", "r2"})

    asyncio.run(story())
