"""Tests the team with its real agent, config file and model, in one simulated field. Run it with `pytest`."""

import asyncio
from pathlib import Path

from flockmq.testing import LocalSwarm

OBJECTS = "local/flockmq/floor/map/objects"


def holders(objects: list[dict]) -> set[str]:
    """Return the rovers that hold a sample on a map."""
    return {each["claimed_by"] for each in objects if "claimed_by" in each}


async def wait_until_it_collects(swarm: LocalSwarm, rover: str) -> None:
    """Wait until a rover has one more sample."""
    topic = f"flock/v1/+/sensor/{rover}/pose"
    before = (await swarm.wait_for(rover, topic))["collected"]
    await swarm.wait_for(rover, topic, lambda pose: pose["collected"] > before, timeout=180)


def test_team_carries_on_without_a_rover_and_through_a_split() -> None:
    async def story() -> None:
        async with LocalSwarm(Path(__file__).parent, devices=3) as swarm:
            await swarm.publish_model("1")
            await swarm.wait_for(
                "r1", OBJECTS, lambda objects: "r3" in holders(objects), timeout=180
            )

            await swarm.kill("r3")  # its sample becomes free
            await swarm.wait_for("r1", OBJECTS, lambda objects: "r3" not in holders(objects))

            swarm.cut("r2")  # both sides keep working
            await asyncio.gather(*(wait_until_it_collects(swarm, rover) for rover in ("r1", "r2")))

            await swarm.heal()  # they see each other's claims again
            await swarm.wait_for(
                "r1", OBJECTS, lambda objects: "r2" in holders(objects), timeout=180
            )

    asyncio.run(story())
