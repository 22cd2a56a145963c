"""The MQTT 5 benchmark, run very small: its result, and that its messages are as described."""

import shutil

import pytest

from bench.benchmarks import mqtt5
from bench.brokers.packet_table import PAYLOAD_BYTES, USER_PROPERTIES, Received, publishes
from bench.common.processes import program
from bench.common.targets import TARGETS
from flockmq_broker.mqtt import packets


@pytest.mark.long
async def test_every_version_of_mqtt_delivers_every_message():
    found = (await mqtt5.run(quick=True)).json()
    assert found["problems"] == []
    assert set(found["systems"]) == {"flockmq", "release 0.1.0", "mosquitto"}
    assert set(found["ratios"]) == set(TARGETS["mqtt5"])
    assert found["ratios"]["qos1_vs_mqtt311"] > 0
    assert found["ratios"]["qos1_properties_vs_mqtt311"] > 0
    assert (program("mosquitto") is None) == (found["ratios"]["qos0_vs_mosquitto"] is None)


async def test_release_without_history_is_reported(monkeypatch):
    monkeypatch.setattr(shutil, "which", lambda *_, **__: None)
    found = (await mqtt5.run(quick=True, only=["release 0.1.0"])).json()
    assert found["systems"] == {"release 0.1.0": {"missing": "git is not installed"}}


@pytest.mark.parametrize("qos", [0, 1])
def test_messages_differ_in_their_trace_id(qos):
    table = publishes(["a/b"], qos, 300, mqtt5=True, user_properties=True)
    frames = [row.tobytes() for row in table]
    blocks = set()
    for frame in frames:
        _, topic_field, _, content = packets.split_publish(frame)
        assert topic_field == packets.string_field("a/b")
        blocks.add(content[:-PAYLOAD_BYTES])
        assert all(value.encode() in content for value in list(USER_PROPERTIES.values())[1:])
    assert len(blocks) == 300
    assert b"0000012b-00f067aa0ba902b7" in frames[299]
    received = Received(table, qos)
    answers = received.add(b"".join(frames))
    assert received.problem(300) is None
    assert answers[-4:] == (b"\x40\2\x01\x2c" if qos else b"")
