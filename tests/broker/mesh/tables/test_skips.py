"""Expired and superseded bundles displace nothing, since skips replace them."""

from itertools import pairwise
from random import Random

import msgspec
import pytest

from flockmq_broker.mesh.events import RestoredState
from flockmq_broker.mesh.limits import MESSAGE_BYTES_MAX
from flockmq_broker.mesh.link.peer import Peer
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.tables import log
from flockmq_broker.mesh.wire.bundle import Header, encode_header
from flockmq_broker.mesh.wire.control import Hello
from flockmq_broker.mesh.wire.frame import RECORD_BYTES, InvalidFrameError
from flockmq_broker.mesh.wire.skip import Skip, decode_skip, encode_skip
from sim.scenarios.busy_hall import stay_away
from sim.scene import Scene

ORDERS = [b"order %d" % number for number in range(6)]


@pytest.fixture
def small_log(monkeypatch):
    monkeypatch.setattr(log, "LOG_BUNDLES_MAX", 12)
    monkeypatch.setattr(log, "OBSOLETE_BUNDLES_MAX", 2)


def row(names, seed=0, **options):
    return Scene(seed).network(names, list(pairwise(names)), **options)


def publish_orders(network, orders=ORDERS):
    """Publish orders at `a`, each followed by ten counts in the same stream."""
    for order in orders:
        network.publish("a", "orders", order, qos=1)
        for count in range(10):
            network.publish("a", "count", b"%d" % count, qos=1, retained=True)
            network.run(20)
    network.run(2_000)


def orders_at(network, name, *, rebuild=False):
    return [each for each in network.payloads(name, rebuild=rebuild) if each.startswith(b"order")]


def missing_at(network, name):
    return network.devices[name].running.statistics().missing


@pytest.mark.usefixtures("small_log")
@pytest.mark.parametrize("seed", range(3))
def test_orders_between_skips_arrive_in_order_over_a_lossy_link(seed):
    network = row("ab", seed, loss=0.2, reorder=True)
    network.kill("b")
    publish_orders(network)
    network.restart("b")
    network.run(15_000)
    assert orders_at(network, "b") == ORDERS
    assert network.devices["b"].gaps == []


@pytest.mark.usefixtures("small_log")
def test_restarted_relay_fetches_the_orders_between_skips_again():
    network = row("abc")
    network.kill("c")
    publish_orders(network)
    network.kill("b")
    network.restart("b")
    network.run(3_000)
    network.kill("a")
    network.restart("c")
    network.run(3_000)
    assert orders_at(network, "c") == ORDERS
    assert network.devices["c"].gaps == []


@pytest.mark.slow
@pytest.mark.usefixtures("small_log")
def test_skips_close_a_hole_through_a_relay_that_holds_nothing():
    network = row("abc")
    network.kill("c")
    publish_orders(network)
    for name in "ab":
        network.kill(name)
    for name in "bc":
        network.restart(name)
    network.run(65_000)
    assert missing_at(network, "c") == {"a": (66, True)}
    network.restart("a")
    network.run(32_000)
    assert orders_at(network, "c") == ORDERS
    assert missing_at(network, "c") == {}


@pytest.mark.usefixtures("small_log")
def test_orders_that_overflow_the_log_are_still_reported():
    network = row("ab")
    network.kill("b")
    orders = [b"order %d" % number for number in range(14)]
    publish_orders(network, orders)
    network.restart("b")
    network.run(12_000)
    lost = len(orders) - len(orders_at(network, "b"))
    assert lost > 0
    assert orders_at(network, "b") == orders[lost:]
    assert missing_at(network, "b") == {"a": (11 * lost - 10, True)}


def test_superseded_large_values_displace_no_order(monkeypatch):
    monkeypatch.setattr(log, "LOG_BYTES_MAX", 4 * MESSAGE_BYTES_MAX)
    network = row("abc")
    network.kill("c")
    network.publish("a", "orders", ORDERS[0], qos=1)
    for _ in range(6):
        picture = network.random.randbytes(MESSAGE_BYTES_MAX + 1)
        network.publish("a", "picture", picture, qos=1, retained=True)
        network.run(500)
    network.restart("c")
    network.run(5_000)
    assert orders_at(network, "c") == ORDERS[:1]
    assert network.retained("c") == {"picture": picture}
    assert network.devices["c"].gaps == []


@pytest.fixture
def b_takes_no_skips(monkeypatch):
    send = Peer.send

    def send_as_earlier_release(peer, control):
        is_hello = isinstance(control, Hello) and control.device == "b"
        send(peer, msgspec.structs.replace(control, skips=False) if is_hello else control)

    monkeypatch.setattr(Peer, "send", send_as_earlier_release)


@pytest.mark.parametrize(
    ("lane", "bundles", "messages"), [(4, 1, 1), (5, 0, 0), (5, 9, 1), (5, 1, -2), (5, 1, 5_000)]
)
def test_impossible_skip_is_a_bad_frame(lane, bundles, messages):
    head = encode_header(Header("a", lane, 1, 9, 1, 5, 0, 10))
    with pytest.raises(InvalidFrameError):
        decode_skip(encode_skip(Skip(head, bundles, messages))[RECORD_BYTES:])


@pytest.mark.long
@pytest.mark.timeout(1_800)  # it takes three minutes of CPU time
def test_robot_gets_every_order_after_eight_hours_away_from_a_busy_hall():
    scene = Scene(0)
    stay_away(scene, orders=8 * 60, order_s=60, events_per_s=6, ttl_ms=10_000)
    assert scene.failures == []


@pytest.mark.parametrize(("origin", "is_restored"), [("a", True), ("b", False)])
def test_stored_skip_returns_to_the_log_only_if_its_streams_bundles_are_stored(origin, is_restored):
    skip = Skip(encode_header(Header(origin, 5, 1, 9, 1, 5, 0, 10)), 3, 3)
    restored = RestoredState(2, passed={(origin, 5): (1, 9)}, skips=[skip], first_boot=False)
    mesh = Mesh("a", Random(1), now_ns=0, wall_ms=1_700_000_000_000, restored=restored)
    assert (mesh._state.log.get((origin, 5), (1, 8)) is not None) == is_restored


def test_deleted_values_displace_no_order(small_log):
    network = row("ab")
    network.kill("b")
    network.publish("a", "orders", ORDERS[0], qos=1)
    for number in range(20):
        for payload in b"open", b"":
            network.publish("a", f"job/{number}", payload, qos=1, retained=True)
            network.run(20)
    network.restart("b")
    network.run(2_000)
    assert orders_at(network, "b") == ORDERS[:1]
