"""The newest event of each obstacle is kept for its lifetime, and reaches a device ahead of the backlog."""

import pytest

from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.events import MeshChanges
from flockmq_broker.mesh.limits import NEWEST_ORIGIN_BYTES_MAX
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.hashes import text_hash
from sim.network import Network
from tests.broker.mesh.tagged_fleet import TaggedFleet

HOUR_MS = 3_600_000


def report(network, topic, payload, lifetime_ms=60_000):
    network.publish("a", topic, payload, qos=1, priority=1, lifetime_ms=lifetime_ms)


def move(network, times, pause_ms=10):
    for step in range(times):
        report(network, "cart", b"%d" % step)
        network.run(pause_ms)


def newest(network, name):
    bundles = network.devices[name].running.newest_events.bundles("a")
    return {topic: event.payload for each in bundles for topic, event in each.events.items()}


def chain():
    network = Network("abc", [("a", "b"), ("b", "c")])
    network.run(4_000)
    return network


def restart_all(network):
    for name in network.devices:
        network.kill(name)
    for name in network.devices:
        network.restart(name)
    network.run(10_000)


@pytest.fixture
def short_tail(monkeypatch):
    for module in "delivery.log_writer", "delivery.previews":
        monkeypatch.setattr(f"flockmq_broker.mesh.{module}.OWN_STORED_BUNDLES", 8)


@pytest.mark.slow
def test_newest_events_precede_the_backlog_even_behind_a_relay_that_was_away_too():
    network = chain()
    network.partition([("a", "b")])
    report(network, "hole", b"deep")
    move(network, 300)
    network.run(5_000)
    network.heal()
    for _ in range(10_000):
        network.run(0.5)
        if network.payloads("c"):
            break
    assert 0 < len(network.payloads("c")) < 300
    assert newest(network, "c") == {"hole": b"deep", "cart": b"299"}
    network.run(2_000)
    assert network.payloads("c") == network.payloads("a")


@pytest.mark.parametrize(("moves", "topics"), [(1, []), (3, ["cart"]), (300, ["hole", "cart"])])
def test_short_backlog_is_preceded_only_by_the_events_that_replace_its_own(
    monkeypatch, moves, topics
):
    previewed, encode = [], frame.encode_preview
    monkeypatch.setattr(
        frame, "encode_preview", lambda *parts: previewed.extend(parts[-1]) or encode(*parts)
    )
    network = Network("ab", [("a", "b")])
    move(network, 1, 4_000)
    network.partition([("a", "b")])
    report(network, "hole", b"deep")
    network.run(10)
    move(network, moves)
    network.run(5_000)
    network.heal()
    network.run(5_000)
    assert previewed == list(map(text_hash, topics))
    assert network.payloads("b") == network.payloads("a")


def test_linked_fleet_sends_no_previews(monkeypatch):
    monkeypatch.delattr(frame, "encode_preview")
    network = chain()
    move(network, 50, 200)
    assert len(network.payloads("c")) == 50


@pytest.mark.slow_cases
@pytest.mark.usefixtures("short_tail")
@pytest.mark.parametrize("step_ms", [0, 48 * HOUR_MS, -48 * HOUR_MS])
def test_resting_obstacle_is_stored_until_it_expires_whatever_the_clock_does(step_ms):
    network = chain()
    report(network, "hole", b"deep", 50_000)
    move(network, 30)
    network.run(5_000)
    network.set_wall_clock("a", skew_ms=step_ms, synchronised=True)
    network.run(1_000)
    for _ in range(2):
        restart_all(network)
        assert newest(network, "c") == {"hole": b"deep", "cart": b"29"}
    network.run(26_000)
    assert "hole" not in newest(network, "a") | newest(network, "c")
    assert not network.devices["a"].running.newest_events.on_disk


@pytest.mark.slow
@pytest.mark.usefixtures("short_tail")
def test_resting_obstacle_returns_to_a_new_disk_when_no_log_has_it():
    network = chain()
    report(network, "hole", b"deep", HOUR_MS)
    move(network, 30)
    network.run(5_000)
    restart_all(network)
    network.kill("a", disk_lost=True)
    network.restart("a")
    network.run(10_000)
    restart_all(network)
    assert newest(network, "c")["hole"] == b"deep"


@pytest.mark.slow
def test_devices_get_an_obstacle_whose_origin_starts_minutes_after_them():
    network = chain()
    report(network, "hole", b"deep", HOUR_MS)
    network.run(1_000)
    for name in "abc":
        network.kill(name)
    for name in "bc":
        network.restart(name)
    network.run(120_000)
    network.restart("a")
    network.run(10_000)
    assert newest(network, "c") == {"hole": b"deep"}


def test_stored_bundle_is_written_once_and_deleted_with_its_last_newest_event():
    def store():
        mesh.newest_events.store_own(position, mesh._state.clock, changes := MeshChanges())
        return [each and each.topics for each in changes.newest_events.values()]

    network = Network("a", [])
    mesh = network.devices["a"].running
    mesh.publish("hole", b"deep", network.now_ns, Policy(qos=1, priority=1, lifetime_ms=60_000))
    report(network, "cart", b"1")
    position = mesh.newest_events.bundle_of("a", "hole").position
    assert [store(), store()] == [[["cart", "hole"]], []]
    report(network, "cart", b"2")
    assert store() == [["hole"]]
    report(network, "hole", b'"gone"')
    assert store() == [None]


@pytest.mark.slow
def test_full_table_evicts_removals_before_an_older_obstacle():
    network = Network("a", [])
    report(network, "hole", b"deep")
    for number in range(600):
        report(network, f"walker-{number}", b'"gone"' + bytes(10_000))
    assert network.devices["a"].running.newest_events.size_bytes <= NEWEST_ORIGIN_BYTES_MAX
    assert newest(network, "a").keys() & {"hole", "walker-0", "walker-599"} == {
        "hole",
        "walker-599",
    }


@pytest.mark.parametrize("strength", ["mac", "signed"])
def test_damaged_preview_is_refused(tmp_path, strength):
    fleet = TaggedFleet(tmp_path, strength)
    report(network := fleet.network, "hole", b"deep")
    network.publish("a", "order", b"go", qos=1, lifetime_ms=60_000)
    network.run(500)
    event, order = fleet.newest_bundle(lane=3), fleet.newest_bundle()
    for record in (
        frame.encode_preview(
            event.head, event.body.replace(b"hole", b"rock"), 900, [text_hash("rock")]
        ),
        frame.encode_preview(order.head, order.body, 900, [text_hash("order")]),
        frame.encode_record(frame.PREVIEW, b"\0\1"),
    ):
        fleet.mesh().receive("r", frame.encode_frame([record]), network.now_ns)
        network.turn("b")
    assert len(fleet.violations()) == 3
    assert newest(network, "b") == {"hole": b"deep"}
