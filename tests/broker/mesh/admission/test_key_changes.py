"""New messages pass whatever has become of old keys, and old ones if a device can tag them anew."""

import shutil
from random import Random

import pytest

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from flockmq_broker.mesh.wire.bundle import decode_header
from flockmq_broker.mesh.wire.skip import Skip
from flockmq_broker.security.authority.certificate_authority import Authority
from flockmq_broker.security.identity.folder import AUTHORITY_FILE
from flockmq_broker.security.identity.revocations import Revocations
from flockmq_broker.security.signing.strength import TagStrength
from tests.broker.mesh.tagged_fleet import CONTROL, TaggedFleet


def split_during_three_changes(folder, link):
    """Return a fleet in which a has published behind a broken link, with a key that no device has any more."""
    fleet = TaggedFleet(folder)
    fleet.network.partition([link])
    fleet.network.publish("a", "t", b"old", qos=1)
    fleet.network.run(500)
    now_ms = fleet.identities.now_ms
    with Authority.at(fleet.identities.authority, now_ms) as authority:
        for _ in range(3):
            authority.rotate_key(now_ms)
        notice = authority.fleet_key_notice(now_ms)
    for authenticator in fleet.authenticators.values():
        assert authenticator.adopt_key(notice)
    return fleet


@pytest.mark.parametrize("link", [("a", "r"), ("r", "b")])
def test_origin_and_relay_resend_with_the_current_key(tmp_path, link):
    network = split_during_three_changes(tmp_path, link).network
    network.heal()
    network.publish("a", "t", b"new", qos=1)
    network.run(2_000)
    assert network.payloads("b") == [b"old", b"new"]


@pytest.mark.slow
@pytest.mark.parametrize("link", [("a", "r"), ("r", "b")])
def test_new_message_passes_an_old_one_that_an_earlier_release_keeps_offering(tmp_path, link):
    fleet = split_during_three_changes(tmp_path, link)
    network, holder = fleet.network, fleet.authenticators[link[0]]
    holder.has_earlier_key = lambda _: False
    network.heal()
    network.publish("a", "t", b"new", qos=1)
    network.run(25_000)
    assert network.payloads("b") == [b"new"]
    assert fleet.mesh().statistics().missing["a"].messages == 1
    del holder.has_earlier_key
    network.run(45_000)
    assert network.payloads("b") == [b"new", b"old"]


@pytest.mark.slow
@pytest.mark.parametrize("earlier", [[], [b"first"]])
def test_last_messages_of_a_revoked_device_are_reported_missing(tmp_path, earlier):
    fleet = TaggedFleet(tmp_path, TagStrength.SIGNED)
    network = fleet.network
    for payload in earlier:
        network.publish("a", "t", payload, qos=1)
    network.run(500)
    network.partition([("r", "b")])
    for topic in "xy":
        network.publish("a", topic, topic.encode(), qos=1, retained=topic == "x")
        network.run(500)
    revoke_a(fleet, tmp_path, "b")
    network.heal()
    network.run(25_000)
    assert network.payloads("b") == [*earlier, b"x"], "only the retained value stays valid"
    assert fleet.mesh().statistics().missing["a"].messages == 2


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("resent_as", ["skip", "parts"])
def test_refused_answers_do_not_keep_a_revoked_devices_gap_open(tmp_path, resent_as):
    fleet = TaggedFleet(tmp_path, TagStrength.SIGNED)
    network = fleet.network
    network.publish("a", "x", b"first", qos=1, retained=True)
    network.run(500)
    network.partition([("r", "b")])
    for payload in [Random(1).randbytes(100_000)] * 12:
        network.publish("a", "t", payload, qos=1)
        network.run(500)
    if resent_as == "skip":
        last = fleet.newest_bundle()
        fleet.mesh("r")._state.log.add_skip(last.stream, last.position, Skip(last.head, 1, 1))
    revoke_a(fleet, tmp_path, "b")
    network.heal()
    network.run(25_000)
    assert "a" in fleet.mesh().statistics().missing


