"""Devices with wrong clocks: no current message is delayed, lost or repeated.

In a row a - r - b, the clock of a is wrong, and b receives the messages through r.
"""

from contextlib import closing
from random import Random

import pytest

from flockmq_broker.mesh.clocks.clock import wall_ms_of
from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.limits import MS, UNICAST_RESEND_FIRST_MS
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.control import Hello, encode_control
from flockmq_broker.mesh.wire.expiry import with_expiry
from flockmq_broker.mesh.wire.packing import unpack
from flockmq_broker.mesh.wire.releases import RELEASE
from flockmq_broker.security.signing.strength import TagStrength
from flockmq_broker.storage.store.state_store import Store
from sim.network import WALL_MS, Network
from tests.broker.mesh.unicast import receive_records
from tests.broker.security.identity.fleet import FleetIdentities

S_MS, HOUR_MS, DAY_MS = 1_000, 3_600_000, 86_400_000
YEARS_50_MS = 50 * 365 * DAY_MS
WRONG = [
    5 * S_MS,
    -5 * S_MS,
    2 * HOUR_MS,
    -2 * HOUR_MS,
    9 * DAY_MS,
    -9 * DAY_MS,
    YEARS_50_MS,
    -YEARS_50_MS,
    -WALL_MS,
]
TAGS = [None, TagStrength.MAC, TagStrength.SIGNED]
LARGE = bytes(300_000)


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    fleet = FleetIdentities(tmp_path_factory.mktemp("fleet"), now_ms=WALL_MS)
    for name in "arb":
        fleet.join(name)
    return fleet


def network_of(fleet, tags):
    """Return a network of three devices that have met; without `tags`, bundles have no integrity tags."""

    def make_authenticator(name):
        return fleet.seals(name, tags)

    network = Network(
        "arb", [("a", "r"), ("r", "b")], make_authenticator=make_authenticator if tags else None
    )
    network.run(4_000)
    return network


def publish_all(network, mark, name="a"):
    """Publish one message of each kind. Returns the payloads."""
    kinds = {
        "fresh": {},
        "beat": {"lifetime_ms": 3_000, "priority": 3},
        "kept": {"qos": 1},
        "event": {"qos": 1, "lifetime_ms": 10_000, "priority": 1},
        "retained": {"qos": 1, "retained": True},
        "fresh-retained": {"retained": True, "priority": 3},
        f"new/{mark}": {"qos": 1, "retained": True},
        "call": {"to": "b", "lifetime_ms": 2_000},
    }
    for topic, options in kinds.items():
        network.publish(name, topic, f"{topic} {mark}".encode(), **options)
    return {f"{topic} {mark}".encode() for topic in kinds}


def take_new(network, name="b"):
    """Return and clear the new messages that a device has received."""
    payloads = network.payloads(name, rebuild=False)
    network.devices[name].received.clear()
    assert len(payloads) == len(set(payloads)), "a message was delivered twice"
    return set(payloads)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("synchronised", [True, False])
@pytest.mark.parametrize("tags", TAGS)
def test_messages_arrive_at_once_whatever_the_clock_shows(fleet, tags, synchronised):
    network = network_of(fleet, tags)
    for number, skew_ms in enumerate([*WRONG, *WRONG[::-1]]):
        network.set_wall_clock("a", skew_ms=skew_ms, synchronised=synchronised)
        expected = publish_all(network, f"{number}")
        network.run(50)
        assert take_new(network) == expected, skew_ms
        network.run(70_000 if number == 5 else 1_000)
        assert take_new(network) == set()
    assert not network.devices["b"].violations


@pytest.mark.long_cases
@pytest.mark.parametrize("skew_ms", WRONG)
@pytest.mark.parametrize("tags", TAGS[:2])
def test_new_device_with_wrong_clock_exchanges_messages(fleet, tags, skew_ms):
    network = network_of(fleet, tags)
    network.kill("a", disk_lost=True)
    network.set_wall_clock("a", skew_ms=skew_ms, synchronised=True)
    network.restart("a")
    network.run(5_000)
    expected = publish_all(network, "new")
    network.run(50)
    assert take_new(network) == expected
    for lost in (False, True):
        network.kill("b", disk_lost=lost)
        network.restart("b")
        network.run(5_000)
        take_new(network)
        expected = publish_all(network, f"{lost}")
        network.run(50)
        assert take_new(network) == expected


# Retained values.


