"""The fleet's authority issues, renews and revokes certificates, and protects its files."""

import base64
import contextlib
import datetime as dt
import errno
import json
import os
import stat
import subprocess

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa

from flockmq_broker.base.errors import AuthorityUnusable, SecretUnusable
from flockmq_broker.mqtt.limits import MESSAGE_BYTES_MAX
from flockmq_broker.security.authority.certificate_authority import LISTED_MAX, Authority
from flockmq_broker.security.identity import certificates
from flockmq_broker.security.identity.limits import DAY_MS, GRACE_DAYS, LIFE_DAYS
from flockmq_broker.security.identity.member import InvalidCertificateError, Role, WallClockReading
from flockmq_broker.security.signing.signers import Signers
from flockmq_broker.security.trust import Trust
from flockmq_broker.services.credentials import pem_payload
from tests.broker.security.identity.fleet import T_MS, FleetIdentities

YEAR_MS = 365 * DAY_MS


def issue(authority, name, now_ms=T_MS, **options):
    key = certificates.make_key().public_key()
    return authority.issue(name, Role.DEVICE, key, now_ms, **options)


@pytest.fixture
def fleet(tmp_path):
    return FleetIdentities(tmp_path)


def test_only_the_owner_can_read_the_authority_s_secrets(fleet):
    modes = {p.name: stat.S_IMODE(p.stat().st_mode) for p in fleet.authority.iterdir()}
    secret = {"ca.key": 0o600, "book.json": 0o600, "lock": 0o600}
    assert modes == secret | {"ca.pem": 0o644, ".gitignore": 0o644}
    assert stat.S_IMODE(fleet.authority.stat().st_mode) == 0o700
    member = fleet.join("lot-1")
    assert stat.S_IMODE((member / "own.key").stat().st_mode) == 0o600


def test_key_that_other_users_can_read_is_refused(fleet):
    (fleet.authority / "ca.key").chmod(0o640)
    with (
        pytest.raises(SecretUnusable, match=r"has mode 0640.*chmod 600"),
        Authority.at(fleet.authority, T_MS),
    ):
        pass


def test_existing_authority_is_not_replaced(fleet):
    before = (fleet.authority / "ca.key").read_bytes()
    with pytest.raises(AuthorityUnusable, match="already contains an authority"):
        Authority.create(fleet.authority, "town", T_MS)
    assert (fleet.authority / "ca.key").read_bytes() == before


def test_authority_is_locked_for_other_processes(fleet):
    with (
        Authority.at(fleet.authority, T_MS),
        pytest.raises(AuthorityUnusable, match="another process uses"),
        Authority.at(fleet.authority, T_MS),
    ):
        pass


def test_damaged_record_is_reported(fleet):
    (fleet.authority / "book.json").write_text("{")
    with pytest.raises(AuthorityUnusable, match="damaged"), Authority.at(fleet.authority, T_MS):
        pass


@pytest.mark.parametrize("name", ["", "Lot", "lot/1", "lot\0", "x" * 33])
def test_invalid_names_are_refused(fleet, name):
    with Authority.at(fleet.authority, T_MS) as authority, pytest.raises(AuthorityUnusable):
        issue(authority, name)


def test_name_belongs_to_one_member_at_a_time(fleet):
    with Authority.at(fleet.authority, T_MS) as authority:
        issue(authority, "lot-1")
        with pytest.raises(AuthorityUnusable, match="already has a certificate"):
            issue(authority, "lot-1")
        authority.revoke("lot-1", T_MS)
        issue(authority, "lot-1")


class FullDisk:
    """Replaces `os.fsync`, and fails for the file with this number as if the disk were full."""

    def __init__(self, full_at):
        self.full_at = full_at
        self.writes = 0
        self._fsync = os.fsync

    def fsync(self, descriptor):
        if not stat.S_ISDIR(os.fstat(descriptor).st_mode):
            self.writes += 1
            if self.writes == self.full_at:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._fsync(descriptor)


def test_full_disk_leaves_no_partial_identity(fleet, tmp_path, monkeypatch):
    folder = tmp_path / "identity-lot-1"
    kept = sorted(fleet.authority.iterdir())
    for full_at in range(1, 100):
        disk = FullDisk(full_at)
        monkeypatch.setattr(os, "fsync", disk.fsync)
        with Authority.at(fleet.authority, T_MS) as authority, contextlib.suppress(SecretUnusable):
            authority.create_identity_folder(folder, "lot-1", Role.DEVICE, T_MS)
            break
        assert not folder.exists()
        assert sorted(fleet.authority.iterdir()) == kept
    assert full_at > 7, "the record twice, .gitignore, key, two certificates, fleet key"
    assert sorted(path.name for path in folder.iterdir()) == [
        ".gitignore",
        "ca.pem",
        "fleet-key.pem",
        "own.key",
        "own.pem",
    ]