@pytest.mark.slow
def test_device_that_gets_the_new_key_late_keeps_the_order_of_messages(tmp_path):
    fleet = TaggedFleet(tmp_path)
    network, now_ms = fleet.network, fleet.identities.now_ms
    with Authority.at(fleet.identities.authority, now_ms) as authority:
        authority.rotate_key(now_ms)
        notice = authority.fleet_key_notice(now_ms)
    for name in "ar":
        assert fleet.authenticators[name].adopt_key(notice)
    network.publish("a", "t", b"go", qos=1)
    network.run(25_000)
    assert fleet.authenticators["b"].adopt_key(notice)
    network.publish("a", "t", b"stop", qos=1)
    network.run(45_000)
    assert network.payloads("b") == [b"go", b"stop"]


@pytest.mark.slow
@pytest.mark.parametrize(("seconds", "is_reported"), [(5, False), (40, True)])
def test_another_key_is_reported_only_if_it_lasts(tmp_path, seconds, is_reported):
    fleet = TaggedFleet(tmp_path)
    now_ms = fleet.identities.now_ms
    with Authority.at(fleet.identities.authority, now_ms) as authority:
        for _ in range(3):
            authority.rotate_key(now_ms)
        fleet.authenticators["b"].adopt_key(authority.fleet_key_notice(now_ms))
    for _ in range(seconds):
        fleet.network.publish("a", "t", b"1", qos=1)
        fleet.network.run(1_000)
    assert fleet.counter("tags_refused")
    assert bool(fleet.mesh().statistics().refused_tags) == is_reported


def revoke_a(fleet, folder, known_to):
    """Revoke a just after it has written x."""
    now_ms = fleet.network.devices["r"].mesh.retained.get("x").clock >> LOGICAL_BITS
    with Authority.at(fleet.identities.authority, now_ms) as authority:
        authority.revoke("a", now_ms)
        (folder / AUTHORITY_FILE).write_bytes(authority.pem)
        revocations = Revocations(folder)
        revocations.adopt(authority.revocation_list(now_ms), "")
    for name in known_to:
        fleet.authenticators[name]._revoked = lambda: revocations.serials
        fleet.authenticators[name]._revoked_ms = revocations.revoked_ms


@pytest.mark.slow
def test_revoked_device_writes_nothing_through_a_device_that_does_not_know_yet(tmp_path):
    fleet = TaggedFleet(tmp_path, TagStrength.SIGNED)
    network = fleet.network
    network.publish("a", "x", b"before", qos=1, retained=True)
    network.run(2_000)
    revoke_a(fleet, tmp_path, known_to="b")
    for topic in "xy":
        network.publish("a", topic, b"after", qos=1, retained=True)
    network.run(90_000)
    assert network.retained("b") == {"x": b"before"}
    assert network.devices["r"].mesh.statistics().differing == {"b": ("x", "y")}


@pytest.mark.slow
@pytest.mark.parametrize("is_direct", [True, False])
def test_values_of_a_revoked_device_but_no_irrefutable_status_reach_a_direct_neighbour(
    tmp_path, is_direct
):
    fleet = TaggedFleet(tmp_path, TagStrength.SIGNED)
    network = fleet.network
    network.partition([("r", "b")])
    network.publish("a", CONTROL, b"up", qos=1, retained=True, priority=0, rank=2**56 - 1)
    network.publish("a", "x", b"1", qos=1, retained=True)
    network.publish("a", "t", b"not retained", qos=1)
    network.run(500)
    network.kill("a")
    revoke_a(fleet, tmp_path, known_to="rb")
    fleet.reconnect_until_hello()
    if not is_direct:
        fleet.mesh().neighbours.mark_hub_link("r")
    network.run(5_000)
    assert network.retained("r") == {"x": b"1"}
    assert fleet.received() == [("x", b"1")] * is_direct


@pytest.mark.slow
@pytest.mark.parametrize("rank", [0, 7])
def test_backdated_value_of_a_revoked_key_never_beats_a_later_one(tmp_path, rank):
    fleet = TaggedFleet(tmp_path, TagStrength.SIGNED)
    network = fleet.network
    network.partition([("r", "b")])
    network.publish("a", "x", b"stolen", qos=1, retained=True, rank=rank)
    network.run(2_000)
    network.kill("a")
    revoke_a(fleet, tmp_path, known_to="b")
    network.publish("b", "x", b"mended", qos=1, retained=True)
    network.heal()
    network.run(5_000)
    assert network.retained("b") == {"x": b"mended"}
    fleet.authenticators["r"]._revoked = fleet.authenticators["b"]._revoked
    network.run(20_000)
    assert network.retained("r") == {"x": b"mended"}


