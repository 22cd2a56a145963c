"""Which results are urgent, so that the event loop may block for them."""

import pytest

from tests.agent.inference.local.rig import PATH, Rig, fields
from tests.agent.world.floor_messages import layout, scan, thing

NEAREST = {"nearest": 1, "of": "distance"}


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("source", "keys", "is_urgent"),
    [(NEAREST, {}, True), (NEAREST, {"queue": 5}, False), (PATH, {}, False)],
    ids=["floor", "queued", "reading"],
)
async def test_result_from_the_floor_is_urgent_unless_readings_queue(source, keys, is_urgent):
    rig, requests = Rig(fields(source), **keys), []
    infer_named = rig.worker.infer_named
    rig.worker.infer_named = lambda fill: infer_named(
        lambda into: requests.append(into) or fill(into)
    )
    async with rig:
        rig.deliver(layout("pi", (0, 0, 0)), scan(thing(1, 3, 4)), rig.reading(5))
        assert await rig.results() == [5]
    assert (requests[-1].urgency is not None) == is_urgent
