"""Robots move only while they may, and resume when they should, whatever happens to their fleet.

The steps are orders, splits, brief contacts, boots, freezes, long waits, replaced and removed boards, and failing
sensors. The clocks are wrong, and many steps follow each other without a pause. Nobody can then tell whether news has
arrived, so the judge keeps two accounts. In the generous one, a `go` spreads at once, and a stop only in a quiet time.
In the strict one, it is the other way round. No robot may ever move against the first, and after a quiet time each must
move by the second.

The judge sees only the motors and the steps. It uses nothing of the product.
"""

import asyncio
import random
from itertools import combinations, pairwise

import pytest

from tests.agent.fleet.stop_signal.robots import GO, STOP
from tests.agent.fleet.stop_signal.simulated_site import CAMERA, simulate

pytestmark = pytest.mark.slow

ROBOTS = {"r1", "r2", "r3"}
NAMES = "r1", CAMERA, "r2", "r3"
CHAIN, ALL_PAIRS = [*pairwise(NAMES)], [*combinations(NAMES, 2)]
STEPS = 20
QUIET_S = 12
PAUSES_S = 0, 0, 0.01, 0.1, 0.5, 1.5, QUIET_S, QUIET_S, QUIET_S
LONG_FREEZE_S = 2.1
MINUTE_S = 60
"""The longest freeze that a robot's permit survives, and how long the camera's lasts without a robot."""
HEARD_S = 6
"""The camera hears of a robot's permit at least this often. The accounts differ from the minute by this margin."""
CLOCK_ERRORS_S = 0, 0, 3_600, -3_600
WEIGHTS = {
    "stop": 3, "go": 5, "split": 3, "contact": 2, "power": 4, "freeze": 2, "replace": 1, "remove": 1, "sensor": 1,
    "linger": 1,
}  # fmt: skip


class Account:
    """What each device has been told, by one of the two assumptions."""

    def __init__(self):
        self.stops = {name: set() for name in NAMES}
        self.lifted = {name: set() for name in NAMES}
        self.permits, self.blind, self.new = set(), set(), set(NAMES)
        self.ends_s = {}
        """When the permit of the camera ends, and that of each robot that is frozen."""

    def follow_time(self, now_s, groups, lasts_s):
        """End the permits whose time is over. A robot with a permit renews that of the camera in its group."""
        if any(CAMERA in group and group & self.permits & ROBOTS for group in groups):
            self.ends_s[CAMERA] = now_s + lasts_s
        self.permits -= {name for name, end_s in self.ends_s.items() if now_s > end_s}

    def unstopped(self, names=NAMES):
        return {name for name in names if self.stops[name] <= self.lifted[name]}

    def spread_permits(self, groups):
        self.permits &= self.unstopped()
        for group in map(self.unstopped, groups):
            if group & self.permits:
                self.permits |= group

    def movers(self, unattended=frozenset()):
        return (self.unstopped(self.permits | unattended) & ROBOTS) - self.new - self.blind


def now_s():
    return asyncio.get_running_loop().time()


def spread(told, groups):
    """Tell each device what its group has been told, and return the devices to which that was news."""
    before = dict(told)
    for group in groups:
        told.update(dict.fromkeys(group, set().union(*(told[name] for name in group))))
    return {name for name in told if told[name] != before[name]}


