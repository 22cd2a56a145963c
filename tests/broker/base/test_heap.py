"""Memory that threads have freed returns to the kernel."""

import platform
import subprocess
import sys

import pytest

PROGRAM = """
import re, threading
from pathlib import Path
from flockmq_broker.base.runtime.heap import return_free_memory, use_one_heap

def resident_kib():
    return int(re.search(r"RssAnon:\\s+(\\d+)", Path("/proc/self/status").read_text())[1])

def read_models(size_bytes):
    for _ in range(3):  # glibc maps the first large block, and takes later ones from the heap
        b"x" * size_bytes

use_one_heap()
before = resident_kib()
thread = threading.Thread(target=read_models, args=[16_000_000])
thread.start()
thread.join()
return_free_memory()
assert resident_kib() < before + 8_000
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has malloc_trim")
def test_memory_that_a_thread_has_freed_returns_to_the_kernel():
    subprocess.run([sys.executable, "-c", PROGRAM], check=True)
