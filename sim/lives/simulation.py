"""Runs one life: its steps in order, with a check after each quiet period. The first check that fails ends it."""

from __future__ import annotations

import logging
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Final

from sim.checkers.checker import Violation
from sim.devices.releases import LAST, PRESENT, Release, release
from sim.devices.simulation import chosen
from sim.faults.plants import planted
from sim.lives.check import check
from sim.lives.episodes import EPISODES, Episode, draw_episode
from sim.lives.field_days import FIELD_DAYS, FieldDay
from sim.lives.fleet import DAY_S, Fleet, run_fleet
from sim.lives.hazards import HAZARDS, Hazard, with_hazards
from sim.lives.nights import NIGHT, Night
from sim.lives.outings import OUTINGS, Outing, with_outings
from sim.lives.plants import PLANTS
from sim.lives.seasons import SEASON_EVENTS, draw_season, is_season
from sim.lives.shifts import SHIFT, Shift, with_shift
from sim.lives.small_tables import small_tables
from sim.lives.state_steps import STATE_OPERATIONS, StateStep, with_state_operations
from sim.lives.steps import CHECK, EVENTS, LEAF_SHARE, OPERATIONS, WRITES, draw_steps
from sim.lives.view import KINDS
from sim.randomness import stream

if TYPE_CHECKING:
    from random import Random


__all__ = ["Options", "Result", "simulate", "steps_of"]

NODES: Final = 3, 3, 3, 4
TAGS: Final = "mac", "mac", "mac", "signed", ""
START_S: Final = 1.0
"""The time for the first boards to link."""


@dataclass(frozen=True, slots=True)
class Options:
    """The options of a life. The same options give the same life. Lists are separated by commas."""

    seed: int
    nodes: int = 0
    """The number of boards at the beginning; 0: the seed draws it from NODES."""
    faults: str = "swarm"
    """`swarm` for steps that the seed draws, `season` for a season's, `none`, or a list of steps in their order."""
    releases: str = PRESENT
    """The releases from which each board draws its own."""
    checks: str = "all"
    """`all`, or the kinds of values to check."""
    log: bool = False
    """Whether the story has all that the devices log, instead of their warnings."""
    plant: str = ""
    """A bug to inject, from `plants.py`."""


@dataclass(slots=True)
class Result:
    """The result of a life. It depends on the options only."""

    options: Options
    steps: list[str]
    timeline: str = ""
    violations: list[Violation] = field(default_factory=list)
    story: list[tuple[float, str]] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=dict)


def simulate(options: Options) -> Result:
    """Run a life.

    Raises:
        ValueError: An option names something that does not exist.
    """
    options = replace(options, nodes=options.nodes or stream(options.seed, "size").choice(NODES))
    releases = _releases_of(options)
    if options.nodes < 2 or not releases:
        raise ValueError("a fleet needs at least two devices, and a release")
    chosen(options.plant or "none", PLANTS, "bug")
    result, random = Result(options, steps_of(options)), stream(options.seed, "fleet")
    level = logging.INFO if options.log else logging.WARNING
    with planted(PLANTS.get(options.plant)):
        run_fleet(
            partial(_live, result, random),
            options.seed,
            releases,
            tags=random.choice(TAGS),
            log_level=level,
        )
    return result


def steps_of(options: Options) -> list[str]:
    """Return the names of a life's steps."""
    draws_season = options.releases == PRESENT and is_season(options.seed)
    if options.faults == "season" or (options.faults == "swarm" and draws_season):
        return draw_season(options.seed, FIELD_DAYS)
    if options.faults == "swarm":
        steps = [draw_episode(options.seed), *draw_steps(options.seed)]
        if options.releases == PRESENT:
            steps = with_hazards(steps, options.seed)
        # The first check follows the episode at once, since later writes would hide what it has shown.
        steps = [steps[0], f"{CHECK}.0", *with_state_operations(steps[1:], options.seed)]
        steps = with_shift(with_outings(steps, options.seed), options.seed)
        return [*steps, f"{CHECK}.evening", f"{NIGHT}.0"]
    operations = *OPERATIONS, *STATE_OPERATIONS, SHIFT, NIGHT
    known = [*EPISODES, *WRITES, *operations, *EVENTS, *HAZARDS, *OUTINGS, CHECK]
    named = chosen(options.faults, [*known, *SEASON_EVENTS, *FIELD_DAYS], "step")
    return [each if "." in each else f"{each}.{n}" for n, each in enumerate(named, 1)]


def _releases_of(options: Options) -> list[Release]:
    return [release(name) for name in chosen(options.releases, [LAST, PRESENT], "release")]


async def _live(result: Result, random: Random, fleet: Fleet) -> None:
    options, seed, ledger = result.options, result.options.seed, fleet.ledger
    kinds = KINDS if options.checks == "all" else chosen(options.checks, KINDS, "check")
    if options.releases == PRESENT:  # the maps of all releases must have the same limit
        fleet.cleanup.enter_context(small_tables())
    for number in range(1, options.nodes + 1):
        code = stream(seed, f"release {number}").choice(fleet.releases)
        fleet.add(f"d{number}", code, is_leaf=random.random() < LEAF_SHARE)
    ledger.tell(f"{', '.join(map(str, fleet.boards))} start; tags: {fleet.tags or 'no identities'}")
    for board in fleet.boards:
        await board.start()
    await fleet.wait(START_S)

    for name in result.steps:
        if name.startswith(EPISODES):
            await Episode(fleet, seed, name).run()
        elif name.startswith(tuple(HAZARDS)):
            await Hazard(fleet, seed, name).run()
        elif name.startswith(tuple(OUTINGS)):
            await Outing(fleet, seed, name).run()
        elif name.startswith((*SEASON_EVENTS, *FIELD_DAYS)):
            await FieldDay(fleet, seed, name).run()
        elif name.startswith(NIGHT):
            await Night(fleet, seed, name).run()
        elif name.startswith(SHIFT):
            await Shift(fleet, seed, name).run()
        elif not name.startswith(CHECK):
            await StateStep(fleet, seed, name).run()
        elif findings := await check(fleet, seed, name, kinds):
            break
    else:
        fleet.shelved.clear()
        findings = await check(fleet, seed, f"{CHECK}.last", kinds)

    result.violations = [
        *(
            Violation(round(at_s * 1000), "no-exception", name, text)
            for at_s, name, text in ledger.exceptions
        ),
        *(
            Violation(round(ledger.now() * 1000), each.check, each.key.name, each.text)
            for each in findings
        ),
    ]
    result.story = [(at_s, text) for at_s, _, text in ledger.story]
    result.timeline = fleet.network.trace.hexdigest()
    ledger.counts["days"], ledger.counts["seconds"] = divmod(round(ledger.now()), DAY_S)
    result.counts = dict(sorted((+ledger.counts).items()))