class Trial:
    """Carries out the steps, and judges the motors."""

    def __init__(self, site, unattended=frozenset()):
        self.site, self.story, self.faults = site, [], []
        self.generous, self.strict = Account(), Account()
        self.running, self.frozen, self.apart = set(), set(), set()
        self._unattended = unattended
        self._is_quiet, self._introduced = False, set()
        for name in unattended:
            site.keys[name] = {"drive_alone": True}
        site.on_move = self._on_move

    async def begin(self):
        for name in NAMES:
            await self.step("power", name, QUIET_S if name == NAMES[-1] else 0)
        await self.step("go", "r1")
        assert self.site.moving == ROBOTS

    async def end(self, at):
        """Mend everything. One `go` must then start all robots."""
        for action, names in ("freeze", self.frozen), ("sensor", self.site.blind):
            for name in sorted(names):
                await self.step(action, name, 0)
        for name in sorted({*NAMES} - self.running):
            await self.step("power", name, 0)
        await self.step("split" if self.apart else "wait", at)
        await self.step("go", at)
        assert self.site.moving == ROBOTS, self.story

    async def step(self, action, name, pause_s=QUIET_S):
        if name in self.frozen:
            action = "freeze"
        elif name not in self.running and action in {"stop", "go", "freeze"}:
            action = "power"
        self.story.append(f"{action} {name} {pause_s}")
        self._introduced = set()
        groups = self._groups(self.running - self.frozen)
        self.generous.follow_time(now_s(), groups, MINUTE_S + HEARD_S)
        await getattr(self, f"_{action}")(name)
        self._spread_at_once()
        await asyncio.sleep(pause_s)
        assert not self.faults, self.faults[0]
        self._is_quiet = pause_s >= QUIET_S
        if self._is_quiet:
            self._spread_slowly()
            assert self.site.moving <= self.generous.movers(self._unattended), self.story
            movers = self.strict.movers() - self.frozen
            assert self.site.moving >= movers, f"a robot stays stopped: {self.story}"

    def _on_move(self, name):
        if name not in self.generous.movers(self._unattended):
            self.faults.append(f"{name} has moved without a permit: {self.story}")

    def _groups(self, names):
        """Return the sets of these devices that reach each other."""
        groups = {name: {name} for name in names}
        for a, b in self.site.links:
            if {a, b} <= names and (a in self.apart) == (b in self.apart):
                groups.update(dict.fromkeys(joined := groups[a] | groups[b], joined))
        return [*groups.values()]

    def _spread_at_once(self):
        """A frozen device finds its messages when it continues, so it counts as told."""
        groups = self._groups(self.running)
        self.strict.permits -= spread(self.strict.stops, groups)
        spread(self.generous.lifted, groups)
        self.generous.spread_permits(self._groups(self.running - self.frozen))

    def _spread_slowly(self):
        groups = self._groups(self.running - self.frozen)
        spread(self.generous.stops, groups)
        self.generous.spread_permits(groups)
        spread(self.strict.lifted, groups)
        self.strict.follow_time(now_s(), groups, MINUTE_S - HEARD_S)
        for name in ROBOTS - self.frozen:
            self.strict.ends_s.pop(name, None)
        self.strict.spread_permits(groups)
        self.strict.new -= self._introduced
        self.generous.blind, self.strict.blind = set(self.site.blind), set(self.site.blind)

    def _end_permit(self, name):
        self.generous.permits.discard(name)
        self.strict.permits.discard(name)

    async def _wait(self, _):
        pass

    async def _linger(self, _):
        await asyncio.sleep(MINUTE_S)

    async def _stop(self, at):
        stop = {len(self.story)}
        self.strict.stops[at] = self.strict.stops[at] | stop
        self.strict.permits.discard(at)
        await self.site.order(at, STOP)
        self.generous.stops[at] = self.generous.stops[at] | stop

    async def _go(self, at):
        generous, strict = self.generous, self.strict
        generous.lifted[at] = generous.lifted[at] | strict.stops[at]
        generous.permits.add(at)
        generous.ends_s[CAMERA] = now_s() + MINUTE_S * 2  # the `go` may reach it a minute late
        generous.new -= self.running
        self._spread_at_once()
        await self.site.order(at, GO)
        strict.lifted[at] = strict.lifted[at] | generous.stops[at]
        strict.permits |= strict.unstopped([at])
        if at == CAMERA:
            strict.ends_s[CAMERA] = now_s() + MINUTE_S - HEARD_S
        if self._is_quiet:
            groups = self._groups(self.running - self.frozen)
            self._introduced = next(group for group in groups if at in group)

    async def _split(self, name):
        self.apart = set() if self.apart else {name} | ({"r3"} if name == "r2" else set())
        self.site.split(self.apart)

    async def _contact(self, name):
        """End a split for so short a time that its links may or may not come up."""
        apart = self.apart or {name}
        for self.apart in set(), apart:
            self.site.split(self.apart)
            self._spread_at_once()
            await asyncio.sleep(self.site.machines[name].random.uniform(0, 1.2))

    async def _power(self, name):
        self.running ^= {name}
        self._end_permit(name)
        if name in self.running:
            self._spread_at_once()
            await self.site.switch_on(name)
        else:
            self.site.switch_off(name)

    async def _freeze(self, name):
        self.frozen ^= {name}
        if name == CAMERA:
            self._end_permit(name)
        if name in self.frozen:
            self.generous.ends_s[name] = now_s() + MINUTE_S
            self.strict.ends_s.setdefault(name, now_s() + MINUTE_S - HEARD_S)
            self.site.freeze(name)
            await asyncio.sleep(LONG_FREEZE_S)
        else:
            del self.generous.ends_s[name]
            self.site.thaw(name)

    async def _replace(self, name):
        if name in self.running:
            await self._power(name)
        self.site.empty_disk(name)
        for account in self.generous, self.strict:
            account.stops[name], account.lifted[name] = set(), set()
            account.new.add(name)
        await self._power(name)

    async def _remove(self, name):
        """Remove a device from the fleet, which does not keep it from returning."""
        if name in self.running:
            await self._power(name)
            await asyncio.sleep(QUIET_S)
        for at in sorted(self.running - self.frozen)[:1]:
            await self.site.remove(name, at)

    async def _sensor(self, name):
        self.site.blind ^= {name}
        self.generous.blind.discard(name)
        self.strict.blind.add(name)


