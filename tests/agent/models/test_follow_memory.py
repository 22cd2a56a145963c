"""After a rollout, a device drops its copy of the model's file and returns that memory to the kernel."""

from functools import partial

import pytest

from flockmq_agent.engine import failover_client
from flockmq_agent.models.rollout import version_fetcher
from tests.agent.models.follow import (
    OTHER,
    UNMET_CASES,
    begin,
    good,
    package,
    payload,
    running_follower,
)
from tests.support.waiting import until


@pytest.mark.slow
@pytest.mark.parametrize(
    ("write", "data", "state"),
    [
        (good, OTHER, "active"),
        (partial(good, cases=UNMET_CASES), OTHER, "failed"),
        (package, OTHER[:99], "failed"),
    ],
    ids=["good", "failed-case", "does-not-load"],
)
async def test_memory_is_returned_after_the_file_was_dropped(
    tmp_path, models, monkeypatch, write, data, state
):
    steps = []

    class WatchedFile(version_fetcher.ModelFile):
        def __del__(self):
            steps.append(self.data)

    monkeypatch.setattr(version_fetcher, "ModelFile", WatchedFile)
    monkeypatch.setattr(failover_client, "return_free_memory", lambda: steps.append("returned"))
    first, second = good(models), write(models, "2", data)
    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
        await until(lambda: steps[-1:] == ["returned"], "the first version's memory")
        it.follower.on_manifest(payload(second, 2))
        await it.wait_for_status("2", state)
        await until(lambda: data in steps and steps[-1] == "returned", "the second one's memory")
