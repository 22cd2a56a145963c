"""Values older than ten days reach a neighbour that keeps no compacted tombstones, unless they were deleted.

The neighbour `o` runs the present code, but its digests look like those of release 0.7.0. `test_old_values.py` has the
same stories with that release itself, and is slow.
"""

import msgspec
import pytest
from msgspec.structs import replace

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from flockmq_broker.mesh.limits import TOMBSTONES_PAUSE_MS
from flockmq_broker.mesh.retained.reconcile import Reconciler
from flockmq_broker.mesh.retained_map.horizon import horizon_of
from flockmq_broker.mesh.wire.control import EntryRequest
from flockmq_broker.mesh.wire.hashes import text_hash
from sim import graphs
from sim.network import Network

pytestmark = pytest.mark.interpreted

DAY_MS = 24 * 3600 * 1000


@pytest.fixture
def line(monkeypatch):
    """Returns devices in a line, of which the first has retained a value, at QoS 0 so that no log repeats it."""

    def make(names, earlier="o", payload=b"1"):
        def on_digest(self, peer, digest, now_ns):
            if peer.name in earlier:
                wall_ms = network.wall_ms(network.devices[peer.name])
                digest = replace(digest, floor=horizon_of(wall_ms << LOGICAL_BITS), graves=None)
            elif self._state.device in earlier:
                digest = replace(digest, graves=None)
            original(self, peer, digest, now_ns)

        original = Reconciler.on_digest
        monkeypatch.setattr(Reconciler, "on_digest", on_digest)
        network = Network(names, graphs.line(list(names)))
        network.run(3_500)
        network.publish(names[0], "x", payload, retained=True)
        network.run(500)
        return network

    return make


def pass_twelve_days(network):
    """Set the clocks forward in two steps, since one would look like a long absence."""
    for days in 6, 12:
        for name in network.devices:
            network.set_wall_clock(name, skew_ms=days * DAY_MS, synchronised=True)
        network.run(3_000)


def drop_value(network, name="o"):
    """Let a device lose the value without a tombstone, as earlier releases do."""
    network.devices[name].running.retained.drop("x")
    network.devices[name].received.clear()
    for edge in network.edges:
        if name in edge and all(network.devices[each].mesh for each in edge):
            network.disconnect(edge)
            network.connect(edge)


def entries(network):
    return {each.mesh.retained.get("x") for each in network.devices.values() if each.mesh}


@pytest.mark.parametrize("names", ["ao", "aro"])
def test_origin_republishes_a_dropped_value_once_after_waiting_for_its_tombstone(line, names):
    network = line(names)
    (before,) = entries(network)
    pass_twelve_days(network)
    drop_value(network)
    network.run(TOMBSTONES_PAUSE_MS)
    assert network.payloads("o") == []
    network.run(8_000)
    (after,) = entries(network)
    assert after.clock > before.clock
    assert after._replace(clock=before.clock) == before
    assert set(network.payloads("o")) == {b"1"}


def test_value_that_is_replaced_meanwhile_is_not_republished(line):
    network = line("ao")
    pass_twelve_days(network)
    drop_value(network)
    network.run(TOMBSTONES_PAUSE_MS)
    clock = network.publish("a", "x", b"2", retained=True)
    network.run(8_000)
    assert [each.clock for each in entries(network)] == [clock]


@pytest.mark.parametrize("origin", ["gone", "long away"])
def test_value_keeps_its_stamp_unless_an_origin_that_was_present_republishes_it(line, origin):
    network = line("aro")
    before = entries(network)
    network.kill("a")
    pass_twelve_days(network)
    if origin == "long away":
        network.restart("a")
    drop_value(network)
    network.run(TOMBSTONES_PAUSE_MS)
    assert network.payloads("o") == []
    network.run(8_000)
    assert entries(network) == before


def test_origin_of_an_earlier_release_gets_the_request_that_it_understands(line, monkeypatch):
    def on_record(self, peer, record, now_ns):
        if isinstance(record, EntryRequest) and record.floor:
            requests.append((peer.name, self._state.device, record.unknown))
        original(self, peer, record, now_ns)

    requests, original = [], Reconciler.on_record
    network = line("ero", earlier="eo")
    pass_twelve_days(network)
    monkeypatch.setattr(Reconciler, "on_record", on_record)
    monkeypatch.setattr(Reconciler, "on_inquiry", lambda *_: None)
    drop_value(network)
    network.run(8_000)
    assert requests[0] == ("r", "e", [text_hash("x")])


def test_deletion_reaches_the_origin_through_an_earlier_release(line):
    network = line("aow")
    network.partition([("a", "o")])
    network.publish("w", "x", b"", retained=True)
    network.run(500)
    pass_twelve_days(network)
    network.kill("o", disk_lost=True)
    network.restart("o")
    network.heal()
    network.run(8_000)
    assert entries(network) == {None}
    assert network.payloads("a") == [b"1", b""]


def test_republished_value_of_a_program_stays_off_the_control_lane(line):
    network = line("ao")
    streams = set(network.devices["o"].running._state.streams.best_effort)
    pass_twelve_days(network)
    drop_value(network)
    network.run(TOMBSTONES_PAUSE_MS + 8_000)
    assert network.payloads("o")
    assert set(network.devices["o"].running._state.streams.best_effort) == streams


def test_value_is_not_republished_while_tombstones_keep_arriving_for_those_that_wait(line):
    """The next answer may be its own deletion. These are too old to delete it."""
    network = line("ao")
    pass_twelve_days(network)
    drop_value(network)
    answer = msgspec.msgpack.encode(["", [], [(1, text_hash("x"), 0)], []])
    for _ in range(TOMBSTONES_PAUSE_MS // 1_000 + 8):
        network.devices["a"].running._reconciler.on_inquiry(answer, network.now_ns)
        network.run(1_000)
    assert network.payloads("o") == []
    network.run(TOMBSTONES_PAUSE_MS + 2_000)
    assert set(network.payloads("o")) == {b"1"}
