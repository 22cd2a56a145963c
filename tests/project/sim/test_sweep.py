"""Two hundred seeds have no violations, and the checkers find every known bug."""

from dataclasses import replace

import pytest

from sim.faults.plants import PLANTS
from sim.runs.meshes import MESHES
from sim.runs.simulation import Options, simulate
from sim.runs.sweep import sweep

SEEDS = 20
SHORT = Options(0)
SELDOM = {
    "conflated": Options(26, faults="tight,clog,burst"),
    "died: disk": Options(1, faults="restart"),
    "died: power": Options(14, faults="restart"),
    "dropped": Options(5, faults="tight,clog,burst"),
    "gaps": Options(41, faults="tight,restart,partition"),
    "incarnation_raised": Options(11, faults="restart"),
    "restamped": Options(1, nodes=2, faults="clock,partition,restart"),
    "spares_used": Options(0, faults="leaves,restart,partition"),  # one seed in eight has it
    "suspended": Options(5, nodes=3, seconds=12, faults="tight,clog,burst"),
}
"""What does not happen in every twenty seeds, with options under which it does. The search begins at their seed, the
first with which it happened when this was written."""

pytestmark = pytest.mark.slow


@pytest.mark.long
@pytest.mark.parametrize(
    "first",
    [0, *(pytest.param(n * SEEDS, marks=pytest.mark.long) for n in range(1, 10))],
)
def test_two_hundred_seeds_have_no_violations(first):
    done = sweep(MESHES, SHORT, range(first, first + SEEDS))
    assert [(r.options.seed, r.violations[0]) for r in done.failed] == []
    assert set(done.never_happened) <= set(SELDOM)


@pytest.mark.long
@pytest.mark.parametrize("name", SELDOM)
def test_rare_event_happens(name):
    first = SELDOM[name].seed
    for seed in range(first, first + 60):
        done = sweep(MESHES, SELDOM[name], [seed])
        assert not done.failed
        if done.counts[name]:
            return
    pytest.fail(f"{name} never happened")


@pytest.mark.long
@pytest.mark.parametrize("name", PLANTS)
def test_known_bug_is_found(name):
    plant = PLANTS[name]
    for seed in range(plant.seed, plant.seed + 25):
        options = Options(seed, nodes=plant.nodes, faults=plant.faults, rate=plant.rate)
        if simulate(replace(options, plant=name)).violations:
            assert simulate(options).violations == []
            return
    pytest.fail(f"no checker found that {plant.description}")
