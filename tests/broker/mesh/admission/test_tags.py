"""Integrity tags under `mac` and `signed`: altered, forged and replayed bundles."""

import pytest
from msgspec.structs import replace

from flockmq_broker.mesh.limits import PARKED_RECORDS_MAX
from flockmq_broker.mesh.wire.bundle import Header, Message, decode_header, encode_body
from flockmq_broker.mesh.wire.control import Certificates
from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.mesh.wire.tags import with_tag
from flockmq_broker.security.identity.limits import DAY_MS, GRACE_DAYS, LIFE_DAYS
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.signing.bundle_tags import BundleAuthenticator
from flockmq_broker.security.signing.strength import TagStrength
from sim.network import WALL_MS, Network
from tests.broker.mesh.tagged_fleet import CONTROL, TaggedFleet
from tests.broker.security.identity.fleet import FleetIdentities

BOTH = pytest.mark.parametrize("strength", list(TagStrength))


@pytest.fixture
def fleet(tmp_path):
    return TaggedFleet(tmp_path)


def foreign_authenticator(tmp_path, fleet_name, strength):
    """Return the authenticator of a device called a in another fleet."""
    other = FleetIdentities(tmp_path / "other", fleet_name, now_ms=WALL_MS)
    other.join("a")
    return other.seals("a", strength)


@BOTH
def test_valid_bundles_arrive_on_every_lane_without_violations(tmp_path, strength):
    fleet = TaggedFleet(tmp_path, strength)
    network = fleet.network
    network.publish("a", "t", b"fresh")
    network.publish("a", "t", b"kept", qos=1, priority=1)
    network.publish("a", CONTROL, b"control", qos=1, priority=0)
    network.publish("a", "call", b"unicast", to="b", lifetime_ms=1_000)
    network.publish("a", "t", b"expiring", qos=1, lifetime_ms=60_000)
    network.run(500)
    expected = [b"fresh", b"kept", b"control", b"unicast", b"expiring"]
    assert sorted(network.payloads("b")) == sorted(expected)
    assert not fleet.violations("b")
    assert not fleet.violations("r")
    assert not fleet.counter("tags_refused")


def test_control_lane_is_always_signed_and_others_as_configured(tmp_path):
    kinds = {}
    for strength in TagStrength:
        fleet = TaggedFleet(tmp_path / strength.value, strength)
        fleet.network.publish("a", "t", b"x", qos=1)
        fleet.network.publish("a", CONTROL, b"x", qos=1, priority=0)
        fleet.network.run(200)
        kinds[strength] = [fleet.newest_bundle(lane=lane).header.tag_kind for lane in (5, 1)]
    assert kinds == {TagStrength.MAC: [1, 2], TagStrength.SIGNED: [2, 2]}


