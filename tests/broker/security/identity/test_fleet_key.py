"""The keys that all devices of a fleet share: how they are distributed and replaced, and which tags are valid."""

import asyncio
import contextlib
import itertools
import json
import stat

import pytest

from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.mesh.wire.bundle import Header
from flockmq_broker.mesh.wire.tags import covered_bytes, with_tag
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.security.authority.certificate_authority import Authority
from flockmq_broker.security.identity import certificates
from flockmq_broker.security.identity.folder import FLEET_KEY_FILE
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.identity.member import InvalidCertificateError, Role
from flockmq_broker.security.signing.fleet_key import (
    KEY_DAYS,
    OVERLAP_MS,
    make_notice,
    new_key,
    read_notice,
)
from flockmq_broker.security.signing.strength import TagStrength
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.services.credentials import CredentialUpdater, pem_payload
from flockmq_broker.storage.store.state_store import Store
from flockmq_broker.topics.topic_names import fleet_key_topic
from tests.broker.node.fleet import established
from tests.broker.security.identity.fleet import T_MS, FleetIdentities
from tests.support.waiting import until

TOPIC = fleet_key_topic(site="home", fleet="town")


@pytest.fixture
def fleet(tmp_path):
    return FleetIdentities(tmp_path)


def rotate_key(fleet, now_ms=T_MS):
    """Replace the fleet key, and return the notice."""
    with Authority.at(fleet.authority, T_MS) as authority:
        authority.rotate_key(now_ms)
        return authority.fleet_key_notice(now_ms)


def seals(fleet, name, strength=TagStrength.MAC):
    return fleet.trust(name).seals(strength)


def bundle(by, at_ms=T_MS, lane=5):
    """Return a bundle with a tag made by `by`, as `check_tag` takes it."""
    header = Header("a", lane, 1, 1, 1, at_ms << 16, 0, 4)
    header, head = with_tag(header, b"body", by)
    return header, covered_bytes(header, head), b"body"


# Notices.


def test_only_named_devices_can_read_a_notice():
    authority, a, b, c = (certificates.make_key() for _ in range(4))
    keys = [new_key(1, 5), new_key(2, 9)]
    devices = {"a": a.public_key(), "b": b.public_key()}
    pem = make_notice(authority, "town", 7, keys, devices, whole=True)
    for name, key in (("a", a), ("b", b)):
        assert read_notice(pem, authority.public_key(), "town", name, key) == (7, True, tuple(keys))
    assert read_notice(pem, authority.public_key(), "town", "c", c).keys == ()
    for name, key, by, fleet, reason in (
        ("a", c, authority, "town", "cannot be decrypted"),
        ("a", b, authority, "town", "cannot be decrypted"),
        ("a", a, c, "town", "has not signed"),
        ("a", a, authority, "city", "for fleet town"),
    ):
        with pytest.raises(InvalidCertificateError, match=reason):
            read_notice(pem, by.public_key(), fleet, name, key)
    assert not [key for key in keys if key.secret in pem]


@pytest.mark.parametrize(
    "bad", [b"", b"\xff", b"-----BEGIN FLOCKMQ FLEET KEY-----\nAAAA\n-----END FLOCKMQ FLEET KEY-----", b"x" * 300_000]
)  # fmt: skip
def test_malformed_notice_is_refused(bad):
    key = certificates.make_key()
    with pytest.raises(InvalidCertificateError):
        read_notice(bad, key.public_key(), "town", "a", key)


@pytest.mark.slow
def test_notice_for_a_thousand_devices_fits_in_one_message():
    authority = certificates.make_key()
    public_key = authority.public_key()
    devices = {f"{number:032}": public_key for number in range(1000)}
    pem = make_notice(authority, "town", 1, [new_key(n, 0) for n in range(3)], devices, whole=True)
    assert len(pem_payload(pem)) < 256 * 1024
    assert len(read_notice(pem, public_key, "town", f"{7:032}", authority).keys) == 3


