"""In a large fleet, lazy links carry obstacle updates while packets are being lost, and only then."""

from itertools import combinations
from random import Random

import pytest

from flockmq_broker.mesh.forwarding.forwarder import (
    COPIED_BYTES_MAX,
    COPY_DELAY_MS,
    UPDATES_KEPT_MS,
)
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.link.link_loss import LOSS_REMEMBERED_MS, LinkLoss
from sim.network import Network
from sim.rovers import Rovers

UPDATE = {"qos": 1, "priority": 1, "lifetime_ms": 5_000, "floods": False, "is_update": True}


def test_only_a_rising_count_makes_a_link_lossy():
    loss = LinkLoss()
    for second, losses in enumerate([0, 1, 1, 0, 0]):
        loss.update(losses, second * 1_000 * MS)
    assert loss.until_ns == (1_000 + LOSS_REMEMBERED_MS) * MS


def triangle(lossy):
    """Return three devices in which `a` pushes to both others. `lossy` is a device and its lossy link's other end."""
    network = Network("abc", combinations("abc", 2), latency_ms=(1, 1))
    for _ in range(10):
        network.run(300)
        network.publish("a", "count", b"1", qos=1)
    network.run(300)
    if lossy:
        network.devices[lossy[0]].running.neighbours.count_losses(lossy[1], 1, network.now_ns)
    return network


def gets_a_copy(network):
    """Return whether an update reaches `c` without a request, although the link from its origin is silent."""
    network.block("a", "c", blocked=True)
    network.publish("a", "rock", b"moved", **UPDATE)
    network.run(COPY_DELAY_MS + 5)
    return b"moved" in network.payloads("c")


@pytest.mark.parametrize(("lossy", "expected"), [("", False), ("ba", True), ("bc", True)])
def test_relay_sends_a_copy_if_either_of_its_two_links_is_lossy(lossy, expected):
    assert gets_a_copy(triangle(lossy)) == expected


def test_copies_end_after_the_last_loss():
    network = triangle("bc")
    network.run(LOSS_REMEMBERED_MS)
    assert not gets_a_copy(network)


def test_origin_with_many_moves_gets_no_copies_until_it_is_calm():
    network = triangle("bc")
    for _ in range(4):
        network.publish("a", "rocks", Random(0).randbytes(COPIED_BYTES_MAX // 4), **UPDATE)
        network.run(100)
    assert not gets_a_copy(network)

    network = triangle("bc")
    network.publish("a", "rocks", Random(0).randbytes(COPIED_BYTES_MAX), **UPDATE)
    network.run(UPDATES_KEPT_MS + 100)
    assert gets_a_copy(network)


def test_lagging_device_gets_no_copies():
    network = triangle("bc")
    for _ in range(3):
        network.devices["c"].running.lag.on_timer(100 * MS, network.now_ns)
    network.run(1_100)
    assert not gets_a_copy(network)


def test_link_through_a_hub_carries_no_copies():
    network = triangle("ba")
    network.devices["b"].running.neighbours.mark_hub_link("c")
    assert not gets_a_copy(network)


def under_loss():
    """Return the 99th percentile of a move among nine rovers at 10 % loss, and the number of frames."""
    rovers = Rovers(9, "dense", 0)
    rovers.network.conditions.retransmit = 0.1
    rovers.network.run(1_000)
    before = rovers.network.frames
    delays_ms = rovers.measure(3_000)["moved"]
    return delays_ms[len(delays_ms) * 99 // 100], rovers.network.frames - before


@pytest.mark.long
def test_copies_shorten_the_delay_under_loss_without_more_frames(monkeypatch):
    p99_ms, frames = under_loss()
    monkeypatch.setattr(LinkLoss, "update", lambda *_: None)
    repaired_p99_ms, repaired_frames = under_loss()
    assert p99_ms < 0.6 * repaired_p99_ms
    assert frames < repaired_frames