def test_failed_issue_keeps_files_that_existed(fleet, monkeypatch):
    """An identity in the authority's own folder shares its ca.pem."""

    def files():
        return {p: p.read_bytes() for p in fleet.authority.iterdir() if p.name != "book.json"}

    before = files()
    for full_at in range(1, 100):
        monkeypatch.setattr(os, "fsync", FullDisk(full_at).fsync)
        with Authority.at(fleet.authority, T_MS) as authority, contextlib.suppress(SecretUnusable):
            authority.create_identity_folder(fleet.authority, "lot-1", Role.DEVICE, T_MS)
            break
        assert files() == before
    assert full_at > 5


def test_name_is_free_again_after_the_grace_period(fleet):
    end_ms = T_MS + (LIFE_DAYS + GRACE_DAYS) * DAY_MS
    with Authority.at(fleet.authority, T_MS) as authority:
        issue(authority, "lot-1")
        with pytest.raises(AuthorityUnusable):
            issue(authority, "lot-1", end_ms - 1)
        issue(authority, "lot-1", end_ms + 1)


def test_member_whose_certificate_ended_long_ago_can_be_renewed_by_name(fleet):
    """That is what its commands advise, and how a fleet returns that has died of short certificates."""
    with Authority.at(fleet.authority, T_MS) as authority:
        issue(authority, "lot-1", days=60)
        assert not authority.members(T_MS + YEAR_MS)
        renewed = authority.renew("lot-1", T_MS + YEAR_MS)
        assert authority.members(T_MS + YEAR_MS) == [renewed]


def test_renewal_keeps_key_role_and_hosts(fleet):
    with Authority.at(fleet.authority, T_MS) as authority:
        first = issue(authority, "lot-1", hosts=["192.0.2.7", "lot.example"])
        second = authority.renew("lot-1", T_MS + DAY_MS)
        assert authority.members(T_MS) == [second]
    keys, names = zip(
        *(certificates.public_key_of(i.pem.encode()) for i in (first, second)), strict=True
    )
    assert keys[0] == keys[1]
    assert names[0] == names[1]
    assert second.not_after_ms == first.not_after_ms + DAY_MS
    assert second.serial != first.serial


def test_certificate_is_due_for_renewal_after_half_of_its_life(fleet):
    with Authority.at(fleet.authority, T_MS) as authority:
        for name, days in (("lot-1", LIFE_DAYS), ("lot-2", 30)):
            issued = issue(authority, name, days=days)
            due_ms = issued.not_after_ms - days * DAY_MS // 2
            assert not issued.due(due_ms)
            assert issued.due(due_ms + 1)


def test_short_certificate_stays_short_when_it_is_renewed(fleet):
    with Authority.at(fleet.authority, T_MS) as authority:
        issue(authority, "lot-1", days=30)
        first = authority.renew("lot-1", T_MS)
        longer = authority.renew("lot-1", T_MS, days=90)
        assert first.not_after_ms == T_MS + 30 * DAY_MS
        assert longer.not_after_ms == authority.renew("lot-1", T_MS).not_after_ms
        assert longer.not_after_ms == T_MS + 90 * DAY_MS


def test_fleet_of_an_earlier_release_gets_long_certificates_at_its_next_renewal(fleet):
    """It had 60 days for all members, and ten years for the authority."""
    with Authority.at(fleet.authority, T_MS) as authority:
        issue(authority, "lot-1", days=60)
    path = fleet.authority / "book.json"
    book = json.loads(path.read_bytes())
    for issued in book["issued"]:
        del issued["days"]
    path.write_text(json.dumps(book))
    with Authority.at(fleet.authority, T_MS) as authority:
        (member,) = authority.members(T_MS)
        assert member.due(T_MS)
        assert authority.renew("lot-1", T_MS).not_after_ms == T_MS + LIFE_DAYS * DAY_MS