@pytest.mark.slow
def test_only_devices_that_are_not_revoked_get_the_key(fleet):
    fleet.join("a")
    fleet.join("b")
    fleet.join("desk", Role.VIEWER)
    assert not (fleet.directory / "desk" / FLEET_KEY_FILE).exists()
    assert stat.S_IMODE((fleet.directory / "a" / FLEET_KEY_FILE).stat().st_mode) == 0o600
    a, b = seals(fleet, "a"), seals(fleet, "b")
    assert a.statistics().fleet_key == b.statistics().fleet_key == 1
    fleet.revoke("b")
    with Authority.at(fleet.authority, T_MS) as authority:
        pem = authority.fleet_key_notice(T_MS)
        assert pem == authority.fleet_key_notice(T_MS + 5), "notices with the same number are equal"
        assert not authority.key_due(T_MS + DAY_MS)
        assert authority.key_due(T_MS + KEY_DAYS * DAY_MS)
        assert authority.key_due(T_MS - KEY_DAYS * DAY_MS), "a clock that was ahead made it"
    assert a.adopt_key(pem)
    assert a.statistics().fleet_key == 2
    with pytest.raises(InvalidCertificateError, match="no key for b"):
        b.adopt_key(pem)
    assert "fleet key is not known" in b.check_tag(*bundle(a)).reason
    assert seals(fleet, "a").statistics().fleet_key == 2, "after a restart"


def test_older_notice_changes_nothing(fleet):
    a = seals(fleet, "a")
    old, new = rotate_key(fleet), rotate_key(fleet)
    assert a.adopt_key(new)
    assert not a.adopt_key(old)
    assert a.statistics().fleet_key == 3


def test_key_that_could_not_be_stored_is_used_and_stored_later(fleet, monkeypatch):
    def full(*_, **__):
        raise SecretUnusable("No space left on device")

    a = seals(fleet, "a")
    pem = rotate_key(fleet)
    with monkeypatch.context() as patch:
        patch.setattr("flockmq_broker.base.files.state_file.write_file", full)
        for _ in range(2):
            with pytest.raises(SecretUnusable):
                a.adopt_key(pem)
    assert a.statistics().fleet_key == 2
    assert a.adopt_key(pem)
    assert not a.adopt_key(pem)
    assert seals(fleet, "a").statistics().fleet_key == 2


def test_revocations_that_could_not_be_stored_apply_and_are_stored_later(fleet, monkeypatch):
    def full(*_, **__):
        raise SecretUnusable("No space left on device")

    fleet.join("b")
    trust = fleet.trust("a")
    pem = fleet.revoke("b")
    with monkeypatch.context() as patch:
        patch.setattr("flockmq_broker.security.identity.revocations.write_file", full)
        for _ in range(2):
            with pytest.raises(SecretUnusable):
                trust.adopt_revocations(pem)
    assert trust.statistics().revoked == 1
    assert trust.adopt_revocations(pem)
    assert not trust.adopt_revocations(pem)
    assert fleet.trust("a").statistics().revoked == 1


def test_fleet_key_is_stored_only_in_the_authority_s_record(fleet, capsys):
    fleet.join("a")
    book = json.loads((fleet.authority / "book.json").read_bytes())
    (key,) = book["keys"]
    assert stat.S_IMODE((fleet.authority / "book.json").stat().st_mode) == 0o600
    files = [path for path in fleet.directory.rglob("*") if path.is_file()]
    holders = [path.name for path in files if key["secret"].encode() in path.read_bytes()]
    assert holders == ["book.json"]
    assert key["secret"] not in str(capsys.readouterr())


# Which tags are valid.


def test_previous_key_is_valid_until_the_overlap_ends(fleet):
    fleet.join("b")
    a, b = seals(fleet, "a"), seals(fleet, "b")
    rotated_ms = T_MS + DAY_MS
    b.adopt_key(rotate_key(fleet, rotated_ms))
    assert b.check_tag(*bundle(a, T_MS)) is None
    assert b.check_tag(*bundle(a, rotated_ms + OVERLAP_MS - 1)) is None
    late = bundle(a, rotated_ms + OVERLAP_MS)
    assert b.check_tag(*late) is None, "a stamp ahead does not prove that the overlap has ended"
    fleet.now_ms = rotated_ms + OVERLAP_MS
    assert b.check_tag(*bundle(a, rotated_ms + OVERLAP_MS - 1)) is None, "it was made before"
    fault = b.check_tag(*late)
    assert "had been replaced" in fault.reason
    assert not fault.blamed
    assert "fleet key is not known" in a.check_tag(*bundle(b, rotated_ms)).reason