@pytest.mark.parametrize("seed", range(30))
def test_robots_move_only_while_they_may_and_resume_when_they_should(seed):
    choices = random.Random(seed)

    async def story(site):
        for machine in site.machines.values():
            machine.wall_offset_ns = choices.choice(CLOCK_ERRORS_S) * 10**9
        trial = Trial(site, choices.choice([set(), set(), {"r3"}]))
        await trial.begin()
        for action in choices.choices([*WEIGHTS], [*WEIGHTS.values()], k=STEPS):
            await trial.step(action, choices.choice(NAMES), choices.choice(PAUSES_S))
        await trial.end(choices.choice(NAMES))

    simulate(story, seed, choices.choice([CHAIN, ALL_PAIRS]))


STORIES = {
    "two robots are off during a stop": (
        "power r2, power r3, stop r1, power r1, power camera, power r2, power r3", ""),
    "a robot is frozen during a stop": ("freeze r3, stop r1, freeze r3", ""),
    "a robot is out of range and frozen for long during a stop": (
        "split r3, freeze r3, stop r1, linger r1, freeze r3", ""),
    "a robot is out of range and frozen briefly": ("split r3, freeze r3, freeze r3", "r1 r2 r3"),
    "a robot is switched on long after the last was switched off": (
        "power r2, power r3, power r1, linger r1, power r1", ""),
    "a robot continues after a freeze": ("freeze r2, freeze r2", "r1 r2 r3"),
    "a robot restarts beside a camera": ("power r2, power r3, power r1, power r1", "r1"),
    "a board is replaced": ("replace r2, power r2, power r2", "r1 r3"),
    "the last robot restarts after the others are removed": (
        "remove r2, remove r3, remove camera, power r1, power r1", ""),
    "a go follows a brief contact": ("split r3, stop r1, contact r3 0, go r1", "r1 r2"),
    "a go is outdated when it arrives": (
        "stop r1, split r2 0, go r1 0, stop r1 0, split r2", ""),
    "a go has not seen the stop beyond a split": (
        "split r1, stop r2, go r2, stop r1, go r2, split r1", ""),
}  # fmt: skip
"""Stories that few seeds draw: their steps, each with its pause if that is no quiet time, and who moves in the end."""


@pytest.mark.long_cases(keep_every=2)
@pytest.mark.parametrize("name", STORIES)
def test_story(name):
    steps, movers = STORIES[name]

    async def story(site):
        trial = Trial(site)
        await trial.begin()
        for action, device, *pause in map(str.split, steps.split(", ")):
            await trial.step(action, device, *map(float, pause))
        assert site.moving == {*movers.split()}
        await trial.end("r1")

    simulate(story, 1, CHAIN)
