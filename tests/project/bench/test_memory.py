"""`memory`: pages that processes share count once, and the benchmark measures all programs."""

import mmap
import os
import subprocess
import sys

import pytest

from bench.benchmarks import memory
from bench.common.memory import memory_of

SIZE = 32 * 1024 * 1024
FORKS = """
import os, sys
held = bytearray(b"x") * int(sys.argv[1])
if child := os.fork():
    print(child, flush=True)
sys.stdin.read()
"""


def test_shared_pages_count_once():
    command = [sys.executable, "-c", FORKS, str(SIZE)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as parent:
        child = int(parent.stdout.readline())
        own_mb = memory_of({parent.pid, child}).own_mb
    assert SIZE / 1e6 < own_mb < 2 * SIZE / 1e6


@pytest.mark.slow
def test_files_count_as_files(tmp_path):
    path = tmp_path / "library"
    path.write_bytes(bytes(SIZE))
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapped:
        assert mapped.find(b"x") == -1  # reads all of it
        assert memory_of([os.getpid()]).files_mb > SIZE / 1e6


@pytest.mark.long
async def test_device_and_bare_programs_are_measured():
    found = (await memory.run(quick=True)).json()
    assert found["problems"] == []
    assert set(found["systems"]) == {
        "device",
        "device with a model",
        "complete device",
        "after a request",
        "bare programs",
        "mosquitto",
        "mosquitto with a model",
    }
    assert (
        found["ratios"]["complete_mb"]
        > found["ratios"]["model_mb"]
        > found["systems"]["device"]["all_mb"]
        > 0
    )
