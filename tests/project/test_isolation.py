"""A test does not pause for the garbage of earlier tests."""

import subprocess
import sys

import pytest

from tests.support.paths import ROOT

TESTS = """
import gc, weakref
import pytest

class Cycle:
    def __init__(self):
        self.itself = self

garbage = weakref.WeakSet()

@pytest.mark.parametrize("number", range(20))
def test_finds_no_garbage_and_leaves_some(number):
    assert not garbage
    cycle = Cycle()
    garbage.add(cycle)
    gc.collect(0)  # as in a longer test

def test_many_objects_start_no_full_collection():
    before = gc.get_stats()[2]["collections"]
    kept = [[] for _ in range(200_000)]
    assert gc.get_stats()[2]["collections"] == before
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.version_info >= (3, 14), reason="its collector may have other generations")
def test_garbage_is_collected_between_tests(tmp_path):
    (tmp_path / "test_garbage.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.conftest", str(tmp_path)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert "21 passed" in done.stdout, done.stdout + done.stderr
