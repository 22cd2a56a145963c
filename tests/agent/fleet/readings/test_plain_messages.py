"""Messages on the topics of readings that are not readings."""

import asyncio

import pytest

import flockmq
from tests.agent.fleet.network.embedded_amqtt.devices import client_at
from tests.agent.operations.swarm import swarm


@pytest.mark.parametrize("name", ["motor", "sensor/pump/cpu_temp", "+", ""])
def test_name_that_cannot_be_excluded_is_refused(name):
    with pytest.raises(flockmq.ConfigError, match="not_readings has"):
        flockmq.load_config({"device": "a", "broker": {"not_readings": [name]}})


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_what_cannot_be_a_reading_stays_a_plain_message():
    topic = "flock/v1/home/sensor/a/cpu_temp"
    payloads = b"61.5", b"ON", b"[1]", b"{hot", b"\xff\xd8", b'{"a": "%s"}' % (b"x" * 70_000), b""
    async with (
        swarm("a", "b") as fleet,
        client_at(None, "flock/v1/home/sensor/#", port=fleet.device("b").port) as panel,
    ):
        for payload in payloads:
            await fleet.device("a").publish(topic, payload, qos=1)
        await asyncio.sleep(10)
        assert [each[:2] for each in panel.got] == [(topic, each) for each in payloads]
        assert not [each for name in "ab" for each in fleet.device(name).report()["problems"]]