def test_authority_outlives_its_members_and_keeps_its_key(fleet):
    before = (fleet.authority / "ca.pem").read_bytes()
    folder = fleet.join("lot-1")
    assert (fleet.authority / "ca.pem").read_bytes() == before
    later_ms = T_MS + 12 * YEAR_MS
    with Authority.at(fleet.authority, later_ms, confirmed=True) as authority:
        issued = issue(authority, "lot-2", later_ms)
        renewed = x509.load_pem_x509_certificate(authority.pem)
        assert renewed.not_valid_after_utc.timestamp() * 1000 > issued.not_after_ms
    trust = Trust(folder, lambda: WallClockReading(T_MS, synchronised=True))
    assert trust.verify_member(issued.pem.encode()).identity.name == "lot-2"
    assert trust.adopt_authority((fleet.authority / "ca.pem").read_bytes())
    assert not trust.adopt_authority(before)
    with pytest.raises(InvalidCertificateError):
        trust.adopt_authority(issued.pem.encode())
    assert trust.verify_member(issued.pem.encode()).identity.name == "lot-2"


def test_revoking_covers_all_certificates_of_a_member(fleet):
    with Authority.at(fleet.authority, T_MS) as authority:
        serials = {int(issue(authority, "lot-1").serial, 16)}
        serials.add(int(authority.renew("lot-1", T_MS).serial, 16))
        issue(authority, "lot-2")
        assert authority.revoke("lot-1", T_MS) == 2
    with Authority.at(fleet.authority, T_MS) as authority:
        pem = authority.revocation_list(T_MS)
        assert certificates.read_revocation_list(pem, authority.pem) == (1, serials)
        for change in (authority.revoke, authority.renew):
            with pytest.raises(AuthorityUnusable, match="members with one: lot-2"):
                change("lot-1", T_MS)


def revoked_in(authority):
    return certificates.read_revocation_list(authority.revocation_list(T_MS), authority.pem)[1]


def test_wrong_clock_loses_no_certificate_and_no_revocation(fleet):
    """It may be too little ahead to be noticed, or confirmed by mistake."""
    with Authority.at(fleet.authority, T_MS) as authority:
        gone = int(issue(authority, "gone").serial, 16)
        authority.revoke("gone", T_MS)
        issue(authority, "lot-1")
        for wrong_ms in (T_MS + 50 * YEAR_MS, 0):
            authority.rotate_key(wrong_ms)
    with Authority.at(fleet.authority, T_MS) as authority:
        assert revoked_in(authority) == {gone}
        assert [member.name for member in authority.members(T_MS)] == ["lot-1"]


def test_certificate_can_be_revoked_long_after_it_expired(fleet):
    """A stolen key of an operator could sign a model version with an earlier date."""
    with Authority.at(fleet.authority, T_MS) as authority:
        desk = int(issue(authority, "desk").serial, 16)
        authority.rotate_key(T_MS + YEAR_MS)
        assert authority.revoke("desk", T_MS + YEAR_MS) == 1
        assert revoked_in(authority) == {desk}


def test_full_record_drops_what_expired_longest_ago(fleet, monkeypatch):
    monkeypatch.setattr(
        "flockmq_broker.security.authority.certificate_authority.CERTIFICATES_MAX", 3
    )
    later_ms = T_MS + (60 + GRACE_DAYS) * DAY_MS + 1
    with Authority.at(fleet.authority, T_MS) as authority:
        serials = []
        for name, days in (("lot-1", 60), ("lot-2", 59), ("lot-3", 61)):
            serials.append(int(issue(authority, name, days=days).serial, 16))
            authority.revoke(name, T_MS)
        issue(authority, "lot-4", later_ms)
        assert revoked_in(authority) == {serials[0], serials[2]}
        issue(authority, "lot-5", later_ms)
        assert revoked_in(authority) == {serials[2]}
        with pytest.raises(AuthorityUnusable, match="at most 3"):
            issue(authority, "lot-6", later_ms)


def test_full_record_drops_revoked_certificates_last(fleet, monkeypatch):
    monkeypatch.setattr(
        "flockmq_broker.security.authority.certificate_authority.CERTIFICATES_MAX", 2
    )
    with Authority.at(fleet.authority, T_MS) as authority:
        gone = int(issue(authority, "gone", days=1).serial, 16)
        authority.revoke("gone", T_MS)
        issue(authority, "lot-1", days=2)
        issue(authority, "lot-2", T_MS + (2 + GRACE_DAYS) * DAY_MS + 1)
        assert revoked_in(authority) == {gone}


@pytest.fixture
def unsynchronised(monkeypatch):
    monkeypatch.setattr("flockmq_broker.security.authority.registry.is_synchronised", lambda: False)


