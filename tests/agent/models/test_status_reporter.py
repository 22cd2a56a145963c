"""The status of a device's model reaches the fleet."""

import asyncio
from types import SimpleNamespace

from flockmq_agent.models.rollout.input_fit import ModelInputs
from flockmq_agent.models.rollout.status_reporter import (
    STATUS_INTERVAL_S,
    ModelStatusReporter,
)
from tests.support.virtual_loop import VirtualLoop


def test_status_that_a_full_mesh_has_refused_is_published_later():
    tried = []

    def publish(status):
        tried.append(status.state)
        return len(tried) < 4

    context = SimpleNamespace(
        inputs=ModelInputs(), publish_status=publish, clock_ms=int, seconds_to_tick=float
    )
    accepted = SimpleNamespace(
        manifest=SimpleNamespace(name="m", version="1"),
        sha256="",
        variant=SimpleNamespace(content=SimpleNamespace(sha256="")),
    )

    async def story():
        reporter = ModelStatusReporter(context, lambda: None, {})
        reporter.publish(accepted, "watched")
        reporter.publish(accepted, "active")
        keeping = asyncio.create_task(reporter.keep_current())
        await asyncio.sleep(10 * STATUS_INTERVAL_S)
        keeping.cancel()

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(story())
    assert tried == ["watched", "active", "active", "active"]
