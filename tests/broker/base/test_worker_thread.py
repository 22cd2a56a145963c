"""A program may fork after a device has used one of the shared threads."""

import subprocess
import sys

from tests.support.waiting import DEADLINE_S

PROGRAM = f"""
import os
from flockmq_broker.base.runtime.worker_thread import worker_thread

assert worker_thread("test") is worker_thread("test")
worker_thread("test").submit(int).result()
if os.fork():
    os.wait()
else:
    print(worker_thread("test").submit(int, "7").result({DEADLINE_S}))
"""


def test_fork_gets_a_thread_of_its_own():
    assert subprocess.check_output([sys.executable, "-c", PROGRAM]) == b"7\n"
