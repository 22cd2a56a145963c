"""Robots report, claim and remove targets at random while the network splits and devices restart."""

from random import Random

import pytest

from tests.agent.operations.swarm import swarm
from tests.features.floor_tracker.team import ROBOT, rows, stand

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]

NAMES, TARGETS = "abc", "xy"


def views(fleet):
    return {name: rows(fleet, name, "sample", "mine", "taken") for name in NAMES}


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
async def test_all_agree_on_the_targets_and_their_holders_after_healing(seed):
    random, present = Random(seed), set()
    poses = {name: {"x_m": 0, "claim": None} for name in NAMES}
    async with swarm(*NAMES, floor=ROBOT) as fleet:
        for _ in range(4):
            fleet.cut(random.choice(NAMES))
            for _ in range(8):
                name, target = random.choice(NAMES), random.choice(TARGETS)
                match random.choice(["report", "report", "remove", "claim", "claim", "restart"]):
                    case "report":
                        await fleet.device(name).report_obstacle(
                            target, "sample", 5, 0, ttl_s=600, shared=True
                        )
                        present.add(target)
                    case "remove":
                        await fleet.device(name).remove_obstacle(target)
                        present.discard(target)
                    case "claim":
                        poses[name] = {"x_m": random.uniform(0, 9), "claim": target}
                    case "restart":
                        await fleet.kill(name)
                        await fleet.restart(name)
                await stand(fleet, random.choice([0.1, 0.3, 2]), **poses)
            await fleet.heal()
            await stand(fleet, 1, **poses)

            settled = views(fleet)
            assert [set(view) for view in settled.values()] == [present] * len(NAMES)
            for target in present:
                claimants = {name for name in NAMES if poses[name]["claim"] == target}
                holders = {name for name in NAMES if settled[name][target][0]}
                others = {name for name in NAMES if settled[name][target][1]}
                assert len(holders) == min(len(claimants), 1)
                assert holders <= claimants
                assert others == (set(NAMES) - holders if holders else set())
            for pose in poses.values():
                pose["x_m"] = random.uniform(0, 9)
            await stand(fleet, 0.3, **poses)
            assert views(fleet) == settled, "a holder changes as the robots move"
