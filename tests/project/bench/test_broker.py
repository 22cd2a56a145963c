"""The broker benchmark, run very small: its result, and that it detects lost messages."""

import shutil

import pytest

from bench.benchmarks import broker
from bench.brokers.brokers import BROKERS
from bench.brokers.packet_table import PAYLOAD_BYTES, Received, publishes
from bench.common.processes import BenchFailed, program

RATIOS = {
    "qos0_vs_mosquitto",
    "qos1_vs_mosquitto",
    "fanout10_vs_mosquitto",
    "qos0_vs_amqtt",
    "p50_vs_mosquitto_500",
    "trie_10000_vs_10",
}


@pytest.mark.long
async def test_every_broker_delivers_every_message_once_in_order():
    found = (await broker.run(quick=True)).json()
    assert found["problems"] == []
    assert set(found["systems"]) == set(BROKERS)
    assert set(found["ratios"]) >= RATIOS
    for name in ("flockmq", "amqtt"):
        rates = {key: value for key, value in found["systems"][name].items() if "per_s" in key}
        assert {"qos0_per_s", "qos1_per_s", "fanout10_per_s"} <= rates.keys()
        assert all(value > 0 for value in rates.values())
    if program("mosquitto") is None:
        assert found["systems"]["mosquitto"] == {"missing": "mosquitto is not installed"}
        assert found["ratios"]["qos0_vs_mosquitto"] is None
    else:
        assert found["ratios"]["qos0_vs_mosquitto"] > 0


async def test_missing_broker_is_reported(monkeypatch):
    monkeypatch.setattr(shutil, "which", lambda *_, **__: None)
    found = (await broker.run(quick=True, only=["mosquitto"])).json()
    assert found["systems"] == {"mosquitto": {"missing": "mosquitto is not installed"}}


@pytest.mark.parametrize("qos", [0, 1])
def test_lost_duplicated_and_reordered_messages_are_detected(qos):
    table = publishes(["a/b", "a/c"], qos, 10)

    def judged(order):
        received = Received(table, qos)
        stream = b"".join(table[number].tobytes() for number in order)
        answers = b"".join(received.add(stream[i : i + 100]) for i in range(0, len(stream), 100))
        assert len(answers) == (4 * len(order) if qos else 0)
        return received.problem(10)

    assert judged(range(10)) is None
    assert "1 were lost and 0 duplicated" in judged(range(9))
    assert "0 were lost and 1 duplicated" in judged([*range(10), 9])
    assert "order" in judged([1, 0, *range(2, 10)])


def test_unexpected_packet_is_rejected():
    received = Received(publishes(["t"], 0, 2), 0)
    with pytest.raises(BenchFailed):
        received.add(bytes(2 * (PAYLOAD_BYTES + 6)))
