"""`writers`: devices take the messages of each flood, and the benchmark measures one."""

import pytest

from bench.benchmarks import writers
from flockmq_agent.contract.messages import CLASSES, decode
from flockmq_broker.topics.contract import classify


@pytest.mark.parametrize("name", writers.KINDS)
def test_messages_are_valid(name):
    """Others would be dropped, and take no memory."""
    kind = writers.KINDS[name]
    class_name, payload = classify(kind.topic.format(n=1)).name, kind.payload(1)
    assert payload
    if class_name in CLASSES:
        assert decode(class_name, payload)


@pytest.mark.long
async def test_flood_is_measured():
    found = (await writers.run(quick=True, only=["results"])).json()
    assert found["ratios"]["most_mb"] == found["systems"]["results"]["grown_mb"] > 0