def values(network, topic):
    """Return the value of a topic on each device; None if it was deleted."""
    return {name: network.retained(name).get(topic) for name in "arb"}


@pytest.mark.parametrize("skew_ms", [2 * HOUR_MS, YEARS_50_MS])
@pytest.mark.parametrize("synchronised", [True, False])
@pytest.mark.parametrize("tags", TAGS)
def test_value_can_be_replaced_whatever_clock_stamped_it(fleet, tags, synchronised, skew_ms):
    network = network_of(fleet, tags)
    network.set_wall_clock("a", skew_ms=skew_ms, synchronised=False)
    network.set_wall_clock("b", skew_ms=0, synchronised=synchronised)
    before = network.devices["b"].running.clock(network.now_ns)
    for value in (b"on", b""):
        network.publish("a", "lamp", value, qos=1, retained=True)
        network.run(50)
        network.publish("b", "lamp", b"off", qos=1, retained=True)
        network.run(50)
        assert values(network, "lamp") == dict.fromkeys("arb", b"off")
        network.publish("b", "lamp", b"", qos=1, retained=True)
        network.run(50)
        assert values(network, "lamp") == dict.fromkeys("arb")
    own = network.publish("b", "other", b"x", qos=1, retained=True)
    now = network.devices["b"].running.clock(network.now_ns)
    assert before < own < now + (1 << 16) < before + (S_MS << 16)
    assert network.devices["a"].violations == network.devices["r"].violations == []


def learn_time_from_neighbour(network):
    network.heal()


def learn_time_from_server(network):
    network.set_wall_clock("a", skew_ms=0, synchronised=True)
    network.run(1_000)
    network.heal()


@pytest.mark.long_cases
@pytest.mark.parametrize("learn", [learn_time_from_neighbour, learn_time_from_server])
@pytest.mark.parametrize("restarts", [0, 1])
@pytest.mark.parametrize("tags", TAGS)
def test_value_published_before_synchronisation_is_ordered_by_its_corrected_time(
    fleet, tags, restarts, learn
):
    """Device a is a Raspberry Pi that boots without a link, with the time at which it was switched off."""
    network = network_of(fleet, tags)
    network.publish("a", "valve", b"open", qos=1, retained=True)
    network.run(100)
    network.kill("a")
    network.partition([("a", "r")])
    network.run(5_000)
    network.publish("r", "valve", b"older valve", qos=1, retained=True)
    network.publish("r", "gate", b"older gate", qos=1, retained=True)
    network.set_wall_clock("a", skew_ms=-HOUR_MS, synchronised=False)
    network.boot("a")
    network.publish("a", "gate", b"shut", qos=1, retained=True)
    network.publish("a", "door", b"", qos=1, retained=True)
    network.publish("a", "event", b"event", qos=1, lifetime_ms=600_000)
    network.publish("a", "large", LARGE, qos=1, retained=True)
    network.run(50)  # it takes several turns
    for _ in range(restarts):
        network.kill("a")
        network.run(1_000)
        network.boot("a")
    network.run(1_000)
    network.publish("r", "gate", b"newer gate", qos=1, retained=True)
    network.publish("r", "door", b"newer door", qos=1, retained=True)
    network.run(1_000)
    network.publish("a", "valve", b"shut", qos=1, retained=True)
    network.run(1_000)
    take_new(network)
    learn(network)
    network.run(10_000)
    assert values(network, "valve") == dict.fromkeys("arb", b"shut")
    assert values(network, "gate") == dict.fromkeys("arb", b"newer gate")
    assert values(network, "door") == dict.fromkeys("arb", b"newer door")
    assert values(network, "large") == dict.fromkeys("arb", LARGE)
    assert take_new(network) == {b"shut", b"event", LARGE}


@pytest.mark.slow_cases
@pytest.mark.parametrize("restarts", [0, 1])
@pytest.mark.parametrize("tags", TAGS)
def test_event_published_before_synchronisation_has_not_expired(fleet, tags, restarts):
    """Device a was off for longer than the event lives, and boots with the time at which it was switched off."""
    network = network_of(fleet, tags)
    network.kill("a")
    network.partition([("a", "r")])
    network.run(100_000)
    network.set_wall_clock("a", skew_ms=-HOUR_MS, synchronised=False)
    network.boot("a")
    network.publish("a", "event", b"event", qos=1, lifetime_ms=10_000)
    network.publish("a", "picture", LARGE, qos=1, lifetime_ms=10_000)
    network.run(1_000)
    take_new(network)
    network.set_wall_clock("a", skew_ms=0, synchronised=True)
    network.run(1_000)
    network.publish("a", "later", b"later", qos=1)
    for _ in range(restarts):
        network.kill("a")
        network.boot("a")
    network.heal()
    network.run(3_000)
    assert take_new(network) == {b"event", LARGE, b"later"}


