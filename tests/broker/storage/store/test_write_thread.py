"""The write thread runs on the CPU of the event loop that waits for it."""

import os
from contextlib import closing

import pytest

from flockmq_broker.storage.store.write_thread import WriteThread


def cpus_of_a_write(thread):
    """Return the CPUs on which the thread may make its next write."""
    cpus = set()
    if not thread.run(lambda: cpus.update(os.sched_getaffinity(0))):
        thread.wait(None)
    return cpus


@pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="needs two CPUs")
async def test_thread_follows_the_event_loop_from_cpu_to_cpu():
    allowed = os.sched_getaffinity(0)
    first, second = sorted(allowed)[:2]
    try:
        with closing(WriteThread(lambda: None)) as thread:
            for cpu in (first, second, first):
                os.sched_setaffinity(0, {cpu})
                assert cpus_of_a_write(thread) == {cpu}
    finally:
        os.sched_setaffinity(0, allowed)


async def test_thread_writes_although_the_system_refuses_to_bind_it(monkeypatch):
    def refuse(*_):
        raise PermissionError

    monkeypatch.setattr(os, "sched_setaffinity", refuse)
    with closing(WriteThread(lambda: None)) as thread:
        assert cpus_of_a_write(thread) == os.sched_getaffinity(0)