def test_device_without_a_fleet_key_signs_its_bundles(fleet):
    folder = fleet.join("a")
    fleet.join("b")
    (folder / FLEET_KEY_FILE).unlink()
    a, b = seals(fleet, "a"), seals(fleet, "b")
    header, covered, body = bundle(a)
    assert header.tag_kind == 2
    fault = b.check_tag(header, covered, body)
    assert b.add_certificate(a.certificate(fault.signer)) == fault.signer
    assert b.check_tag(header, covered, body) is None


@pytest.mark.parametrize("damage", [b"", b"-----BEGIN FLOCKMQ FLEET KEY-----\nAAAA\n"])
def test_damaged_fleet_key_is_kept_and_the_device_starts_without_it(fleet, damage, caplog):
    folder = fleet.join("a")
    (folder / FLEET_KEY_FILE).write_bytes(damage)
    header, _, _ = bundle(seals(fleet, "a"))
    assert header.tag_kind == 2
    assert (folder / f"{FLEET_KEY_FILE}.damaged-1").read_bytes() == damage
    assert f"{FLEET_KEY_FILE} is damaged" in caplog.text


@pytest.mark.slow
def test_signature_is_valid_if_the_certificate_was_at_its_stamp(fleet):
    for name in ("a", "b"):
        fleet.join(name, days=60)
    a, b = seals(fleet, "a", TagStrength.SIGNED), seals(fleet, "b", TagStrength.SIGNED)
    (number,) = a.signers
    b.add_certificate(a.certificate(number))
    end_ms = fleet.trust("a").certificate.not_after_ms + 30 * DAY_MS
    assert b.check_tag(*bundle(a, 1)) is None, "a device whose clock starts in 1970"
    assert b.check_tag(*bundle(a, end_ms - 1)) is None, "in the grace period"
    late = bundle(a, end_ms)
    assert b.check_tag(*late) is None, (
        "a stamp ahead does not prove that the certificate has expired"
    )
    fleet.now_ms = end_ms
    assert b.check_tag(*bundle(a, end_ms - 1)) is None, "it was made before"
    assert b.check_tag(*late).signer == number, "there may be a newer certificate"
    assert b.add_certificate(a.certificate(number)) == number
    assert "had expired" in b.check_tag(*late).reason
    pem = fleet.renew("a", T_MS + 50 * DAY_MS)
    assert b.signers.renew(pem)
    assert b.check_tag(*late) is None
    assert b.check_tag(*bundle(a, T_MS)) is None, "a bundle from before the renewal"


def test_signature_of_a_revoked_device_is_never_valid(fleet):
    fleet.join("b")
    a, trust = seals(fleet, "a", TagStrength.SIGNED), fleet.trust("b")
    b = trust.seals(TagStrength.SIGNED)
    (number,) = a.signers
    b.add_certificate(a.certificate(number))
    assert b.check_tag(*bundle(a)) is None
    trust.adopt_revocations(fleet.revoke("a"))
    fault = b.check_tag(*bundle(a, T_MS - DAY_MS))
    assert "revoked" in fault.reason
    assert not fault.blamed, "the neighbour may not know of the revocation yet"


@pytest.mark.slow
def test_revoked_device_cannot_use_the_key_that_it_still_has(fleet):
    """A hub has no certificates to check, so it could come in there. Its successor may use the name."""
    fleet.join("b")
    a, trust = seals(fleet, "a"), fleet.trust("b")
    b = trust.seals(TagStrength.MAC)
    b.add_certificate(a.certificate(a.signers.own_number))
    assert b.check_tag(*bundle(a)) is None
    trust.adopt_revocations(fleet.revoke("a"))
    assert b.revoked_devices() == {"a"}
    assert "revoked" in b.check_tag(*bundle(a)).reason
    (fleet.directory / "a").rename(fleet.directory / "stolen")
    successor = seals(fleet, "a")
    b.add_certificate(successor.certificate(successor.signers.own_number))
    assert b.revoked_devices() == set()