def step(network, name, by_ms):
    skew_ms = network.devices[name].wall_skew_ms + by_ms
    network.set_wall_clock(name, skew_ms=skew_ms, synchronised=True)
    network.run(1_000)


def publish_unheard_events(network):
    """Let device a publish two events that no other device gets. One of them expires within a few seconds."""
    network.publish("a", "beat", b"beat", lifetime_ms=3_000)
    network.run(1_000)
    take_new(network)
    network.partition([("a", "r")])
    network.publish("a", "short", b"short", qos=1, lifetime_ms=5_000)
    network.run(100)
    network.publish("a", "event", b"event", qos=1, lifetime_ms=60_000)
    network.run(3_000)


@pytest.mark.parametrize("steps_ms", [[90 * S_MS], [HOUR_MS], [HOUR_MS, DAY_MS], [DAY_MS, -DAY_MS]])
@pytest.mark.parametrize("when", ["running", "down", "never restarted"])
@pytest.mark.parametrize("tags", TAGS[:2])
def test_event_outlives_steps_of_its_origins_clock(fleet, tags, when, steps_ms):
    network = network_of(fleet, tags)
    publish_unheard_events(network)
    if when == "down":
        network.kill("a")
    for step_ms in steps_ms:
        step(network, "a", step_ms)
    for _ in range(0 if when == "never restarted" else 2):
        if network.devices["a"].mesh is not None:
            network.kill("a")
        network.boot("a")
        network.run(1_000)
    network.run(2_000)
    network.heal()
    network.run(3_000)
    assert take_new(network) == {b"event"}


@pytest.mark.parametrize("steps_ms", [[-DAY_MS], [-DAY_MS, DAY_MS], [-HOUR_MS, -HOUR_MS]])
@pytest.mark.parametrize("is_over_before", [False, True])
def test_restart_after_a_step_back_revives_no_event(fleet, steps_ms, is_over_before):
    """The stamps of both events stay in the future, so they do not show which one has expired."""
    network = network_of(fleet, TAGS[0])
    step(network, "a", DAY_MS)
    publish_unheard_events(network)
    network.run(5_000 * is_over_before)
    for step_ms in steps_ms:
        step(network, "a", step_ms)
    for _ in range(2):
        network.kill("a")
        network.run(2_000)
        network.boot("a")
    network.heal()
    network.run(3_000)
    assert take_new(network) == {b"event"}


@pytest.mark.parametrize("steps", [1, 3])
def test_relayed_event_outlives_steps_and_restarts_of_its_origin(fleet, steps):
    """The copy at r keeps its old stamp, while b has heard newer stamps from a itself."""
    authenticators = {name: fleet.seals(name, TagStrength.MAC) for name in "arb"}
    network = Network("arb", [("a", "r"), ("r", "b")], make_authenticator=authenticators.get)
    network.run(4_000)
    network.publish("a", "beat", b"beat", lifetime_ms=3_000)
    network.run(1_000)
    take_new(network)
    network.partition([("r", "b")])
    network.publish("a", "event", b"event", qos=1, lifetime_ms=60_000)
    network.run(1_000)
    clocks = network.devices["b"].running._state.origin_clocks
    for _ in range(steps):
        network.kill("a")
        step(network, "a", HOUR_MS)
        network.boot("a")
        origin = network.devices["a"].running
        clocks.observe("a", origin.incarnation, origin.clock(network.now_ns), network.now_ns)
    network.kill("a")
    network.heal()
    network.run(3_000)
    assert take_new(network) == {b"event"}


@pytest.mark.slow_cases
@pytest.mark.parametrize(("name", "skew_ms"), [("a", -HOUR_MS), ("b", HOUR_MS), ("b", -HOUR_MS)])
def test_reconciled_value_keeps_its_remaining_lifetime(fleet, name, skew_ms):
    network = network_of(fleet, None)
    for each in "arb":  # so that no clock is known to be wrong
        step(network, each, DAY_MS + (skew_ms if each == name else 0))
    network.kill("b", disk_lost=True)
    properties = with_expiry(60)
    network.publish("a", "door", b"open", retained=True, lifetime_ms=60_000, properties=properties)
    network.run(20_000)
    network.restart("b")
    network.run(35_000)
    assert values(network, "door") == dict.fromkeys("arb", b"open")
    network.run(7_000)
    assert not any(values(network, "door").values())


