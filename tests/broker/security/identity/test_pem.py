"""Certificates and keys are read as other programs save them."""

import pytest

from flockmq_broker.base.errors import IdentityUnusable
from flockmq_broker.security.identity.certificates import key_bytes, make_key, read_key
from flockmq_broker.security.identity.member import InvalidCertificateError
from flockmq_broker.security.identity.pem import (
    CERTIFICATE,
    PRIVATE_KEY,
    pem_blocks,
    read_authority,
    read_pem,
)
from flockmq_broker.security.signing.strength import TagStrength
from tests.broker.security.identity.fleet import FleetIdentities

ABOVE = b"Bag Attributes\n    friendlyName: lot-1\n"
SAVED = {
    "text above": lambda pem: ABOVE + pem,
    "byte-order mark": lambda pem: b"\xef\xbb\xbf" + pem,
    "CRLF": lambda pem: pem.replace(b"\n", b"\r\n"),
    "spaces": lambda pem: b"".join(b"  " + line + b" \n" for line in pem.splitlines()),
    "UTF-16": lambda pem: pem.decode().encode("utf-16"),
    "no last newline": bytes.rstrip,
    "a name in Latin-1": lambda pem: "    friendlyName: Küche\n".encode("latin-1") + pem,
    "one line from a variable": lambda pem: pem.replace(b"\n", b"\\n"),
}


@pytest.mark.slow_cases
@pytest.mark.parametrize("saved", SAVED.values(), ids=SAVED)
def test_identity_files_are_read_however_they_were_saved(tmp_path, saved):
    fleet = FleetIdentities(tmp_path)
    folder = fleet.join("lot-1")
    for name in ("ca.pem", "own.pem", "own.key", "fleet-key.pem"):
        path = folder / name
        path.write_bytes(saved(path.read_bytes()))
    trust = fleet.trust("lot-1")
    assert trust.identity.name == "lot-1"
    assert trust.seals(TagStrength.MAC).statistics().fleet_key == 1
    assert trust.adopt_certificate(fleet.renew("lot-1", fleet.now_ms + 1_000))


@pytest.mark.slow
def test_certificates_may_be_in_any_order(tmp_path):
    """Files of whole chains begin with the authority, or with the device."""
    fleet = FleetIdentities(tmp_path)
    folder = fleet.join("lot-1")
    authority, own = (folder / name for name in ("ca.pem", "own.pem"))
    both = authority.read_bytes(), own.read_bytes()
    for chain in (both, both[::-1]):
        for file in (authority, own):
            file.write_bytes(b"".join(chain))
        trust = fleet.trust("lot-1")
        assert trust.identity.name == "lot-1"
        assert len(trust.seals(TagStrength.SIGNED).signers) == 1
        assert read_authority(authority) == both[0]
        assert read_pem(own, CERTIFICATE) == both[1] + both[0]


@pytest.mark.parametrize("saved", SAVED.values(), ids=SAVED)
def test_pem_blocks_are_returned_as_openssl_writes_them(saved):
    pem = key_bytes(make_key())
    assert pem_blocks(saved(pem), PRIVATE_KEY) == pem


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"", "no block from BEGIN CERTIFICATE"),
        (key_bytes(make_key()), "no block from BEGIN CERTIFICATE"),
        (b"\x30\x82\x01\xff", "openssl x509 -inform der"),
    ],
)
def test_error_says_why_a_file_contains_no_certificate(content, reason):
    with pytest.raises(InvalidCertificateError, match=reason):
        pem_blocks(content, CERTIFICATE)


def test_key_with_a_password_is_refused():
    locked = key_bytes(make_key()).replace(b"PRIVATE KEY", b"ENCRYPTED PRIVATE KEY")
    with pytest.raises(InvalidCertificateError, match=r"needs a password.*`openssl pkey"):
        read_key(locked)


def test_error_says_that_the_certificate_cannot_be_read(tmp_path, monkeypatch):
    fleet = FleetIdentities(tmp_path)
    fleet.join("lot-1")

    def refused(path, _):
        raise PermissionError(13, "Permission denied", str(path))

    monkeypatch.setattr("flockmq_broker.security.trust.read_pem", refused)
    with pytest.raises(
        IdentityUnusable, match=r"own\.pem cannot be read: .*; run this as the user"
    ):
        fleet.trust("lot-1")
