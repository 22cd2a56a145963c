"""A client that subscribes while its device starts gets the stored values."""

import asyncio

import pytest

from flockmq_agent.fleet.merged_values.part import MergedValuesPart
from tests.agent.operations.swarm import LOCAL, send, swarm

pytestmark = pytest.mark.virtual_time


async def test_values_that_are_not_published_yet_do_not_look_empty(monkeypatch):
    start, given = MergedValuesPart.start, {}

    async def start_after_a_subscriber(part):
        await asyncio.sleep(1)  # as while an earlier part loads the model
        for name in "count/samples", "set/tasks", "count/unused":
            ((_, given[name], _),) = part.current(LOCAL + name)
        await start(part)

    async with swarm("a") as fleet:
        await send(fleet, "a", "count/samples/add", "11")
        await send(fleet, "a", "set/tasks/add", "dig")
        monkeypatch.setattr(MergedValuesPart, "start", start_after_a_subscriber)
        await fleet.restart("a")
    assert given == {"count/samples": b"11", "set/tasks": b'["dig"]', "count/unused": b"0"}
