"""Kills a real device again and again while it publishes an hourly count. Run it with the arguments FOLDER KILLS.

Hours last 50 ms, and the disk takes up to 10 ms to write, so many kills come between two steps. At each start the clock
may be ahead of the others', or behind. The device notes each count before it publishes it, so that none is missed.

The devices are forked from a process that has imported everything, which takes most of the time of a start.
"""

import json
import os
import signal
import sys
import time
from collections import defaultdict
from importlib import import_module
from pathlib import Path
from random import Random
from unittest import mock

from flockmq.cli.start import main
from flockmq.features.hourly_counts import ledger
from flockmq.features.hourly_counts import part as hourly_counts
from flockmq_agent.contract.messages import Hourly, encode
from flockmq_agent.core.parts.local_device import LocalDevice
from flockmq_broker.base.files import state_file
from tests.support.waiting import DEADLINE_S

IMPORTED = ("flockmq.device", "flockmq.cli.commands.run.serve", "uvloop", "sqlite3")
"""What a device imports when it starts."""
HOUR_MS = 50
DISK_S = 0.01
COUNTS, LINE_BYTES = 6, 50
"""So many counts a device may send before it is killed."""
JUMPS_MS = (0, 0, 0, 500, -1_000_000)
"""By how much the clock of a start differs."""
SENSOR = """
import asyncio, time
import flockmq

class Gate:
    ttl_ms = 10_000

    async def observations(self):
        passed = 0
        while True:
            await asyncio.sleep(0.003)
            passed += 1
            yield flockmq.Observation(time.monotonic_ns(), {"passed": passed}, name="gate")

def make(device, options):
    return Gate()
"""
TOML = """
device = "shop"
[broker]
port = 0
[sensor]
factory = "gate:make"
[[hourly]]
name = "visitors"
count = "sensor/+/gate/passed"
"""


def run_device(random):
    """Be a device, until somebody kills it."""
    notes = os.open("notes", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    publish, now_ms, write = LocalDevice.publish, LocalDevice.now_ms, state_file.write_file
    ahead_ms = random.choice(JUMPS_MS)

    def noted(self, topic, message):
        if isinstance(message, Hourly):
            os.write(notes, encode(message) + b"\n")
        return publish(self, topic, message)

    def write_slowly(*arguments, **options):
        """Write like a slow disk, so that kills also come before and after it."""
        time.sleep(random.uniform(0, DISK_S))
        write(*arguments, **options)
        time.sleep(random.uniform(0, DISK_S))

    with (
        mock.patch.object(hourly_counts, "HOUR_MS", HOUR_MS),
        mock.patch.object(hourly_counts, "POLL_S", 0.002),
        mock.patch.object(state_file, "write_file", write_slowly),
        mock.patch.object(ledger, "ROWS_MAX", 10_000),  # each start skips hours
        mock.patch.object(LocalDevice, "publish", noted),
        mock.patch.object(LocalDevice, "now_ms", lambda self: now_ms(self) + ahead_ms),
        mock.patch.object(sys, "argv", ["flockmq", "run", "--config", "device.toml"]),
    ):
        main()


def kill_again_and_again(folder, kills, random):
    """Start a device, and kill it at any moment after it has sent some counts."""
    for module in IMPORTED:
        import_module(module)
    os.chdir(folder)
    Path("gate.py").write_text(SENSOR)
    Path("device.toml").write_text(TOML)
    notes = Path("notes")
    notes.touch()
    for _ in range(kills):
        seed, sent = random.random(), notes.stat().st_size + random.randrange(COUNTS * LINE_BYTES)
        device = os.fork()
        if not device:
            run_device(Random(seed))
            os._exit(1)
        give_up_s = time.monotonic() + DEADLINE_S
        try:
            while notes.stat().st_size < sent:
                assert time.monotonic() < give_up_s, "the device publishes nothing"
                time.sleep(0.002)  # the device needs the processor
            time.sleep(random.uniform(0, HOUR_MS / 1000))  # any moment will do
        finally:
            os.kill(device, signal.SIGKILL)
            _, status = os.waitpid(device, 0)
        assert os.WTERMSIG(status) == signal.SIGKILL, "the device ended by itself"


def sent_values(folder):
    """Return all values that were sent for each hour."""
    values = defaultdict(list)
    for line in (folder / "notes").read_text().splitlines():
        sent = json.loads(line)
        values[sent["from_ms"]].append(sent["count"])
    return values


if __name__ == "__main__":
    kill_again_and_again(sys.argv[1], int(sys.argv[2]), Random(int(sys.argv[2])))
