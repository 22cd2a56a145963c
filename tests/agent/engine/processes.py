"""Functions that observe processes, and that make them run code at their start."""

import os
import select
import time
from contextlib import suppress
from pathlib import Path

from flockmq_broker.base.runtime.descriptors import open_process
from tests.support.waiting import DEADLINE_S


def wait_for_end(pid):
    """Wait until a process has ended, which need not be a child of this one."""
    try:
        watched = open_process(pid)
    except ProcessLookupError:
        return
    try:
        poll = select.poll()
        poll.register(watched, select.POLLIN)
        assert poll.poll(DEADLINE_S * 1000), f"process {pid} is still there"
    finally:
        os.close(watched)


def wait_until(look, what, within_s=DEADLINE_S):
    """Wait until `look` returns something, without running an event loop, and return it."""
    deadline_s = time.monotonic() + within_s
    while not (found := look()):
        assert time.monotonic() < deadline_s, f"after {within_s} s there is not: {what}"
        time.sleep(0.005)  # only between two looks: what is waited for is the condition
    return found


def children(pid="self"):
    """Return the process ids of all children that were not reaped."""
    found = []
    for task in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # a thread that has ended meanwhile
            found += map(int, (task / "children").read_text().split())
    return sorted(found)


def descriptors(pid="self"):
    """Return a process's open files, by descriptor."""
    found = {}
    for entry in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # what this looks through itself
            found[entry.name] = str(entry.readlink())
    return found


def threads(pid):
    """Return the number of threads of a process."""
    return len(list(Path(f"/proc/{pid}/task").iterdir()))


def on_every_start(monkeypatch, folder, code):
    """Make each fork server started from now on run this code first."""
    (folder / "sitecustomize.py").write_text(code)
    monkeypatch.setenv("PYTHONPATH", str(folder))


def on_every_fork(monkeypatch, folder, code):
    """Make each worker of fork servers started from now on run this code first."""
    lines = "".join(f"    {line}\n" for line in code.splitlines())
    hook = f"import os, sys\ndef begin():\n{lines}os.register_at_fork(after_in_child=begin)\n"
    on_every_start(monkeypatch, folder, hook)
