"""Origins that have ended give way in the table of streams; those in use stay."""

import pytest

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from flockmq_broker.mesh.events import MeshChanges, RestoredState
from flockmq_broker.mesh.limits import FORGET_INTERVAL_MS, ORIGIN_SILENT_MIN_MS, REBUILD_MS
from flockmq_broker.mesh.tables import departures, stream_table
from flockmq_broker.mesh.wire.bundle import Header
from sim.network import WALL_MS, Network
from tests.broker.mesh.messages import new_payloads

DAY_MS = 24 * 3600 * 1000


def fleet_with(guests):
    """Return a - b after their start, with guests that are off and can link to a."""
    network = Network(["a", "b", *guests], [("a", "b"), *(("a", each) for each in guests)])
    for name in guests:
        network.kill(name)
    network.run(REBUILD_MS + 5_000)
    return network


def visit(network, name, qos=1):
    network.restart(name)
    network.run(100)
    network.publish(name, "t", name.encode(), qos=qos)
    network.run(100)
    network.kill(name)


def let_pass(network, ms):
    for name, device in network.devices.items():
        network.set_wall_clock(name, skew_ms=device.wall_skew_ms + ms, synchronised=True)
    network.run(FORGET_INTERVAL_MS + 1_000)


def origins(network, name):
    return {origin for origin, _ in network.devices[name].running.progress.positions()}


def test_only_unnamed_programs_are_forgotten_for_their_silence():
    network = fleet_with(["program-0123abcd", "program-one", "pump"])
    for name in ("program-0123abcd", "program-one", "pump"):
        visit(network, name)
    let_pass(network, 9 * DAY_MS)
    assert len(origins(network, "b")) == 3
    let_pass(network, 2 * DAY_MS)
    assert origins(network, "a") == origins(network, "b") == {"program-one", "pump"}
    counters = network.devices["b"].running.statistics().counters
    assert "digests_resynced" not in counters
    assert network.devices["b"].running.statistics().log_bundles == 2


@pytest.mark.slow
def test_new_names_are_accepted_for_ever_and_used_ones_stay(monkeypatch):
    for module in (departures, stream_table):
        monkeypatch.setattr(module, "STREAMS_MAX", 10)
    jobs = [f"job-{number}" for number in range(15)]
    network = fleet_with(["pump", *jobs])
    for name in jobs:
        visit(network, name)
        visit(network, "pump")
        let_pass(network, ORIGIN_SILENT_MIN_MS)
    assert new_payloads(network, "b") == [each for job in jobs for each in (job.encode(), b"pump")]
    assert origins(network, "b") == {"pump", *jobs[-7:]}
    network.kill("b")
    network.restart("b")
    assert origins(network, "b") == {"pump", *jobs[-7:]}


def test_new_message_of_a_forgotten_name_is_fetched_after_an_absence():
    program = "program-0123abcd"
    network = fleet_with([program])
    visit(network, program)
    let_pass(network, 11 * DAY_MS)
    network.kill("b")
    visit(network, program)
    network.restart("b")
    network.run(2_000)
    assert new_payloads(network, "b") == [program.encode()] * 2


@pytest.mark.slow
def test_names_that_sent_only_at_qos_0_are_evicted_too(monkeypatch):
    for module in (departures, stream_table):
        monkeypatch.setattr(module, "STREAMS_MAX", 3)
    jobs = [f"job-{number}" for number in range(4)]
    network = fleet_with(jobs)
    for name in jobs:
        visit(network, name, qos=0)
        let_pass(network, 2 * ORIGIN_SILENT_MIN_MS)
    assert new_payloads(network, "b") == [each.encode() for each in jobs]


def test_old_history_does_not_hide_that_an_origin_was_active_until_this_device_joined():
    known, joined = departures.Departures(RestoredState()), WALL_MS << LOGICAL_BITS
    old, recent = (Header("o", 5, 1, 1, 1, clock, 0, 1) for clock in (1, joined - 1))
    known.on_stream_started("o")
    if known.advances_activity(old):
        known.note("o", old.clock, joined)
    known.choose({"o": 1}, 1, joined)
    known.forget(["o"], MeshChanges())
    assert known.may_be_repeat(recent)


def test_bundle_of_a_forgotten_origin_is_counted_and_not_delivered_again():
    program = "program-0123abcd"
    network = fleet_with([program])
    visit(network, program)
    mesh = network.devices["b"].running
    ((stream, position),) = mesh.progress.positions().items()
    (bundle,) = mesh._state.log.between(stream, (0, 0), position)
    let_pass(network, 11 * DAY_MS)
    mesh._delivery.deliver_bundle(bundle, network.now_ns)
    network.turn("b")
    assert network.payloads("b") == [program.encode()]
    assert mesh.statistics().counters["forgotten_bundles"] == 1
