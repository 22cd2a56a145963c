"""Signatures of manifests: the chain from a signature to the fleet's authority, and broken ones."""

import json
import stat

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding

from flockmq_agent.models.manifest import encode_manifest
from flockmq_broker.base.errors import IdentityUnusable, SecretUnusable
from flockmq_broker.security.identity.certificates import read_key
from flockmq_broker.security.identity.limits import DAY_MS, LIFE_DAYS
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.signing.model_envelope import (
    ENVELOPE_BYTES_MAX,
    KEYS_MAX,
    KeyStatement,
    ManifestSignatureError,
    SignedKey,
    manifest_in,
    read_envelope,
    write_envelope,
)
from flockmq_broker.security.signing.model_key import ModelKey
from flockmq_broker.security.signing.model_signature import (
    signed_key,
    signed_manifest,
    verify_manifest,
)
from tests.agent.models.manifests import manifest
from tests.broker.security.identity.fleet import T_MS, FleetIdentities

TOPIC = "flock/v1/town/model/forecast"


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    """Return a fleet with an operator `desk`."""
    made = FleetIdentities(tmp_path_factory.mktemp("fleet"))
    made.join("desk", Role.OPERATOR)
    return made


@pytest.fixture
def key(fleet, tmp_path):
    """Return the operator's first model key, in its own folder."""
    folder = tmp_path / "desk"
    folder.mkdir()
    for name in ("ca.pem", "own.pem", "own.key"):
        content = (fleet.directory / "desk" / name).read_bytes()
        (folder / name).write_bytes(content)
        (folder / name).chmod(0o600)
    return ModelKey(folder, T_MS)


def authority(fleet):
    return (fleet.directory / "ca" / "ca.pem").read_bytes()


def check(payload, fleet, topic=TOPIC):
    return verify_manifest(payload, topic, "town", authority(fleet))


def made_now(**changes):
    return encode_manifest(manifest(made_ms=T_MS, **changes))


def folder_of(key):
    return key._path.parent


def test_manifest_signed_by_an_operator_is_valid(fleet, key):
    data = made_now(counter=7)
    payload = key.sign(data)
    seal = check(payload, fleet)
    assert (seal.operator, seal.head.counter) == ("desk", 7)
    assert seal.keys[-1][0] == key.number == T_MS
    assert manifest_in(read_envelope(payload)) == data


def test_signature_covers_the_exact_bytes(fleet, key):
    """Encoding the same manifest again changes white space or the order of fields, and breaks the signature."""
    spaced = json.dumps(json.loads(made_now()), indent=1).encode()
    payload = key.sign(spaced)
    assert check(payload, fleet).head.name == "forecast"
    assert manifest_in(read_envelope(payload)) == spaced
    with pytest.raises(
        ManifestSignatureError,
        match="wrong signature: the signature of the manifest does not match",
    ):
        check(altered(payload, manifest=msgspec.Raw(made_now())), fleet)
    with pytest.raises(
        ManifestSignatureError, match="unreadable: it was re-encoded after it was signed"
    ):
        check(json.dumps(json.loads(payload)).encode(), fleet)


def test_new_key_is_signed_by_the_previous_one(fleet, key):
    first = key.number
    for _ in range(KEYS_MAX - 1):
        key.rotate(T_MS)
    numbers = [number for number, _ in check(key.sign(made_now()), fleet).keys]
    assert numbers == list(range(first, first + KEYS_MAX))
    key.rotate(T_MS)
    assert [n for n, _ in check(key.sign(made_now()), fleet).keys] == [first + KEYS_MAX]
    again = ModelKey(folder_of(key), T_MS)
    assert check(again.sign(made_now()), fleet).keys == check(key.sign(made_now()), fleet).keys


def test_reissued_certificate_signs_a_new_key(fleet, key):
    folder = folder_of(key)
    number = key.number
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(fleet, "directory", fleet.directory / "again")
        (fleet.directory).mkdir(exist_ok=True)
        other = fleet.join("lab", Role.OPERATOR)
    for name in ("own.pem", "own.key"):
        (folder / name).write_bytes((other / name).read_bytes())
    seal = check(ModelKey(folder, T_MS).sign(made_now()), fleet)
    assert seal.operator == "lab"
    assert [n for n, _ in seal.keys] == [number + 1]


def test_readable_or_damaged_key_file_is_refused(key):
    path = folder_of(key) / "model.key"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    path.chmod(0o644)
    with pytest.raises(SecretUnusable, match="chmod 600"):
        ModelKey(folder_of(key), T_MS)
    path.chmod(0o600)
    for content in (b"{}", path.read_bytes()[:-20], b'{"private":"","keys":[]}'):
        path.write_bytes(content)
        with pytest.raises(IdentityUnusable, match="is not a model key"):
            ModelKey(folder_of(key), T_MS)


