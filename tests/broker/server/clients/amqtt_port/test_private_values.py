"""The retained values that only amqtt's clients get: their limit, their expiry, and which of them are stored."""

import pytest

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from flockmq_broker.mesh.wire.expiry import with_expiry
from flockmq_broker.mqtt.limits import MESSAGE_BYTES_MAX
from flockmq_broker.server.clients.amqtt_port import private_values
from flockmq_broker.server.clients.amqtt_port.private_values import PrivateValues, Value

SECOND = 1_000 << LOGICAL_BITS


class Disk(dict):
    """Stands for the delivery log, which stores values by name."""

    def set_value(self, name, value):
        self[name] = value

    def boot(self):
        stored = {name.removeprefix("amqtt/"): value for name, value in self.items() if value}
        return PrivateValues(self, "amqtt/", stored)


def put(values, topic, payload, *, stores=True, properties=b""):
    return values.put(topic, Value(payload, 1, 100 * SECOND, properties), stores=stores)


def payloads(values, topic_filter="#"):
    return {topic: each.payload for topic, each in values.matching(topic_filter, 100 * SECOND)}


@pytest.mark.parametrize(
    ("topic_filter", "topics"),
    [("#", {"a", "a/b", "c"}), ("+", {"a", "c"}), ("a/b", {"a/b"}), ("d", set())],
)
def test_filter_finds_its_values(topic_filter, topics):
    values = Disk().boot()
    for topic in "a", "a/b", "c":
        assert put(values, topic, b"1")
    assert payloads(values, topic_filter).keys() == topics


def test_only_values_of_clients_within_the_fleets_size_limit_survive_a_restart():
    values = (disk := Disk()).boot()
    for topic in "client", "plugin", "large", "deleted":
        put(values, topic, b"old")
    put(values, "plugin", b"new", stores=False)
    put(values, "large", bytes(MESSAGE_BYTES_MAX + 1))
    assert put(values, "deleted", b"")
    assert payloads(values).keys() == {"client", "plugin", "large"}
    values = disk.boot()
    assert payloads(values) == {"client": b"old"}
    values.discard("client")
    assert payloads(disk.boot()) == {}


def test_damaged_value_is_logged_and_spares_the_others(caplog):
    put((disk := Disk({"amqtt/damaged": b"\xc1"})).boot(), "whole", b"1")
    assert payloads(disk.boot()) == {"whole": b"1"}
    assert "'damaged' is damaged" in caplog.text


def test_value_that_does_not_fit_is_refused_and_ends_its_predecessor(monkeypatch):
    monkeypatch.setattr(private_values, "BYTES_MAX", 35_000)
    values = (disk := Disk()).boot()
    for _ in range(2):
        fitting = [put(values, topic, bytes(10_000)) for topic in "aabcd"]
        assert fitting == [True, True, True, True, False]
        values = disk.boot()
    assert not put(values, "a", bytes(20_000))
    assert not put(values, "a", b"1", properties=bytes(20_000))
    assert not put(values, "a" * 20_000, b"1")
    assert payloads(values).keys() == {"b", "c"}
    assert [put(values, topic, bytes(10_000)) for topic in "de"] == [True, False]


def test_value_has_its_remaining_expiry_and_is_deleted_after_it():
    values = (disk := Disk()).boot()
    put(values, "brief", b"1", properties=with_expiry(10))
    put(values, "lasting", b"2")
    assert dict(values.matching("#", 104 * SECOND))["brief"].properties == with_expiry(6)
    assert dict(values.matching("#", 111 * SECOND)).keys() == {"lasting"}
    assert "brief" not in disk.boot()
