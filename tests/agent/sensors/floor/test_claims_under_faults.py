"""Three rovers collect samples through stalls, lost and bad poses, noise and restarts, and one of them gets stuck."""

import asyncio
import cmath
import math
from collections import Counter
from random import Random

import pytest

from tests.agent.sensors.floor.rovers import yard

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]

STEP_S, WORK_S = 0.2, 5
SPEEDS_MPS = {"a": 0.8, "b": 0.4, "c": 1.5}


class Rover:
    """Drives to the nearest sample that is its own or free, and works there."""

    def __init__(self, name, random):
        self.name, self.random = name, random
        self.place = complex(random.uniform(-6, 6), random.uniform(-6, 6))
        self.target, self.worked_s, self.is_stuck = None, 0, False

    def step(self, team, samples):
        """Move, and return whether the rover has collected its target."""
        holders = {sample: team.holder(self.name, sample) for sample in samples}
        target = min(
            (sample for sample, holder in holders.items() if holder in {None, self.name}),
            key=lambda sample: (holders[sample] is None, abs(samples[sample] - self.place)),
            default=None,
        )
        self.worked_s *= target == self.target
        self.target = target
        if target is None or self.is_stuck:
            return False
        way = samples[target] - self.place
        if abs(way) > 0.4:
            self.place += way / abs(way) * SPEEDS_MPS[self.name] * STEP_S
        else:
            self.worked_s += STEP_S
        return self.worked_s >= WORK_S

    def pose(self):
        """Return a noisy pose, now and then a bad one, or None for a lost one."""
        gauss, dice = self.random.gauss, self.random.random()
        place = self.place + complex(gauss(0, 0.05), gauss(0, 0.05))
        if dice < 0.02:
            place += math.nan if dice < 0.01 else cmath.rect(10, gauss(0, 3))
        return None if dice > 0.9 else {"x_m": place.real, "y_m": place.imag, "claim": self.target}


@pytest.mark.long
@pytest.mark.parametrize(
    "seed", [0, *[pytest.param(n, marks=pytest.mark.long) for n in range(1, 10)]]
)
async def test_team_collects_every_sample_and_no_holder_is_robbed(seed):
    random = Random(seed)
    to_come = {f"t{n}": cmath.rect(random.uniform(6, 9), n * 2.4) for n in range(3)}
    samples = {}  # one at a time, so that all rovers want it
    rovers = [Rover(name, random) for name in "abc"]
    stuck, heals_s, healed_s, away = rovers[0], 0, 0, None
    held = {}  # by sample: its undisputed holder, and for how long
    disputed_s = Counter()  # by sample: for how long the maps have differed in a whole network
    async with yard("abc") as team:
        for step in range(round(400 / STEP_S)):
            now_s = step * STEP_S
            if not samples:
                if not to_come:
                    break
                sample, place = to_come.popitem()
                samples[sample] = place
                await team.fleet.device("a").report_obstacle(
                    sample, "sample", place.real, place.imag, ttl_s=3600, shared=True
                )
            if away and now_s >= heals_s:
                await team.fleet.heal()
                away, healed_s = None, now_s
            elif not away and random.random() < STEP_S / 4:
                # The shortest stall is the retransmission of a lost packet.
                away, heals_s = random.choice("abc"), now_s + random.choice([0.2, 0.6, 2, 2, 4, 9])
                team.fleet.cut(away)
                if away != stuck.name and random.random() < 0.15:
                    await team.fleet.restart(away)
            if now_s > 3 and all(abs(place - stuck.place) > 1.5 for place in samples.values()):
                stuck.is_stuck = True
            for rover in rovers:
                if rover.step(team, samples):
                    del samples[rover.target]
                    await team.fleet.device(rover.name).remove_obstacle(rover.target)
                if pose := rover.pose():
                    await team.publish(rover.name, pose)
            await asyncio.sleep(STEP_S)

            is_whole = not away and now_s > healed_s + 1
            for sample, place in samples.items():
                views = team.holders(sample)
                disputed_s[sample] = (disputed_s[sample] + STEP_S) * (is_whole and len(views) > 1)
                assert disputed_s[sample] < 1, f"the maps disagree about {sample} at {now_s:.1f} s"
                holder, for_s = held.pop(sample, (None, 0))
                rivals_m = [abs(each.place - place) for each in rovers if each.name != holder]
                if for_s >= 2 and holder not in {away, stuck.name} and min(rivals_m) > 1.5:
                    assert team.holder(holder, sample) == holder, f"{sample} at {now_s:.1f} s"
                    held[sample] = holder, for_s
                elif is_whole and len(views) == 1 and None not in views:
                    held[sample] = *views, (for_s + STEP_S) * (holder in views)
        assert stuck.is_stuck and not (samples or to_come)