@pytest.mark.slow_cases
@BOTH
@pytest.mark.parametrize("lane", [1, 5])
def test_altered_bundle_is_rejected(tmp_path, strength, lane):
    fleet = TaggedFleet(tmp_path, strength)
    fleet.network.publish("a", CONTROL if lane == 1 else "t", b"first", qos=1, priority=lane // 2)
    fleet.network.run(200)
    fleet.network.block("r", "b", blocked=True)
    fleet.network.publish("a", CONTROL if lane == 1 else "t", b"true", qos=1, priority=lane // 2)
    fleet.network.run(20)
    stored, authenticator = fleet.newest_bundle(lane=lane), fleet.authenticators["b"]
    tag_at = len(stored.head) - len(stored.header.tag)
    for at in range(len(stored.head)):
        head = bytearray(stored.head)
        head[at] ^= 1
        try:
            header = decode_header(bytes(head))
        except ValueError:
            continue
        covered = bytes(head[: tag_at - 3])
        assert authenticator.check_tag(header, covered, stored.body) is not None, at
    body = bytearray(stored.body)
    body[-1] ^= 1
    fleet.send_bundle(stored.head, bytes(body))
    assert "body does not match its tag" in fleet.violations()[-1]
    assert fleet.network.payloads("b") == [b"first"]
    fleet.network.block("r", "b", blocked=False)
    fleet.network.run(2_000)
    assert fleet.network.payloads("b") == [b"first", b"true"], "the message is fetched again"


def test_header_can_be_verified_without_its_body(fleet):
    fleet.network.publish("a", "t", b"x", qos=1, lifetime_ms=600_000)
    fleet.network.run(200)
    stored = fleet.newest_bundle()
    assert (
        fleet.authenticators["b"].check_tag(
            stored.header, stored.head[: -3 - len(stored.header.tag)], b""
        )
        is None
    )


@BOTH
@pytest.mark.parametrize("priority", [0, 2])
def test_forged_bundle_without_fleet_key_is_rejected(tmp_path, strength, priority):
    fleet = TaggedFleet(tmp_path, strength)
    foreign = foreign_authenticator(tmp_path, "other", strength)
    topic = CONTROL if priority == 0 else "t"
    fleet.network.publish("a", topic, b"true", qos=1, priority=priority)
    fleet.network.run(200)
    stored = fleet.newest_bundle(lane=priority * 2 + 1)
    fleet.send_bundle(*fleet.forge(stored, b"untagged", topic=topic))
    fleet.send_bundle(*fleet.forge(stored, b"foreign", foreign, topic=topic))
    fleet.network.run(5_000)
    assert fleet.network.payloads("b") == [b"true"]
    assert "no tag" in fleet.violations()[0]
    assert not [s for s in fleet.mesh()._state.streams.reliable if s[0] not in "arb"]


@BOTH
def test_forged_origin_adds_no_stream(tmp_path, strength):
    fleet = TaggedFleet(tmp_path, strength)
    fleet.network.publish("a", "t", b"true", qos=1)
    fleet.network.run(200)
    streams = fleet.mesh().statistics().streams
    for lane in (4, 5):
        for number in range(3):
            fleet.send_bundle(
                *fleet.forge(fleet.newest_bundle(), b"x", origin=f"x{number}", lane=lane)
            )
    assert fleet.mesh().statistics().streams == streams
    assert fleet.counter("tags_refused") == 6


def test_mac_does_not_stop_a_relay_from_forging_ordinary_messages(fleet):
    """This is a documented limit of `mac`."""
    fleet.network.publish("a", "t", b"true", qos=1)
    fleet.network.run(200)
    fleet.send_bundle(*fleet.forge(fleet.newest_bundle(), b"forged", fleet.authenticators["r"]))
    assert fleet.network.payloads("b") == [b"true", b"forged"]


def test_relay_cannot_forge_messages_if_everything_is_signed(tmp_path):
    fleet = TaggedFleet(tmp_path, TagStrength.SIGNED)
    fleet.network.publish("a", "t", b"true", qos=1)
    fleet.network.publish("r", "t", b"own", qos=1)
    fleet.network.run(200)
    fleet.send_bundle(*fleet.forge(fleet.newest_bundle(), b"forged", fleet.authenticators["r"]))
    fleet.send_bundle(
        *fleet.forge(
            fleet.newest_bundle(), b"forged", fleet.make_authenticator("r", TagStrength.MAC)
        )
    )
    fleet.network.run(2_000)
    assert sorted(fleet.network.payloads("b")) == [b"own", b"true"]
    assert "signed by another device" in fleet.violations()[0]
    assert "needs a signature" in fleet.violations()[1]


@pytest.mark.parametrize("lane", [1, 5])
def test_relay_cannot_forge_control_messages_under_mac(fleet, lane):
    fleet.network.publish("a", "t", b"true", qos=1)
    fleet.network.publish("a", CONTROL, b"up", qos=1, priority=0)
    fleet.network.run(200)
    fleet.send_bundle(
        *fleet.forge(
            fleet.newest_bundle(lane=lane), b"down", fleet.authenticators["r"], topic=CONTROL
        )
    )
    fleet.network.run(2_000)
    assert b"down" not in fleet.network.payloads("b")
    expected = "signed by another device" if lane == 1 else "must be on a signed lane"
    assert expected in fleet.violations()[0]


@BOTH
def test_too_many_bad_tags_close_the_link(tmp_path, strength):
    fleet = TaggedFleet(tmp_path, strength)
    fleet.network.publish("a", "t", b"true", qos=1)
    fleet.network.run(200)
    for number in range(8):
        fleet.send_bundle(*fleet.forge(fleet.newest_bundle(), b"%d" % number))
    assert fleet.counter("links_closed") == 1
    fleet.network.run(3_000)
    fleet.network.publish("a", "t", b"after", qos=1)
    fleet.network.run(2_000)
    assert fleet.network.payloads("b") == [b"true", b"after"]


# Certificates of origins.


def test_missing_certificate_is_requested_and_the_waiting_bundle_delivered(fleet):
    assert "a" not in fleet.authenticators["b"].signers.names()
    fleet.network.publish("a", CONTROL, b"up", qos=1, priority=0)
    fleet.network.run(50)
    assert fleet.authenticators["b"].signers.names() == ["a", "b"]
    assert fleet.network.payloads("b") == [b"up"]
    assert fleet.counter("tags_waiting") == 1
    fleet.network.publish("a", CONTROL, b"still", qos=1, priority=0)
    fleet.network.run(50)
    assert fleet.counter("tags_waiting") == 1


def test_waiting_bundles_are_ignored_once_their_link_is_closing(fleet):
    fleet.network.publish("a", "t", b"true", qos=1)
    fleet.network.run(200)
    signer = fleet.authenticators["a"]
    for number in range(1, 12):
        head, body = fleet.forge(fleet.newest_bundle(), b"true", signer, lane=1, sequence=number)
        fleet.send_bundle(head, body.replace(b"true", b"fake"))
    assert fleet.counter("tags_waiting") == 11
    fleet.send_control(Certificates([(each, signer.certificate(each)) for each in signer.signers]))
    assert (fleet.counter("links_closed"), fleet.counter("bad_frames")) == (1, 8)


def test_certificate_of_another_fleet_is_rejected(fleet, tmp_path):
    foreign = foreign_authenticator(tmp_path, "town", TagStrength.SIGNED)
    fleet.network.publish("a", "t", b"true", qos=1)
    fleet.network.run(200)
    fleet.send_bundle(*fleet.forge(fleet.newest_bundle(), b"forged", foreign, lane=1, sequence=1))
    (number,) = foreign.signers
    fleet.send_control(Certificates([(number, foreign.certificate(number))]))
    assert "invalid certificate" in fleet.violations()[-1]
    assert fleet.network.payloads("b") == [b"true"]


def test_unrequested_certificates_are_ignored(fleet):
    fleet.send_control(Certificates([(5, b"garbage"), (6, b"")]))
    assert not fleet.violations()
    assert fleet.authenticators["b"].signers.names() == ["b"]


def test_number_of_bundles_that_wait_for_certificates_is_limited(fleet, tmp_path):
    foreign = foreign_authenticator(tmp_path, "other", TagStrength.SIGNED)
    fleet.network.publish("a", "t", b"true", qos=1)
    fleet.network.run(200)
    for number in range(PARKED_RECORDS_MAX + 10):
        fleet.send_bundle(
            *fleet.forge(fleet.newest_bundle(), b"x", foreign, lane=1, sequence=1 + number)
        )
    assert len(fleet.mesh()._state.certificate_requests._parked) == PARKED_RECORDS_MAX
    assert fleet.network.payloads("b") == [b"true"]


@pytest.mark.parametrize("role", [Role.VIEWER, Role.OPERATOR])
def test_only_device_identity_can_sign_bundles(tmp_path, role):
    folder = FleetIdentities(tmp_path).join("v", role)
    with pytest.raises(ValueError, match=role):
        BundleAuthenticator(folder, "town", "v", frozenset, TagStrength.SIGNED, int)


# Replay.


@pytest.mark.slow_cases
@BOTH
def test_repeated_bundle_is_a_duplicate_even_after_a_restart(tmp_path, strength):
    fleet = TaggedFleet(tmp_path, strength)
    fleet.network.publish("a", "t", b"once", qos=1)
    fleet.network.run(200)
    stored = fleet.newest_bundle()
    fleet.send_bundle(stored.head, stored.body)
    fleet.network.kill("b")
    fleet.network.restart("b")
    fleet.network.run(2_000)
    fleet.send_bundle(stored.head, stored.body)
    fleet.network.run(61_000)
    fleet.send_bundle(stored.head, stored.body)
    assert fleet.network.payloads("b", rebuild=False) == [b"once"]


def heartbeat(fleet, payload, sequence):
    """Return header and body of a best-effort bundle that a creates now."""
    mesh = fleet.mesh("a")
    clock = mesh.clock(fleet.network.now_ns)
    body, _ = encode_body([Message(clock, 0, 3_000, 0, "beat", payload)])
    topics = (text_hash("beat"),)
    header = Header("a", 6, mesh.incarnation, sequence, 1, clock, 3_000, len(body), topics=topics)
    return with_tag(header, body, fleet.authenticators["a"])[1], body


@BOTH
def test_delayed_bundle_expires_by_its_origins_stamps(tmp_path, strength):
    fleet = TaggedFleet(tmp_path, strength)
    fleet.network.partition([("b", "r")])
    fleet.network.publish("a", "t", b"old", qos=1, lifetime_ms=5_000)
    fleet.network.run(100)
    stored = fleet.newest_bundle()
    body = stored.body
    fleet.network.run(70_000)
    fleet.reconnect_until_hello()
    fleet.send_bundle(*heartbeat(fleet, b"beat", 1), 3_000)
    fleet.send_bundle(stored.head, body, 5_000)
    fleet.network.run(2_000)
    assert fleet.network.payloads("b") == [b"beat"]
    assert fleet.counter("replayed") == 1
    fleet.network.publish("a", "t", b"new", qos=1, lifetime_ms=5_000)
    fleet.network.run(200)
    assert fleet.network.payloads("b") == [b"beat", b"new"]


@pytest.mark.slow_cases
@BOTH
def test_replayed_heartbeat_does_not_revive_a_dead_device_after_a_restart(tmp_path, strength):
    fleet = TaggedFleet(tmp_path, strength)
    fleet.network.publish("a", "t", b"kept", qos=1)
    head, body = heartbeat(fleet, b"beat again", 1)
    fleet.network.run(70_000)
    fleet.send_bundle(*heartbeat(fleet, b"beat", 70), 3_000)
    assert fleet.network.payloads("b") == [b"kept", b"beat"]
    fleet.network.kill("a")
    fleet.network.kill("b")
    fleet.network.restart("b")
    fleet.network.run(2_000)
    fleet.send_bundle(head, body, 3_000)
    assert fleet.network.payloads("b", rebuild=False) == [b"kept", b"beat"]
    assert fleet.counter("replayed") == 1


def test_replayed_best_effort_bundle_of_old_incarnation_is_dropped_with_a_wrong_clock(
    fleet,
):
    network = fleet.network
    network.publish("a", "t", b"kept", qos=1)
    network.run(200)
    first = fleet.newest_bundle()
    head, body = fleet.forge(first, b"early", fleet.authenticators["a"], lane=6, sequence=9)
    network.kill("a")
    network.restart("a")
    network.run(1_000)
    network.publish("a", "t", b"later", qos=1)
    network.run(1_000)
    network.set_wall_clock("b", skew_ms=-(10**9), synchronised=False)
    network.kill("b")
    network.restart("b")
    network.run(2_000)
    fleet.send_bundle(head, body)
    assert b"early" not in network.payloads("b")


@pytest.mark.slow
def test_replayed_bundle_is_history_to_a_device_without_stored_state(fleet):
    network = fleet.network
    network.publish("a", "t", b"yesterday", qos=1)
    network.run(200)
    stored = fleet.newest_bundle()
    network.kill("b")
    network.devices["b"].disk = type(network.devices["b"].disk)()
    network.devices["b"].received.clear()
    network.run(600_000)
    network.boot("b")
    fleet.reconnect_until_hello()
    fleet.send_bundle(*heartbeat(fleet, b"beat", 1), 3_000)
    fleet.send_bundle(stored.head, stored.body)
    assert network.payloads("b", rebuild=True) == [b"yesterday"]
    network.run(5_000)
    assert network.payloads("b", rebuild=False) == [b"beat"]
    network.publish("a", "t", b"news", qos=1)
    network.run(1_000)
    assert network.payloads("b", rebuild=False) == [b"beat", b"news"]


def join_with_empty_disk(network, name):
    network.kill(name, disk_lost=True)
    network.restart(name)


def publish_alone_with_old_time(fleet, *, behind_ms):
    """Boot a without a link and let it publish. Then set its clock, and let b hear it before the message arrives."""
    network = fleet.network
    network.partition([("a", "r")])
    network.set_wall_clock("a", skew_ms=-behind_ms, synchronised=False)
    network.restart("a")
    network.publish("a", "t", b"order", qos=1)
    network.run(200)
    network.set_wall_clock("a", skew_ms=0, synchronised=True)
    network.partition([("r", "b")])
    network.connect(("a", "r"))
    network.run(2_000)
    fleet.reconnect_until_hello()
    fleet.send_bundle(*heartbeat(fleet, b"beat", 1), 3_000)
    network.run(5_000)


@pytest.mark.slow
def test_new_board_delivers_message_of_a_device_whose_clock_was_set_before_it_was_heard(fleet):
    network = fleet.network
    network.kill("a")
    network.run(100_000)
    join_with_empty_disk(network, "b")
    network.run(5_000)
    publish_alone_with_old_time(fleet, behind_ms=100_000)
    assert network.payloads("b", rebuild=False) == [b"beat", b"order"]


@pytest.mark.slow
def test_new_board_delivers_message_of_a_known_device_that_has_restarted_with_an_old_time(fleet):
    network = fleet.network
    network.run(100_000)
    network.kill("b", disk_lost=True)
    network.boot("b")
    fleet.reconnect_until_hello()
    fleet.send_bundle(*heartbeat(fleet, b"earlier beat", 1), 3_000)
    network.run(5_000)
    network.kill("a")
    publish_alone_with_old_time(fleet, behind_ms=100_000)
    assert network.payloads("b", rebuild=False) == [b"earlier beat", b"beat", b"order"]


def test_bundle_stamped_after_its_certificate_expired_is_refused(fleet):
    fleet.network.publish("a", CONTROL, b"up", qos=1, priority=0)
    fleet.network.run(200)
    stored = fleet.newest_bundle(lane=1)
    late_ms = WALL_MS + (LIFE_DAYS + GRACE_DAYS + 1) * DAY_MS
    far = late_ms << 16
    fleet.identities.now_ms = late_ms
    fleet.send_bundle(
        *fleet.forge(stored, b"2040", fleet.authenticators["a"], topic=CONTROL, clock=far)
    )
    fleet.network.run(3_000)
    assert fleet.network.payloads("b") == [b"up"]
    assert fleet.mesh().statistics().refused_tags == {"its certificate had expired": 1}
    assert fleet.mesh().clock(fleet.network.now_ns) < far


# Keys that change.


def test_stored_bundles_are_tagged_again_when_the_fleet_starts_signing(tmp_path):
    fleet = TaggedFleet(tmp_path, TagStrength.MAC)
    fleet.network.partition([("a", "r")])
    fleet.network.publish("a", "t", b"under the key", qos=1)
    fleet.strength = TagStrength.SIGNED
    for name in "arb":
        fleet.network.kill(name)
        fleet.network.boot(name)
    fleet.network.connect(("r", "b"))
    fleet.network.heal()
    fleet.network.run(5_000)
    assert fleet.network.payloads("b") == [b"under the key"]
    assert not fleet.violations("r")
    assert not fleet.violations("b")


def test_stored_bundles_without_tags_are_tagged_when_the_device_gets_an_identity(tmp_path):
    fleet = FleetIdentities(tmp_path, now_ms=WALL_MS)
    for name in "ab":
        fleet.join(name)
    has_identity = False

    def make_authenticator(name):
        return fleet.seals(name, TagStrength.MAC) if has_identity else None

    network = Network("ab", [("a", "b")], make_authenticator=make_authenticator)
    network.partition([("a", "b")])
    network.publish("a", "t", b"before it had an identity", qos=1)
    network.kill("a")
    network.kill("b")
    has_identity = True
    network.boot("a")
    network.boot("b")
    network.heal()
    network.run(5_000)
    assert network.payloads("b") == [b"before it had an identity"]
    assert not network.devices["b"].violations


@pytest.mark.parametrize(
    ("origin", "is_earlier", "is_reported"),
    [("r", False, True), ("r", True, False), ("a", False, False)],
    ids=["the neighbour", "its predecessor", "another device"],
)
def test_revoked_bundle_is_dropped_and_reported_only_if_the_neighbour_has_made_it(
    fleet, origin, is_earlier, is_reported
):
    signers = fleet.authenticators[origin].signers
    revoked = {signers.get(signers.own_number).serial}
    fleet.authenticators["b"]._revoked = lambda: revoked
    peer = fleet.mesh()._state.peers["r"]
    peer.hello = replace(peer.hello, incarnation=peer.hello.incarnation + is_earlier)
    fleet.network.publish(origin, "t", b"late", qos=1, priority=0)
    fleet.network.run(500)
    assert not fleet.network.payloads("b")
    assert fleet.counter("tags_refused")
    assert bool(fleet.mesh().statistics().refused_tags) == is_reported
