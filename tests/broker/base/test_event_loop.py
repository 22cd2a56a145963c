"""Work that nobody waits for gives way to the other work of the event loop."""

import asyncio
from types import SimpleNamespace

import pytest

from flockmq_broker.base.runtime import event_loop


@pytest.mark.parametrize(
    ("busy_passes", "done_before"), [(0, 0), (4, 4), (100, event_loop.BUSY_PASSES_MAX)]
)
async def test_work_waits_for_a_chain_of_busy_passes_but_not_for_ever(
    monkeypatch, busy_passes, done_before
):
    done, loop = [], asyncio.get_running_loop()
    monkeypatch.setattr(event_loop, "time", SimpleNamespace(monotonic=lambda: len(done) * 0.001))

    def step():
        if len(done) < busy_passes:
            done.append(None)
            loop.call_soon(step)

    loop.call_soon(step)
    await event_loop.give_way()
    assert len(done) == done_before