def test_model_key_requires_a_valid_operator_certificate(fleet, key, tmp_path):
    with pytest.raises(
        IdentityUnusable, match="belongs to device b, but only an operator may publish"
    ):
        ModelKey(fleet.join("b"), T_MS)
    with pytest.raises(IdentityUnusable, match="flockmq fleet renew desk --out"):
        ModelKey(folder_of(key), T_MS + (LIFE_DAYS + 1) * DAY_MS)
    with pytest.raises(
        IdentityUnusable, match="not the identity folder of an operator: No such file"
    ):
        ModelKey(tmp_path / "nowhere", T_MS)


def altered(payload, **fields):
    """Return the envelope with other fields and the same manifest bytes."""
    envelope = read_envelope(payload)
    return msgspec.json.encode(msgspec.structs.replace(envelope, **fields))


@pytest.mark.parametrize(
    ("spoil", "reason"),
    [
        (lambda _: b"nonsense", "unreadable"),
        (lambda _: b'{"manifest": "\xff"}', "unreadable"),
        (lambda p: p + b" " * ENVELOPE_BYTES_MAX, "too large"),
        (lambda p: write_envelope(manifest_in(read_envelope(p))), "unsigned"),
        (lambda p: altered(p, signature=b""), "unsigned"),
        (lambda p: altered(p, keys=()), "unsigned"),
        (lambda p: altered(p, certificate=b""), "unsigned"),
        (lambda p: altered(p, certificate=b"x" * 600), "wrong signature"),
        (lambda p: altered(p, signature=bytes(64)), "wrong signature"),
        (lambda p: altered(p, keys=read_envelope(p).keys[1:]), "wrong signature"),
        (lambda p: altered(p, keys=read_envelope(p).keys[::-1]), "wrong signature"),
        (lambda p: altered(p, keys=read_envelope(p).keys[:1]), "wrong signature"),
        (lambda p: p.replace(b'"counter":1,', b'"counter":2,'), "wrong signature"),
        (lambda p: p.replace(b'"operator":"desk"', b'"operator":"deck"'), "wrong signature"),
        (lambda p: altered(p, manifest=msgspec.Raw(b"{}")), "wrong signature"),
    ],
)
def test_changed_envelope_is_rejected(fleet, key, spoil, reason):
    key.rotate(T_MS)
    with pytest.raises(ManifestSignatureError) as broken:
        check(spoil(key.sign(made_now())), fleet)
    assert broken.value.reason == reason


def test_valid_signature_for_another_model_time_or_fleet_is_rejected(fleet, key, tmp_path):
    good = key.sign(made_now())
    for topic in ("flock/v1/town/model/other", "flock/v1/city/model/forecast"):
        with pytest.raises(
            ManifestSignatureError, match="another model's: it is for forecast of site town"
        ):
            check(good, fleet, topic)
    late_ms = T_MS + (LIFE_DAYS + 1) * DAY_MS
    late = key.sign(encode_manifest(manifest(made_ms=late_ms, expires_ms=late_ms + DAY_MS)))
    with pytest.raises(ManifestSignatureError, match="certificate expired"):
        check(late, fleet)
    with pytest.raises(ManifestSignatureError, match="unreadable"):
        check(key.sign(b"{}"), fleet)
    stranger = FleetIdentities(tmp_path / "elsewhere")
    stranger.join("desk", Role.OPERATOR)
    foreign = ModelKey(stranger.directory / "desk", T_MS)
    with pytest.raises(ManifestSignatureError, match="wrong signature: the certificate"):
        check(foreign.sign(made_now()), fleet)
    assert check(foreign.sign(made_now()), stranger).operator == "desk"


def test_device_certificate_cannot_sign_a_manifest(fleet, key):
    """A dishonest device has its certificate, its key, and everything that was published."""
    folder = fleet.join("c")
    own, data = Ed25519PrivateKey.generate(), made_now(counter=2**53 - 1)
    public = own.public_key().public_bytes_raw()
    device_key = read_key((folder / "own.key").read_bytes())
    signature = own.sign(signed_manifest("town", data))
    own_pem = x509.load_pem_x509_certificate((folder / "own.pem").read_bytes())
    published = read_envelope(key.sign(made_now()))
    for operator, certificate in (
        ("c", own_pem.public_bytes(Encoding.DER)),
        ("desk", published.certificate),
    ):
        statement = msgspec.json.encode(KeyStatement("town", operator, 2**40, public))
        said = SignedKey(
            msgspec.Raw(statement),
            device_key.sign(signed_key(statement), ec.ECDSA(hashes.SHA256())),
        )
        for keys in ((said,), (*published.keys, said)):
            with pytest.raises(ManifestSignatureError, match=r"not an operator|wrong signature"):
                check(write_envelope(data, signature, keys, certificate), fleet)
