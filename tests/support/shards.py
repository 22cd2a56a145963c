"""Runs the tests in several pytest processes, each of which loads only its own part of the files: a shard.

With pytest-xdist, every worker loads all tests, and sends a report of each phase of each test to a controller. For
thousands of quick tests, that costs more than balancing the load saves.

    python -m tests.support.shards [OPTIONS OF PYTEST]
"""

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import zlib
from typing import NamedTuple

SHARDS_PER_CPU = 2
"""More than one, since tests wait for processes and sockets."""
SHARDS_MAX = 16
"""Each shard imports most of flockmq, so further ones would take much memory and save little time."""
RETAINED_RUNS = 3
"""The temporary files of failed tests stay for this many runs. To pytest, each shard is a run."""


class Shard(NamedTuple):
    """One of `total` parts of the test files, counted from 1."""

    number: int
    total: int

    @classmethod
    def parse(cls, text):
        """Read a shard such as `2/4`. Raises `ValueError` if there is no such shard."""
        number, total = map(int, text.split("/"))
        if not 1 <= number <= total:
            raise ValueError(text)
        return cls(number, total)

    def __str__(self):
        return f"{self.number}/{self.total}"

    def includes(self, path):
        """Return whether a file belongs to this shard. Only its name decides, so that a run can be repeated."""
        return zlib.crc32(path.name.encode()) % self.total == self.number - 1


def run_shards(total, options):
    """Run all shards at once, and return those that have failed.

    The first shard prints as it goes, which shows the progress. The output of the others follows it.
    """
    retention = f"tmp_path_retention_count={RETAINED_RUNS * total}"
    command = [sys.executable, "-m", "pytest", "-o", retention, *options]
    runs, failed_shards = [], []
    with contextlib.ExitStack() as stack:
        for number in range(1, total + 1):
            shard = Shard(number, total)
            log = None if number == 1 else stack.enter_context(tempfile.TemporaryFile())
            process = subprocess.Popen([*command, f"--shard={shard}"], stdout=log, stderr=log)
            runs.append((shard, stack.enter_context(process), log))
        for shard, process, log in runs:
            sys.stdout.write(f"shard {shard}\n")
            sys.stdout.flush()
            if process.wait() != 0:
                failed_shards.append(shard)
            if log is not None:
                log.seek(0)
                sys.stdout.write(log.read().decode(errors="replace"))
    return failed_shards


def main():
    """Run as many shards as suit this machine."""
    # Ctrl-C also reaches the shards, which then report the failures so far.
    signal.signal(signal.SIGINT, lambda *_: None)
    total = min(SHARDS_PER_CPU * (os.cpu_count() or 1), SHARDS_MAX)
    if failed_shards := run_shards(total, sys.argv[1:]):
        sys.exit(f"These shards have failed, see above: {', '.join(map(str, failed_shards))}")
    sys.stdout.write(f"All {total} shards have passed.\n")


if __name__ == "__main__":
    main()