@pytest.mark.parametrize(
    "wrong_ms", [DAY_MS, T_MS - 2 * DAY_MS, T_MS + 91 * DAY_MS, T_MS + YEAR_MS]
)
def test_implausible_clock_is_refused_until_it_is_confirmed(fleet, wrong_ms, unsynchronised):
    fleet.join("lot-1")
    with (
        pytest.raises(AuthorityUnusable, match=r"clock shows .* last changed on 2030-03-17 .*"),
        Authority.at(fleet.authority, wrong_ms),
    ):
        pass
    with Authority.at(fleet.authority, wrong_ms, confirmed=True) as authority:
        authority.save(wrong_ms)
    with Authority.at(fleet.authority, wrong_ms + DAY_MS) as authority:
        assert authority.fleet == "town"


def test_plausible_clocks_are_accepted(fleet):
    for now_ms in (T_MS - DAY_MS, T_MS + 90 * DAY_MS):
        with Authority.at(fleet.authority, now_ms):
            pass


def test_long_pause_is_plausible_if_the_clock_is_synchronised(fleet, monkeypatch):
    monkeypatch.setattr("flockmq_broker.security.authority.registry.is_synchronised", lambda: True)
    with Authority.at(fleet.authority, T_MS + 5 * YEAR_MS) as authority:
        issue(authority, "lot-1", T_MS + 5 * YEAR_MS)
    with (
        pytest.raises(AuthorityUnusable, match="clock shows"),
        Authority.at(fleet.authority, T_MS),
    ):
        pass


def test_clock_is_compared_with_the_record_of_an_earlier_release(fleet, unsynchronised):
    fleet.join("lot-1")
    path = fleet.authority / "book.json"
    book = json.loads(path.read_bytes())
    del book["changed_ms"]
    path.write_text(json.dumps(book))
    with (
        pytest.raises(AuthorityUnusable, match="last changed on 2030-03-17"),
        Authority.at(fleet.authority, T_MS + YEAR_MS),
    ):
        pass


def test_revocation_list_of_another_authority_is_refused(fleet, tmp_path):
    (tmp_path / "other").mkdir()
    other = FleetIdentities(tmp_path / "other")
    other.join("lot-1")
    forged = other.revoke("lot-1")
    ca_pem = (fleet.authority / "ca.pem").read_bytes()
    with pytest.raises(InvalidCertificateError, match="did not sign"):
        certificates.read_revocation_list(forged, ca_pem)
    with pytest.raises(InvalidCertificateError, match="not a revocation list"):
        certificates.read_revocation_list(b"nonsense", ca_pem)


def test_number_of_certificates_is_limited(fleet, monkeypatch):
    monkeypatch.setattr(
        "flockmq_broker.security.authority.certificate_authority.CERTIFICATES_MAX", 2
    )
    with Authority.at(fleet.authority, T_MS) as authority:
        issue(authority, "lot-1")
        issue(authority, "lot-2")
        with pytest.raises(AuthorityUnusable, match="at most 2"):
            issue(authority, "lot-3")
    with Authority.at(fleet.authority, T_MS) as authority:
        assert len(authority.members(T_MS)) == 2