@pytest.mark.slow
@pytest.mark.parametrize("is_postdated", [False, True])
def test_postdated_certificate_from_a_revoked_device_gives_way(tmp_path, is_postdated):
    fleet, topic = TaggedFleet(tmp_path), "flock/v1/town/certificate/c"
    network = fleet.network
    network.partition([("r", "b")])
    network.publish("b", topic, b"from b", qos=1, retained=True, priority=0)
    for each in ["x", topic] if is_postdated else [topic, "x"]:
        network.run(2_000)
        network.publish("a", each, b"from a", qos=1, retained=True, priority=2 * (each == "x"))
    network.run(500)
    network.kill("a")
    revoke_a(fleet, tmp_path, known_to="rb")
    network.heal()
    network.run(30_000)
    winner = b"from b" if is_postdated else b"from a"
    assert [network.retained(name)[topic] for name in "rb"] == [winner, winner]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("own", "new", "shared"),
    [
        ("flock/v1/town/count/a/gate", b"new", "shared"),
        ("flock/v1/town/link/a/r", b"", "shared"),
        ("flock/v1/town/lesson/a/sorter", b"new", "flock/v1/town/alert/a/b/door"),
    ],
)
def test_successor_replaces_only_the_postdated_values_in_its_own_name(tmp_path, own, new, shared):
    fleet = TaggedFleet(tmp_path, TagStrength.SIGNED)
    network = fleet.network
    network.publish("a", "x", b"1", qos=1, retained=True)
    network.run(500)
    network.set_wall_clock("a", skew_ms=86_400_000, synchronised=False)
    for topic in own, shared:
        network.publish("a", topic, b"old", qos=1, retained=True)
    network.run(2_000)
    network.kill("a", disk_lost=True)
    revoke_a(fleet, tmp_path, known_to="rb")
    shutil.rmtree(fleet.authenticators["a"].signers._directory)
    fleet.identities.join("a")
    network.set_wall_clock("a", skew_ms=0, synchronised=True)
    network.restart("a")
    successor, informed = fleet.authenticators["a"], fleet.authenticators["r"]
    successor._revoked = informed._revoked
    # The authority's clock may be ahead of the successor's.
    successor._revoked_ms = lambda serial: informed._revoked_ms(serial) + 60_000
    for topic in own, shared:
        network.publish("a", topic, new, qos=1, retained=True)
    network.run(30_000)
    assert network.retained("r") == {"x": b"1", shared: b"old"} | ({own: new} if new else {})


@pytest.mark.slow
def test_skip_is_resent_with_the_current_key(tmp_path):
    fleet = split_during_three_changes(tmp_path, ("a", "r"))
    old, log = fleet.newest_bundle("a"), fleet.mesh("a")._state.log
    log.add_skip(old.stream, old.position, Skip(old.head, 1, 1))
    heads = old.head, log.get_to_resend(old.stream, old.position).skip.head
    has_earlier_key = fleet.authenticators["r"].has_earlier_key
    assert [has_earlier_key(decode_header(each)) for each in heads] == [True, False]


@pytest.mark.slow
def test_unicast_is_resent_with_the_current_key(tmp_path):
    fleet = TaggedFleet(tmp_path)
    network, now_ms = fleet.network, fleet.identities.now_ms
    with Authority.at(fleet.identities.authority, now_ms) as authority:
        for _ in range(3):
            authority.rotate_key(now_ms)
        notice = authority.fleet_key_notice(now_ms)
    assert fleet.authenticators["r"].adopt_key(notice)
    network.publish("a", "call", b"question", qos=1, to="r", lifetime_ms=10_000)
    network.run(500)
    assert not network.payloads("r")
    assert fleet.authenticators["a"].adopt_key(notice)
    network.run(9_000)
    assert network.payloads("r") == [b"question"]
