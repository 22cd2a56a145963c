"""An origin keeps its bundles on disk for the devices that lack them, since a night empties all logs."""

import pytest

from flockmq_broker.mesh.delivery import log_writer
from flockmq_broker.mesh.tables import log
from sim.network import Network

TAIL, DAY_MS = 8, 86_400_000
TRIANGLE, CHAIN = [("a", "b"), ("b", "c"), ("a", "c")], [("a", "b"), ("b", "c")]
SAMPLES = [b"%d" % number for number in range(40)]


@pytest.fixture(autouse=True)
def short_tail(monkeypatch):
    monkeypatch.setattr(log_writer, "OWN_STORED_BUNDLES", TAIL)


def evening_without_c(edges=TRIANGLE, *, c_publishes=True, **options):
    network = Network("abc", edges, **options)
    network.run(4_000)
    if c_publishes:
        network.publish("c", "status", b"up", qos=1)
    network.run(500)
    network.kill("c")
    return network


def publish_samples(network):
    for sample in SAMPLES:
        network.publish("a", "samples", sample, qos=1)
    network.run(5_000)


def stored(network):
    return len(network.devices["a"].disk._content.own)


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("edges", "c_publishes", "restarts", "morning"),
    [
        (TRIANGLE, True, False, "abc"),
        (TRIANGLE, False, False, "abc"),
        (TRIANGLE, True, True, "cba"),
        (CHAIN, True, False, "bca"),
        (CHAIN, True, True, "cab"),
    ],
)
def test_device_that_was_switched_off_first_gets_all_in_the_morning(
    edges, c_publishes, restarts, morning
):
    network = evening_without_c(edges, c_publishes=c_publishes)
    if restarts:
        network.kill("a")
        network.restart("a")
    publish_samples(network)
    for name in "ab":
        network.kill(name)
    for name in morning:
        network.restart(name)
        network.run(8_000)
    assert sorted(network.payloads("c", rebuild=False)) == sorted(
        [*SAMPLES, *[b"up"] * c_publishes]
    )


@pytest.mark.slow_cases
@pytest.mark.parametrize("contact_ms", [100, 50, 150, 200])
def test_device_that_has_stopped_waiting_for_the_origin_gets_all_after_a_brief_contact(contact_ms):
    """Its digests then show the end of the stream, although it lacks the samples."""
    network = evening_without_c(latency_ms=(50, 50))
    publish_samples(network)
    for name in "ab":
        network.kill(name)
    for name in "bc":
        network.restart(name)
    network.run(60_000)
    network.restart("a")
    network.run(contact_ms)
    network.kill("c")
    network.run(5_000)
    for name in "ab":
        network.kill(name)
    for name in "abc":
        network.restart(name)
    network.run(10_000)
    assert set(network.payloads("c", rebuild=False)) >= set(SAMPLES)


def test_bundles_leave_the_disk_once_the_absent_device_has_them():
    network = evening_without_c()
    publish_samples(network)
    assert stored(network) == len(SAMPLES)
    network.restart("c")
    network.run(5_000)
    assert stored(network) == TAIL


def test_disk_keeps_no_more_for_an_absent_device_than_the_log_holds(monkeypatch):
    monkeypatch.setattr(log, "LOG_BUNDLES_MAX", 20)
    network = evening_without_c()
    publish_samples(network)
    assert stored(network) == 20


@pytest.mark.parametrize(("is_listed", "kept"), [(True, len(SAMPLES)), (False, TAIL)])
def test_nothing_is_kept_for_a_removed_device_after_ten_days(is_listed, kept):
    network = evening_without_c()
    for name in "ab":
        network.set_wall_clock(name, skew_ms=11 * DAY_MS, synchronised=True)
    network.devices["a"].running.set_all_devices_alive(are_alive=not is_listed)
    publish_samples(network)
    assert stored(network) == kept