def test_a_thousand_devices_can_be_renewed(fleet):
    """The record keeps the earlier certificates, which are still valid, so that they can be revoked."""
    with Authority.at(fleet.authority, T_MS) as authority:
        issue(authority, "lot-0")
    path = fleet.authority / "book.json"
    book = json.loads(path.read_bytes())
    (issued,) = book["issued"]
    certificates_each = -(-(LIFE_DAYS + GRACE_DAYS) // (LIFE_DAYS // 2))
    others = [issued | {"name": f"lot-{n}", "pem": ""} for n in range(1, 1_000)]
    book["issued"] = [issued, *others] * certificates_each
    path.write_text(json.dumps(book))
    with Authority.at(fleet.authority, T_MS) as authority:
        assert authority.renew("lot-0", T_MS + 1).name == "lot-0"
        with pytest.raises(AuthorityUnusable, match="1000 members"):
            issue(authority, "one-too-many")


@pytest.mark.slow
def test_revocation_list_of_the_whole_record_fits_in_a_message(fleet):
    key = certificates.read_key((fleet.authority / "ca.key").read_bytes())
    ca = x509.load_pem_x509_certificate((fleet.authority / "ca.pem").read_bytes())
    serials = [(2**158 + number, T_MS) for number in range(LISTED_MAX)]
    found = certificates.make_revocation_list(certificates.Issuer(key, ca), 1, serials, T_MS)
    assert len(pem_payload(found)) <= MESSAGE_BYTES_MAX


def test_certificate_request_contains_the_key():
    key = certificates.make_key()
    pem = certificates.make_request(key)
    assert certificates.read_request(pem) == key.public_key()
    with pytest.raises(InvalidCertificateError):
        certificates.read_request(b"nonsense")


def to_pem(kind, data):
    return b"-----BEGIN %b-----\n%b-----END %b-----\n" % (kind, base64.encodebytes(data), kind)


def to_der(pem):
    return base64.b64decode(b"".join(pem.splitlines()[1:-1]))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Parsed a serial number")
@pytest.mark.parametrize("what", ["certificate", "request", "list"])
def test_any_altered_byte_raises_certificate_invalid(fleet, what):
    """The library raises other errors for an unknown version, algorithm or name.

    A few altered bytes are accepted, since a signature can be padded in two ways; then the result is the same.
    """
    own = (fleet.join("lot-1") / "own.pem").read_bytes()
    ca_pem = (fleet.authority / "ca.pem").read_bytes()
    data, read = {
        "certificate": (to_der(own), lambda data: certificates.verify_member(data, ca_pem)),
        "request": (
            to_der(certificates.make_request(certificates.make_key())),
            lambda data: certificates.read_request(to_pem(b"CERTIFICATE REQUEST", data)),
        ),
        "list": (
            to_der(fleet.revoke("lot-1")),
            lambda data: certificates.read_revocation_list(to_pem(b"X509 CRL", data), ca_pem),
        ),
    }[what]
    expected = read(data)
    for at, right in enumerate(data):
        for wrong in {10, 255, right ^ 1} - {right}:
            with contextlib.suppress(InvalidCertificateError):
                assert read(data[:at] + bytes([wrong]) + data[at + 1 :]) == expected


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Parsed a serial number")
def test_altered_certificate_of_a_signer_is_refused(fleet):
    """Any device can publish one for another device, and it is parsed before it is verified."""
    own, other = fleet.join("lot-1"), fleet.join("lot-2")
    signers = Signers(own, "town")
    signers.add(to_der((other / "own.pem").read_bytes()))
    data = to_der(fleet.renew("lot-2", T_MS + DAY_MS))
    altered = (
        data[:at] + bytes([wrong]) + data[at + 1 :]
        for at, right in enumerate(data)
        for wrong in {0, 1, 255, right ^ 1} - {right}
    )
    for pem in [certificate_of_rsa(), *(to_pem(b"CERTIFICATE", one) for one in altered)]:
        with contextlib.suppress(InvalidCertificateError):
            signers.renew(pem)
    assert signers.names() == ["lot-1", "lot-2"]
    assert signers.renew(to_pem(b"CERTIFICATE", data))


def certificate_of_rsa():
    key, no_name = rsa.generate_private_key(65_537, 2_048), x509.Name([])
    begin = dt.datetime(2030, 1, 1, tzinfo=dt.UTC)
    names = x509.SubjectAlternativeName([x509.DNSName("lot-2")])
    builder = x509.CertificateBuilder(no_name, no_name, key.public_key(), 1, begin, begin)
    builder = builder.add_extension(names, critical=False)
    return builder.sign(key, hashes.SHA256()).public_bytes(certificates.PEM)


@pytest.mark.slow
def test_openssl_accepts_certificates(fleet):
    """OpenSSL's own program agrees on chain, purpose, names and role."""
    member = fleet.join("lot-1")
    command = [
        "openssl", "verify", "-attime", str(T_MS // 1000), "-x509_strict", "-purpose", "sslserver",
        "-verify_ip", "127.0.0.1", "-CAfile", str(member / "ca.pem"), str(member / "own.pem"),
    ]  # fmt: skip
    subprocess.run(command, check=True, capture_output=True)
    command = ["openssl", "x509", "-noout", "-text", "-in", str(member / "own.pem")]
    shown = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    assert "URI:spiffe://town/device/lot-1" in shown
    assert "OU=device" in shown.replace(" ", "")
    viewer = fleet.join("screen", Role.VIEWER)
    command = [
        "openssl", "verify", "-attime", str(T_MS // 1000), "-purpose", "sslserver",
        "-CAfile", str(viewer / "ca.pem"), str(viewer / "own.pem"),
    ]  # fmt: skip
    refused = subprocess.run(command, check=False, capture_output=True, text=True)
    assert refused.returncode == 2
    assert "certificate purpose" in (refused.stderr + refused.stdout).lower()
