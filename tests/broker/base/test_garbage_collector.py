"""After `tune_gc` the start is not scanned again, young cycles are still collected, and free memory is returned."""

import platform
import subprocess
import sys

import pytest

YOUNG_CYCLES = """
import gc, weakref
from flockmq_broker.base.runtime.garbage_collector import YOUNG, tune_gc

class Ring:
    pass

tune_gc()
assert gc.get_freeze_count() > 1_000
ring = Ring()
ring.ring = ring
gone = weakref.ref(ring)
del ring
kept = [[] for _ in range(2 * YOUNG)]
assert gone() is None
"""


FREED = """
import re
from pathlib import Path
from flockmq_broker.base.runtime.garbage_collector import tune_gc

def resident_kib():
    return int(re.search(r"VmRSS:\\s+(\\d+)", Path("/proc/self/status").read_text())[1])

blocks = [bytes(4_000) for _ in range(10_000)]
before = resident_kib()
del blocks[:-1]
tune_gc()
assert resident_kib() < before - 30_000
"""


def test_young_cycles_are_collected_and_the_start_is_frozen():
    subprocess.run([sys.executable, "-c", YOUNG_CYCLES], check=True)


@pytest.mark.slow
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has malloc_trim")
def test_memory_freed_during_the_start_returns_to_the_kernel():
    subprocess.run([sys.executable, "-c", FREED], check=True)
