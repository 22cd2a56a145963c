"""On a slow link, bulk traffic does not delay reports, is sent once, and harms no other device."""

import pytest

from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.limits import CONGESTED_BYTES, LAG_BYTES_MAX, OUTBOX_BYTES_MAX
from flockmq_broker.mesh.link.peer import Peer
from tests.broker.mesh.slow_links import SCAN_MS, Radio

paths = pytest.mark.parametrize(
    "links", [{"ab": 2}, {"ac": 100, "cb": 2}], ids=["direct", "relayed"]
)
CHUNK = {"to": "b", "priority": 4, "lifetime_ms": 10_000}


def assert_fresh(radio, name, seconds):
    """Check that each report came before the next was made. The first may precede its link."""
    delays_ms = radio.delays_ms(name, "report")
    assert len(delays_ms) >= seconds * 1_000 / SCAN_MS - 1
    assert max(delays_ms) < SCAN_MS


def saturate(radio, seconds):
    """Keep the camera's queue filled, and return how many messages arrive meanwhile."""

    def fill():
        for _ in range(10):
            if radio.mesh("a").statistics().peers[0].queued_bytes < CONGESTED_BYTES:
                radio.publish("log", 50_000, qos=1)

    before = len(radio.arrivals["b", "log"])
    radio.scan(seconds, fill)
    return len(radio.arrivals["b", "log"]) - before