def test_unicast_is_resent_with_the_corrected_stamp():
    mesh = Mesh("a", Random(1), now_ns=0, wall_ms=S_MS)
    mesh.link_up("r", 0)
    hello = Hello(frame.PROTOCOL, "r", 1, 0, 1, heard=True, release=RELEASE)
    receive_records(mesh, "r", encode_control(hello))

    def sent_stamp_ms(now_ns):
        mesh.take_changes()
        frames = mesh.frames_to_send("r", 1 << 20, now_ns)
        (body,) = [
            body
            for data in frames
            for each, body in frame.decode_frame(data)
            if each == frame.PACKED
        ]
        body = unpack(body)[1]
        header, *_ = frame.decode_bundle(body, frame.UNICAST)
        return wall_ms_of(header.clock)

    payload = b'{"kind":"car","state":"present"}'
    mesh.publish(
        "flock/v1/town/obstacle/a/car", payload, 0, Policy(qos=1, lifetime_ms=10_000, to="r")
    )
    mesh.finish_bundles(0)
    assert sent_stamp_ms(0) < WALL_MS
    mesh.set_wall_clock(WALL_MS, 0, synchronised=True)
    resend_ns = UNICAST_RESEND_FIRST_MS * MS
    mesh.handle_timer(resend_ns)
    assert sent_stamp_ms(resend_ns) == WALL_MS


def test_corrected_stamp_of_a_stored_bundle_survives_a_restart(tmp_path):
    for wall_ms in (S_MS, WALL_MS):
        with closing(Store(tmp_path)) as store:
            mesh = Mesh("a", Random(1), now_ns=0, wall_ms=wall_ms, restored=store.boot())
            if wall_ms < WALL_MS:
                mesh.publish("event", b"event", 0, Policy(qos=1, lifetime_ms=10_000))
                mesh.finish_bundles(0)
                store.commit(mesh.take_changes())
            mesh.set_wall_clock(WALL_MS, 0, synchronised=True)
            store.commit(mesh.take_changes())
    (stored,) = mesh._state.log.all()
    assert stored.remaining_ms(0) == 10_000


@pytest.mark.parametrize("tags", TAGS)
def test_fleet_that_learns_the_time_keeps_its_shared_stamps_and_repeats_nothing(fleet, tags):
    network = network_of(fleet, tags)
    for name in "arb":
        network.kill(name, disk_lost=True)
        network.set_wall_clock(name, skew_ms=-WALL_MS, synchronised=False)
    for name in "arb":
        network.restart(name)
    network.run(4_000)
    for name in "arb":
        network.publish(name, f"of/{name}", name.encode(), qos=1, retained=True)
        network.publish(name, f"none/{name}", b"", qos=1, retained=True)
        network.run(100)
    for device in network.devices.values():
        device.received.clear()
    before = dict(network.devices["a"].running.retained.items())
    network.set_wall_clock("a", skew_ms=0, synchronised=True)
    network.run(5_000)
    maps = [dict(network.devices[name].running.retained.items()) for name in "arb"]
    # The tombstones are compacted, since they now look decades old.
    assert maps == [{f"of/{name}": before[f"of/{name}"] for name in "arb"}] * 3
    for device in network.devices.values():
        now_ms = wall_ms_of(device.running.clock(network.now_ns))
        assert abs(now_ms - WALL_MS - network.now_ns // MS) < S_MS
    assert [take_new(network, name) for name in "arb"] == [set()] * 3
    network.publish("r", "of/r", b"r", qos=1, retained=True)
    network.run(50)
    assert [take_new(network, name) for name in "arb"] == [{b"r"}] * 3, (
        "a repeated publish is delivered"
    )


@pytest.mark.parametrize("payload", [b"new", b""])
def test_local_value_is_replaced_after_the_clock_was_set_back(payload):
    """The report of `flockmq status` is such a value."""
    network = Network("a", [])
    mesh = network.devices["a"].running
    for ahead_ms, value in ((30 * DAY_MS, b"old"), (0, payload)):
        network.set_wall_clock("a", skew_ms=ahead_ms, synchronised=True)
        network.run(1_000)
        network.publish("a", "local/t", value, retained=True, local=True)
        network.run(1_000)
    assert mesh.retained_local.get("local/t").payload == payload
