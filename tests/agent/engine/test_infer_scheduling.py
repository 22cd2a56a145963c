"""The processor time slices that a worker requests from the kernel."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from flockmq_agent.engine.worker import scheduling
from flockmq_agent.engine.worker.scheduling import (
    LONG_SLICE_US,
    SLICE_US,
    use_short_slices,
)
from tests.support.waiting import DEADLINE_S

SLICE = re.compile(r"^se\.slice\s*:\s*(\d+)$", re.MULTILINE)
SHOWN = Path("/proc/self/sched")
ASKING = f"""
import os, re
from pathlib import Path
from flockmq_agent.engine.worker.scheduling import use_long_slices, use_short_slices

def slice_ns():
    return re.search({SLICE.pattern!r}, Path("/proc/self/sched").read_text(), re.MULTILINE)[1]

os.nice(3)
before = slice_ns()
use_long_slices()
loading = slice_ns()
use_short_slices()
print(before, loading, slice_ns(), os.getpriority(os.PRIO_PROCESS, 0), os.sched_getscheduler(0))
"""


# Older kernels take no notice of the call, so there is nothing to be seen on them.
@pytest.mark.slow
@pytest.mark.skipif(
    not (SHOWN.exists() and SLICE.search(SHOWN.read_text())),
    reason="this kernel shows no slices: it is older than 6.12, or made without debugging",
)
def test_worker_has_shorter_slices_unless_it_loads_and_keeps_its_niceness():
    reported = subprocess.run(
        [sys.executable, "-c", ASKING],
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=True,
    )
    before, loading, after, nice, policy = map(int, reported.stdout.split())
    assert after == SLICE_US * 1_000 < before < loading == LONG_SLICE_US * 1_000
    assert (nice, policy) == (os.getpriority(os.PRIO_PROCESS, 0) + 3, os.SCHED_OTHER)


def test_unknown_processor_architecture_is_ignored(monkeypatch):
    monkeypatch.setattr(scheduling.platform, "machine", lambda: "sparc")
    use_short_slices()
