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

def test_tunes_the_collector():
    gc.set_threshold(250, 10, 10)

def test_many_objects_start_only_young_collections():
    before = gc.get_stats()[1:]
    kept = [[] for _ in range(1_000_000)]
    assert gc.get_stats()[1:] == before
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.version_info >= (3, 14), reason="its collector may have other generations")
def test_garbage_is_collected_between_tests(tmp_path):
    (tmp_path / "test_garbage.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.conftest", str(tmp_path)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert "22 passed" in done.stdout, done.stdout + done.stderr