@pytest.mark.slow_cases
@paths
@pytest.mark.parametrize("size", [2_000, 200_000])
@pytest.mark.parametrize("is_missed", [False, True], ids=["pushed", "repaired"])
def test_reports_overtake_a_backlog_which_is_sent_once(links, size, is_missed):
    radio = Radio(**links)
    radio.network.partition([edge for edge in radio.network.edges if is_missed and "b" in edge])
    for _ in range(800_000 // size):
        radio.publish("log", size, qos=1)
    radio.network.run(200)
    radio.network.heal()
    radio.scan(5)
    assert_fresh(radio, "b", 5)
    assert len(radio.arrivals["b", "log"]) == 800_000 // size
    assert radio.bytes_to("b") < 900_000


@pytest.mark.slow_cases
@paths
def test_reports_overtake_chunks_which_are_sent_once(links):
    radio = Radio(**links)
    for _ in range(16):
        radio.publish("chunk", 60_000, **CHUNK)
    radio.scan(6)
    assert_fresh(radio, "b", 6)
    assert len(radio.arrivals["b", "chunk"]) == 16
    assert radio.bytes_to("b") < 17 * 60_000


def test_reading_does_not_wait_for_a_picture_of_the_same_turn():
    radio = Radio(ab=1)
    radio.mesh("a").publish(
        "picture", radio.payload(50_000), radio.network.now_ns, Policy(lifetime_ms=8_999)
    )
    radio.scan(1)
    assert_fresh(radio, "b", 1)
    assert radio.arrivals["b", "picture"]


def test_report_overtakes_a_backlog_despite_a_long_lived_message_of_the_same_turn():
    radio = Radio(ab=2)
    for _ in range(16):
        radio.publish("log", 50_000, qos=1)
    mesh, network = radio.mesh("a"), radio.network
    radio.scan(
        4, lambda: mesh.publish("state", bytes(8), network.now_ns, Policy(lifetime_ms=60_000))
    )
    assert_fresh(radio, "b", 4)


@paths
@pytest.mark.parametrize("lifetimes_ms", [(0, 5_000), (60_000, 1_000)])
def test_messages_of_users_keep_their_order_whatever_their_expiry(links, lifetimes_ms):
    radio = Radio(**links)
    sent = [radio.payload(50) for _ in lifetimes_ms]
    for payload, lifetime_ms in zip(sent, lifetimes_ms, strict=True):
        radio.mesh("a").publish("t", payload, radio.network.now_ns, Policy(lifetime_ms=lifetime_ms))
    radio.scan(1)
    assert len(radio.arrivals["b", "t"]) == len(sent)  # an overtaken one would be dropped


@pytest.mark.slow
@paths
def test_reports_overtake_small_pictures_that_expire(links):
    radio = Radio(**links)
    radio.scan(10, lambda: [radio.publish(topic, 12_000, lifetime_ms=5_000) for topic in "wxyz"])
    assert_fresh(radio, "b", 10)


@pytest.mark.slow
def test_link_that_became_slow_while_it_was_idle_is_not_flooded():
    radio = Radio(ab=100)
    saturate(radio, 0.5)
    radio.network.run(2_000)
    radio.conditions["ab"].bytes_per_s = 250_000
    saturate(radio, 2)
    assert_fresh(radio, "b", 2.5)


@pytest.mark.long
def test_own_queue_never_becomes_the_least_round_trip():
    radio = Radio(ab=2)
    saturate(radio, 65)
    assert_fresh(radio, "b", 65)


@pytest.mark.slow
@pytest.mark.parametrize("latency_ms", [1, 50])
def test_fast_link_is_used_fully(latency_ms):
    radio = Radio(latency_ms, ab=20)
    saturate(radio, 1.5)
    assert saturate(radio, 2) >= 95


@pytest.mark.slow
def test_link_whose_path_became_longer_is_used_fully_again():
    radio = Radio(ab=20)
    radio.conditions["ab"].latency_min_ms = 40
    saturate(radio, 3)
    assert saturate(radio, 2) >= 95


def test_light_traffic_causes_no_pings():
    radio = Radio(ab=2)
    before = radio.network.path("b", "a").sent_frames
    radio.scan(10)
    assert radio.network.path("b", "a").sent_frames - before < 20


def test_burst_on_a_fast_link_keeps_all_its_messages_and_their_order():
    radio = Radio(20, ab=100)
    for _ in range(80):
        radio.publish("value", 10_000)
    radio.publish("end", 8, qos=1)
    radio.network.run(2_000)
    assert len(radio.arrivals["b", "value"]) == 80
    assert radio.arrivals["b", "value"][-1] <= radio.arrivals["b", "end"][0]


@pytest.mark.slow
def test_flood_of_readings_starves_neither_reports_nor_reliable_messages():
    radio, topics = Radio(ab=2), iter(range(1_000))

    def flood():
        for _ in range(20):
            radio.publish(f"reading/{next(topics)}", 2_000, priority=3, lifetime_ms=3_000)
        radio.publish("order", 1_000, qos=1)

    radio.scan(4, flood)
    for topic in ("report", "order"):
        assert len(radio.arrivals["b", topic]) > 36
        assert max(radio.delays_ms("b", topic)) < 3 * SCAN_MS


@pytest.mark.slow
@pytest.mark.parametrize("topics", [1, 1_000])
def test_pictures_are_dropped_for_the_weak_robot_alone(topics):
    radio, numbers = Radio(ab=2, ac=100, bc=2), iter(range(1_000))

    def show():
        radio.publish(f"picture/{next(numbers) % topics}", 100_000)
        radio.publish("order", 100, qos=1)
        assert not radio.mesh("a").is_congested
        assert not radio.mesh("a").neighbours.outruns_fast_link(radio.network.now_ns)

    radio.scan(8, show)
    for name in "bc":
        assert_fresh(radio, name, 8)
        assert len(radio.arrivals[name, "order"]) > 70
    assert sum(len(radio.arrivals["c", f"picture/{each}"]) for each in range(topics)) == 80
    assert max(each.queued_bytes for each in radio.mesh("a").statistics().peers) <= OUTBOX_BYTES_MAX


@pytest.mark.slow
def test_tight_loop_at_qos_0_is_slowed_to_the_fast_link_and_not_to_the_weak_one():
    radio, sent = Radio(ab=2, ac=40), 0
    for _ in range(300):
        while sent < 400 and not radio.mesh("a").neighbours.outruns_fast_link(radio.network.now_ns):
            radio.publish(f"tile/{sent}", 30_000)
            sent += 1
        radio.network.run(10)
    assert all(radio.arrivals["c", f"tile/{each}"] for each in range(400))


@pytest.mark.long
def test_weak_robot_lags_in_a_reliable_stream_and_slows_its_publisher_only_to_lose_nothing():
    radio, sent = Radio(ab=2, ac=100), []

    def show():
        if not radio.mesh("a").is_congested:
            radio.publish("picture", 100_000, qos=1)
            sent.append(radio.network.now_ns)
        radio.publish("order", 100, by="c", qos=1)

    radio.scan(6, show)
    assert len(radio.arrivals["c", "picture"]) == 60
    assert radio.delays_ms("b", "order")[50] < 1_000
    radio.scan(39, show)
    assert len(sent) < 450
    assert radio.mesh("a").statistics().peers[0].queued_bytes < LAG_BYTES_MAX + OUTBOX_BYTES_MAX
    for name in "bc":
        assert_fresh(radio, name, 45)
    radio.network.partition([("a", "b")])
    radio.scan(25, show)  # the lag has left most of the log for a dead spot
    radio.conditions["ab"].bytes_per_s = 0
    radio.network.heal()
    radio.network.run(3_000)
    assert len(radio.arrivals["b", "picture"]) == len(sent)


@pytest.mark.parametrize("why", ["forbidden", "catching up"])
def test_publisher_waits_early_where_a_lag_could_lose_messages(why):
    radio = Radio(ab=2)
    if why == "forbidden":
        radio.mesh("a").forbid_lag()
    else:
        radio.network.partition([("a", "b")])
        for _ in range(20):
            radio.publish("picture", 100_000, qos=1)
        radio.network.heal()
    radio.scan(3, lambda: radio.publish("picture", 100_000, qos=1))
    assert radio.mesh("a").is_congested


@pytest.mark.slow
def test_relay_gets_reports_while_its_weak_neighbour_leaves_it_no_credit_to_grant():
    radio = Radio(ac=100, cb=0.5)
    for _ in range(CONGESTED_BYTES * 7 // 5 // 50_000):
        radio.publish("log", 50_000, by="c", qos=1, priority=1)
    radio.scan(5, lambda: radio.publish("log", 50_000, qos=1))
    assert radio.mesh("a").statistics().peers[0].suspended
    assert_fresh(radio, "c", 5)


@pytest.mark.slow
@paths
@pytest.mark.parametrize("size", [2_000, 50_000])
def test_new_obstacle_does_not_wait_for_old_messages_of_other_lanes_after_a_split(links, size):
    radio, obstacle = Radio(**links), {"qos": 1, "priority": 1, "lifetime_ms": 60_000}
    radio.network.partition([edge for edge in radio.network.edges if "b" in edge])
    for _ in range(800_000 // size):  # more than three seconds of the link
        radio.publish("log", size, qos=1)
    for _ in range(10):
        radio.publish("old", 100, **obstacle)
        radio.network.run(20)
    radio.network.heal()
    radio.scan(5, lambda: radio.publish("new", 100, **obstacle))
    assert len(radio.arrivals["b", "log"]) == 800_000 // size
    assert len(radio.arrivals["b", "old"]) == 10
    assert radio.arrivals["b", "old"][-1][0] <= radio.arrivals["b", "new"][0][0]
    assert len(radio.arrivals["b", "new"]) == 50
    assert max(radio.delays_ms("b", "new")) < SCAN_MS
    assert_fresh(radio, "b", 5)


@pytest.mark.slow
@paths
def test_new_obstacle_does_not_wait_for_the_history_after_a_restart(links):
    radio, obstacle = Radio(**links), {"qos": 1, "priority": 1, "lifetime_ms": 60_000}
    for _ in range(200):  # more than a second of the link
        radio.publish("history", 2_000, **obstacle)
        radio.network.run(20)
    radio.network.kill("b")
    radio.publish("missed", 100, **obstacle)
    radio.network.run(20)
    radio.network.restart("b")
    radio.scan(3, lambda: radio.publish("new", 100, **obstacle))
    assert len(radio.arrivals["b", "history"]) == 2 * 200
    assert len(radio.arrivals["b", "missed"]) == 1
    assert len(radio.arrivals["b", "new"]) == 30
    assert max(radio.delays_ms("b", "new")) < SCAN_MS


def test_restarted_device_requests_what_it_has_missed_before_its_history(monkeypatch):
    """A fast link carries the whole answer to the first request before the second arrives."""
    radio, obstacle = Radio(ab=2), {"qos": 1, "priority": 1, "lifetime_ms": 60_000}
    for _ in range(3):
        radio.publish("history", 100, **obstacle)
        radio.network.run(20)
    radio.network.kill("b")
    radio.publish("missed", 100, **obstacle)
    radio.network.run(20)
    requested, queue = [], Peer.queue_resends

    def record(peer, bundles, now_ns):
        requested.extend(sequence for (origin, _), (_, sequence) in bundles if origin == "a")
        queue(peer, bundles, now_ns)

    monkeypatch.setattr(Peer, "queue_resends", record)
    radio.network.restart("b")
    radio.network.run(500)
    assert requested == [4, 1, 2, 3]
