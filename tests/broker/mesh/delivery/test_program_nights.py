"""A program has no disk, so its device stores the program's bundles for the devices that lack them."""

import pytest

from flockmq_broker.mesh.delivery import log_writer
from flockmq_broker.mesh.tables import log
from sim.network import Network
from sim.watcher import CrashKind

pytestmark = pytest.mark.slow_cases

REVIEW_MS, DAY_MS = 10_000, 86_400_000
TRIANGLE, CHAIN = [("a", "b"), ("b", "c"), ("a", "c")], [("a", "b"), ("b", "c")]
SAMPLES = [b"%d" % number for number in range(40)]


@pytest.fixture(autouse=True)
def frequent_reviews(monkeypatch):
    monkeypatch.setattr(log_writer, "_REVIEW_MS", REVIEW_MS)


def fleet(edges=TRIANGLE, programs=("script",), **options):
    network = Network([*"abc", *programs], edges, **options)
    for name in programs:
        network.kill(name)
    network.run(4_000)
    network.publish("c", "status", b"up", qos=1)
    network.run(500)
    return network


def evening_without_c(*arguments, **options):
    network = fleet(*arguments, **options)
    network.kill("c")
    return network


def start_program(network, name="script", device="a"):
    network.boot(name)
    network.devices[name].running.act_as_program()
    network.connect((device, name))
    network.run(500)


def run_program(network, samples=SAMPLES, name="script", device="a", **options):
    start_program(network, name, device)
    for sample in samples:
        network.publish(name, "samples", sample, **{"qos": 1} | options)
    network.run(500)
    network.kill(name, disk_lost=True)


def night(network, morning="abc"):
    network.run(3 * REVIEW_MS)
    for name in "abc":
        if network.devices[name].mesh is not None:
            network.kill(name, how=CrashKind.POWER)
    for name in morning:
        network.restart(name)
        network.run(8_000)


def received(network, name="c"):
    rows = network.devices[name].received
    return [payload for _, _, topic, payload, is_old in rows if topic == "samples" and not is_old]


def stored(network, name="a"):
    return len(network.devices[name].disk._content.programs)


@pytest.mark.parametrize("name", ["script", "program-0123abcd"])
@pytest.mark.parametrize(
    ("edges", "morning"), [(TRIANGLE, "abc"), (TRIANGLE, "cba"), (CHAIN, "bca"), (CHAIN, "cab")]
)
def test_device_that_was_switched_off_first_gets_all_in_the_morning(edges, morning, name):
    network = evening_without_c(edges, [name])
    run_program(network, name=name)
    night(network, morning)
    assert received(network) == received(network, "a") == received(network, "b") == SAMPLES


def test_runs_at_different_devices_survive_several_nights():
    network = evening_without_c()
    run_program(network, SAMPLES[:10])
    run_program(network, SAMPLES[10:20], device="b")
    night(network, "a")
    run_program(network, SAMPLES[20:])
    night(network, "b")
    night(network)
    network.run(30_000)
    assert sorted(received(network)) == sorted(SAMPLES)


def test_device_that_loses_power_before_its_sync_gets_all_in_the_morning():
    network = fleet()
    network.run(REVIEW_MS - 5_200)
    network.devices["c"].checkpoint_ns += 5_000_000_000
    run_program(network)
    network.run(2_000)
    network.kill("c", how=CrashKind.POWER, silent=True)
    network.devices["c"].received.clear()
    night(network)
    assert received(network) == SAMPLES


def test_device_that_has_skipped_the_bundles_gets_them_after_a_brief_contact():
    network = evening_without_c(latency_ms=(50, 50))
    run_program(network)
    network.run(5_000)
    for name in "ab":
        network.kill(name)
    for name in "bc":
        network.restart(name)
    network.run(60_000)
    network.restart("a")
    network.run(100)
    network.kill("c")
    night(network)
    assert sorted(received(network)) == sorted(SAMPLES)


def test_device_without_a_neighbour_keeps_the_bundles():
    network = Network(["a", "script"], [])
    network.kill("script")
    run_program(network)
    network.run(3 * REVIEW_MS)
    assert stored(network) == len(SAMPLES)


def test_only_the_programs_device_stores_them_and_only_reliable_ones():
    network = evening_without_c()
    network.publish("b", "other", b"x", qos=1)
    run_program(network, qos=0)
    assert stored(network) == 0
    run_program(network)
    assert (stored(network), stored(network, "b")) == (len(SAMPLES), 0)


@pytest.mark.parametrize("restarts", [False, True])
def test_bundles_leave_the_disk_once_the_absent_device_has_them(restarts):
    network = evening_without_c()
    run_program(network)
    if restarts:
        night(network, "ab")
    network.run(3 * REVIEW_MS)
    assert stored(network) == len(SAMPLES)
    network.restart("c")
    network.run(3 * REVIEW_MS)
    assert stored(network) == 0


def test_disk_keeps_no_more_of_many_programs_than_the_log_holds(monkeypatch):
    monkeypatch.setattr(log, "LOG_BUNDLES_MAX", 10)
    names = [f"program-{number:08x}" for number in range(20)]
    network = evening_without_c(programs=names)
    for name in names:
        run_program(network, SAMPLES[:2], name)
    network.run(2 * REVIEW_MS)
    assert stored(network) == 10
    assert len(network.devices["a"].running._log_writer._programs) == 5


def test_bundles_of_a_forgotten_program_leave_the_disk():
    network = evening_without_c(programs=["program-0123abcd"])
    run_program(network, name="program-0123abcd")
    for name in "ab":
        network.set_wall_clock(name, skew_ms=11 * DAY_MS, synchronised=True)
    network.run(200_000)
    assert stored(network) == 0


def test_superseded_values_leave_the_disk_and_no_gap(monkeypatch):
    monkeypatch.setattr(log, "OBSOLETE_BUNDLES_MAX", 2)
    network = evening_without_c()
    start_program(network)
    for sample in SAMPLES[:4]:
        network.publish("script", "samples", sample, qos=1)
        for count in SAMPLES:
            network.publish("script", "count", count, qos=1, retained=True)
    network.run(500)
    network.kill("script")
    night(network, "ab")
    assert stored(network) < 10
    night(network)
    assert received(network) == SAMPLES[:4]
    assert not network.devices["c"].gaps


def test_expired_messages_are_not_delivered_in_the_morning():
    network = evening_without_c()
    run_program(network, lifetime_ms=20_000)
    night(network)
    assert received(network) == []


@pytest.mark.parametrize("is_program_last", [False, True])
def test_log_evicts_the_oldest_bundles_first_also_after_a_night(monkeypatch, is_program_last):
    monkeypatch.setattr(log, "LOG_BUNDLES_MAX", 60)
    network = evening_without_c()
    start_program(network)
    first, last = ("a", "script") if is_program_last else ("script", "a")
    for name, topic in (first, "earlier"), (last, "samples"):
        for sample in SAMPLES:
            network.publish(name, topic, sample, qos=1)
        network.run(500)
    for name in "script", "a", "b":
        network.kill(name)
    network.restart("a")
    for sample in SAMPLES[:15]:
        network.publish("a", "later", sample, qos=1)
    network.restart("c")
    network.run(20_000)
    assert received(network) == SAMPLES
