"""A test does not pause for the garbage of earlier tests."""

import subprocess
import sys

import pytest

from tests.support.paths import ROOT

PRELUDE = """
import gc, weakref
import pytest

class Cycle:
    def __init__(self):
        self.itself = self

garbage = weakref.WeakSet()
"""

YOUNG_GARBAGE = """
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

OLD_GARBAGE = """
def test_leaves_garbage_in_the_oldest_generation():
    cycle = Cycle()
    garbage.add(cycle)
    gc.collect()

@pytest.mark.parametrize("number", range(300))
def test_does_nothing(number):
    pass

def test_finds_no_garbage():
    assert not garbage
"""


def run_pytest(folder, tests):
    (folder / "test_garbage.py").write_text(PRELUDE + tests)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.conftest", str(folder)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


@pytest.mark.long
@pytest.mark.skipif(
    (3, 14) <= sys.version_info < (3, 14, 5),
    reason="the incremental collector has no middle generation, so this garbage waits for a full collection",
)
def test_garbage_is_collected_between_tests(tmp_path):
    assert "22 passed" in run_pytest(tmp_path, YOUNG_GARBAGE)


@pytest.mark.slow
def test_old_garbage_is_collected_eventually(tmp_path):
    assert "302 passed" in run_pytest(tmp_path, OLD_GARBAGE)
