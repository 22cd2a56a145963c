"""Input that is probably a mistake keeps its effect, and the status names it."""

import asyncio

import pytest

from flockmq_broker.api.node import with_expiry
from tests.agent.operations.swarm import LOCAL, problems, swarm

PUT, RECORD = LOCAL + "table/t/k/put", "flock/v1/home/table/t/k"


@pytest.mark.virtual_time
@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("topic", "payload", "expiry_s", "record", "warning"),
    [
        (PUT, b"4", 1, 4, "give the TTL as ttl_s"),
        (PUT, b'{"ttl_s": 1}', 1, None, ""),
        (PUT, b"", 0, {}, "use the verb remove"),
        (PUT, b'{"lifetime": 1}', 0, {"lifetime": 1}, 'add "ttl_s": null'),
        (PUT, b'{"lifetime": 1, "ttl_s": null}', 0, {"lifetime": 1, "ttl_s": None}, ""),
        (RECORD, b'{"ttl_s": 1}', 0, {"ttl_s": 1}, "ttl_s is ignored"),
        (RECORD, b'{"ttl_s": 1}', 1, None, ""),
        (RECORD, b'{"a": NaN, "b": 1}', 0, {"a": None, "b": 1}, ""),
        (LOCAL + "Table/t/k/put", b"4", 0, None, "table/NAME/KEY/put"),
        (LOCAL + "record/t/k/put", b"4", 0, None, "table/NAME/KEY/put"),
        (LOCAL + "mine/t/k", b"4", 0, None, ""),
    ],
)
async def test_effect_and_warning(topic, payload, expiry_s, record, warning):
    async with swarm("a") as fleet:
        device, properties = fleet.device("a"), with_expiry(expiry_s) if expiry_s else b""
        device.node.ingress.client_publish(topic, payload, 1, retained=True, properties=properties)
        await asyncio.sleep(3)
        assert device.records("t").get("k") == record
        assert [warning in each for each in problems(fleet, "a")] == ([True] if warning else [])


@pytest.mark.slow
def test_pub_does_not_overwrite_the_record_that_it_is_to_delete(call):
    status, _, said = call("pub", "--delete", PUT)
    assert status == 2
    assert "table/t/k/remove" in said
