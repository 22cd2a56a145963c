"""A benchmark measures its own checkout, or the one that it is compared with, whichever flockmq is installed."""

import json
import shutil
import subprocess
import sys

import pytest

from bench.common.checkouts import ROOT

pytestmark = pytest.mark.slow

MARKS = """
import flockmq_broker
from bench.common.processes import Processes
from bench.common.result import BenchResult
from bench.common.role import BenchRole

class Role(BenchRole):
    async def open(self):
        import flockmq, flockmq_agent
        return [getattr(each, "MARK", 0) for each in (flockmq, flockmq_agent, flockmq_broker)]

async def run(**_):
    async with Processes() as processes:
        role = await processes.start_role("role", "bench.benchmarks.heal:Role")
    return BenchResult("heal", {"marks": {"own": flockmq_broker.MARK, "role": sum(role.opened)}})
"""


def checkout(folder, mark):
    """Copy the sources, mark each package, and replace `heal` by a benchmark that reports the marks."""
    for name in ("flockmq", "agent", "broker", "bench"):
        shutil.copytree(ROOT / name, folder / name)
    for package in ("flockmq", "agent/flockmq_agent", "broker/flockmq_broker"):
        with (folder / package / "__init__.py").open("a") as file:
            file.write(f"MARK = {mark}\n")
    (folder / "bench/benchmarks/heal.py").write_text(MARKS)
    return folder


def bench(folder, *arguments):
    command = [sys.executable, "-m", "bench", "heal", "--json", *arguments]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)


@pytest.mark.long
def test_second_checkout_measures_itself_and_another_with_its_own_benchmarks(tmp_path):
    second, other = checkout(tmp_path / "second", 2), checkout(tmp_path / "other", 8)
    shutil.rmtree(other / "bench")
    assert json.loads(bench(second).stdout)["systems"] == {"marks": {"own": 2, "role": 6}}
    compared = json.loads(bench(second, "--against", "../other").stdout)
    assert [run["systems"] for run in compared["runs"]] == [{"marks": {"own": 2, "role": 6}}]
    assert compared["systems"] == {
        "marks": {"own": 2, "role": 6},
        "marks, other": {"own": 8, "role": 24},
        "marks, ratio": {"own": 0.25, "role": 0.25},
    }


def test_folder_that_is_no_checkout_is_refused(tmp_path):
    refused = bench(ROOT, "--against", str(tmp_path))
    assert refused.returncode == 2
    assert "is not a checkout of flockmq" in refused.stderr
