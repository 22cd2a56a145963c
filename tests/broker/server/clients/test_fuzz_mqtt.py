"""A small run of the MQTT fuzzer: other clients are served, and the fuzzer can find a defect."""

import pytest

from flockmq_broker.server.clients.connection import Connection
from tools.fuzz_mqtt import fuzz


@pytest.mark.long
@pytest.mark.parametrize("seed", [2, 3])
async def test_device_survives_malformed_packets(seed):
    await fuzz(2_000, seed)


@pytest.mark.slow
async def test_fuzzer_finds_a_handler_that_raises(monkeypatch):
    def defect(*_):
        raise RuntimeError("a defect")

    monkeypatch.setattr(Connection, "_on_unsubscribe", defect)
    with pytest.raises(AssertionError, match="seed 2, after"):
        await fuzz(2_000, 2)