# On real nodes.


class Member:
    """A node with its `Trust`, tags and `CredentialUpdater`."""

    def __init__(self, fleet, name, directory):
        self.tls = fleet.tls(name)
        self.seals = self.tls.trust.seals(TagStrength.MAC)
        self.tls = self.tls._replace(seals=self.seals)
        self.name, self.directory, self.payloads = name, directory, []

    async def start(self):
        store = Store(self.directory / f"{self.name}.state")
        self.node = BrokerNode(self.name, store, port=0, tls=self.tls, seed=1)
        self.node.subscribe(lambda batch: self.payloads.extend(m.payload for m in batch))
        credentials = CredentialUpdater(self.node, self.tls.trust, "home", self.seals)
        await self.node.start()
        self.task = asyncio.ensure_future(credentials.run())

    async def stop(self):
        self.task.cancel()
        await asyncio.gather(self.task, return_exceptions=True)
        await self.node.stop()

    def counters(self):
        return self.node.statistics().mesh.counters


@contextlib.asynccontextmanager
async def running_chain(*members):
    """Run members, each linked to the next."""
    try:
        for member in members:
            await member.start()
        for one, other in itertools.pairwise(members):
            one.node.dial(Neighbour(other.name, "127.0.0.1", other.node.link_port))
            await until(lambda one=one, other=other: other.name in established(one.node), "a link")
        yield
    finally:
        for member in members:
            await member.stop()


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_relay_forwards_tagged_bundles_and_a_new_key(fleet, tmp_path):
    a, r, b = (Member(fleet, name, tmp_path) for name in "arb")
    pem = rotate_key(fleet)
    messages = {
        "flock/v1/home/status/a": b'{"incarnation":1,"refutation":0}',
        "flock/v1/home/heartbeat/a": b"{}",
        "any/topic": b"kept",
    }

    async with running_chain(a, r, b):
        for topic, payload in messages.items():
            await a.node.publish(topic, payload, qos=1)
        await until(lambda: {*messages.values()} <= {*b.payloads}, "all messages")
        assert b.seals.signers.names() == ["a", "b"]
        await r.node.publish(TOPIC, pem_payload(pem))
        await until(lambda: all(m.seals.statistics().fleet_key == 2 for m in (a, r, b)), "keys")
        await a.node.publish("any/topic", b"under the new key", qos=1)
        await until(lambda: b"under the new key" in b.payloads, "the message")
        for member in (a, r, b):
            assert not member.counters().get("tags_refused")
            assert not member.counters().get("bad_frames")


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_newest_key_notice_is_published_again(fleet, tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_broker.services.credentials.CHECK_S", 0.01)
    a, b = Member(fleet, "a", tmp_path), Member(fleet, "b", tmp_path)
    first, second = rotate_key(fleet), rotate_key(fleet)

    async with running_chain(a, b):
        await a.node.publish(TOPIC, pem_payload(second))
        await until(lambda: b.seals.statistics().fleet_key == 3, "the key")
        for payload in (pem_payload(first), b"nonsense", b""):
            await b.node.publish(TOPIC, payload)
            await until(lambda: a.node.retained_value(TOPIC) == pem_payload(second), "the newest")
        assert a.seals.statistics().fleet_key == b.seals.statistics().fleet_key == 3


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_device_without_tags_is_disconnected_with_a_reason(fleet, tmp_path):
    a, b = Member(fleet, "a", tmp_path), Member(fleet, "b", tmp_path)
    a.tls = a.tls._replace(seals=None)

    async with running_chain(a, b):
        for number in range(20):
            await a.node.publish("any/topic", b"%d" % number, qos=1)
        await until(lambda: b.node.statistics().closed_links, "the link to end")
        assert "has no tag" in b.node.statistics().closed_links["a"]
        assert not [payload for payload in b.payloads if payload.isdigit()]
