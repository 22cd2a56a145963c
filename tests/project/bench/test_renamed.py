"""The benchmarks can measure release 0.11.0, which has other names for some of what they use."""

import json
import subprocess
import sys

import pytest

from bench.common.checkouts import ROOT, VARIABLE
from tests.support.releases import environment

pytestmark = pytest.mark.slow

PROGRAM = """
import importlib, pkgutil
import bench

for module in pkgutil.walk_packages(bench.__path__, "bench."):
    importlib.import_module(module.name)

import flockmq_broker
print(flockmq_broker.__file__)
"""


@pytest.fixture
def python(tmp_path):
    """Return a function that runs Python with the release's flockmq, as `--against` does, and returns its output."""
    env = environment("0.11.0", tmp_path) | {VARIABLE: str(tmp_path)}
    for package in ("bench", "sim", "tools"):
        (tmp_path / package).symlink_to(ROOT / package)
    return lambda *arguments: subprocess.check_output(
        [sys.executable, "-P", *arguments], env=env, text=True
    )


def test_every_module_can_be_imported(python, tmp_path):
    assert python("-c", PROGRAM).startswith(str(tmp_path))


@pytest.mark.long
def test_simulated_city_runs(python):
    output = python("-m", "bench", "backbone", "--quick", "--only", "city", "--json")
    assert json.loads(output)["ratios"]["reading_p99_ms"] > 0
