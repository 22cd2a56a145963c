"""Seeds that once found bugs stay clean, and a seed gives the same run in every process."""

import json
import os
import subprocess
import sys

import pytest

from sim.runs.simulation import Options, simulate


def run_in_process(hash_seed):
    """Return the JSON of a run in another process, without the fields that depend on the machine."""
    arguments = ["--seed", "3", "--nodes", "5", "--seconds", "2", "--json"]
    done = subprocess.run(
        [sys.executable, "-m", "sim", *arguments],
        env={**os.environ, "PYTHONHASHSEED": str(hash_seed)},
        capture_output=True,
        check=False,
    )
    result = json.loads(done.stdout)
    assert result.pop("wall")
    assert done.returncode == bool(result["violations"])
    return result


@pytest.mark.long
def test_seed_gives_the_same_run_in_every_process():
    assert run_in_process(1) == run_in_process(2)


def test_without_faults_everything_arrives():
    result = simulate(Options(1, nodes=5, seconds=2, faults="none"))
    assert result.violations == []
    assert result.figures["acknowledged"] > 20
    assert result.stable_ms["1.0"] < 100
    assert "gaps" not in result.counts


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("seed", [163, 198, 253, 404, 542, 5240, 20169, 30537, 32074, 40657])
def test_seed_that_once_found_a_bug_stays_clean(seed):
    assert simulate(Options(seed)).violations == []


@pytest.mark.long
def test_large_fleet_with_shared_turns_has_no_violations():
    result = simulate(Options(7, nodes=60, seconds=1, faults="none", degree=6))
    assert result.violations == []
    assert result.stable_ms
