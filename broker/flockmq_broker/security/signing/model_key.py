"""Keeps an operator's model key, which signs manifests, in a file in the operator's identity folder.

The private key of the operator's certificate signs the first model key. `rotate` generates the next model key, which
the current key signs. `model_signature.py` describes the chain. The certificate's key signs the model key directly,
under the next number, in two cases: after KEYS_MAX keys, and if the certificate was reissued for another key instead of
being renewed.

A key's number is its creation time. So a key that is created after the file was lost has a higher number than the lost
key, unless a clock was wrong; in that case `supersede` creates a key with a higher number. Private key and chain are in
one file, mode 0600, which is replaced atomically: a crash leaves either the old key or the new key.

The key is never shown or logged. Source: TUF, root rotation.
"""

from __future__ import annotations

from shlex import quote
from typing import TYPE_CHECKING

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding

from flockmq_broker.base.errors import IdentityUnusable
from flockmq_broker.base.files.secret_file import read_secret, write_file
from flockmq_broker.security.identity.certificates import SIGNATURE, read_key, verify_member
from flockmq_broker.security.identity.folder import (
    AUTHORITY_FILE,
    CERTIFICATE_FILE,
    KEY_FILE,
    MODEL_KEY_FILE,
)
from flockmq_broker.security.identity.member import InvalidCertificateError, Role, WallClockReading
from flockmq_broker.security.identity.pem import CERTIFICATE, read_authority, read_pem
from flockmq_broker.security.signing.model_envelope import (
    KEYS_MAX,
    KeyStatement,
    ManifestSignatureError,
    SignedKey,
    is_superseded,
    write_envelope,
)
from flockmq_broker.security.signing.model_signature import (
    signed_key,
    signed_manifest,
    verify_manifest,
)
from flockmq_broker.topics.contract import COUNTER_MAX

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq_broker.security.identity.certificates import Key
    from flockmq_broker.security.identity.member import Certificate


class _File(msgspec.Struct, frozen=True):
    """The content of the file."""

    private: bytes
    """The current Ed25519 private key."""
    keys: tuple[SignedKey, ...]
    """The chain of public keys, which ends with the current key."""


class ModelKey:
    """Signs manifests with the current model key of one operator.

    Args:
        directory: The operator's identity folder. A first key is generated if there is none.
        now_ms: The time, in milliseconds since 1970.

    Raises:
        IdentityUnusable: It is not an operator's, its certificate is not valid now, or its files do not match.
        SecretUnusable: Other users of this machine may read a key, or it cannot be written.
    """

    def __init__(self, directory: Path, now_ms: int) -> None:
        self._path = directory / MODEL_KEY_FILE
        self._now_ms = now_ms
        self._certificate, self._der, self._certificate_key = read_operator(directory, now_ms)
        self.fleet, self.operator, _ = self._certificate.identity
        if self._path.exists():
            self._private, self._keys = self._read()
            if not self._is_certified():
                self._start_chain(self._private, self._next_number(now_ms))
        else:
            self._start_chain(Ed25519PrivateKey.generate(), now_ms)

    @property
    def number(self) -> int:
        """The number of the current key, which increases with each new one."""
        return self.chain[-1][0]

    @property
    def chain(self) -> tuple[tuple[int, bytes], ...]:
        """The number and the public key of each key in the chain. The last one is the current key."""
        statements = (msgspec.json.decode(key.statement, type=KeyStatement) for key in self._keys)
        return tuple((statement.number, statement.key) for statement in statements)

    def rotate(self, now_ms: int) -> None:
        """Generate a new key, sign it with the current one, and delete the current one."""
        new, number = Ed25519PrivateKey.generate(), self._next_number(now_ms)
        if len(self._keys) >= KEYS_MAX:
            self._start_chain(new, number)
            return
        statement = self._statement(new, number)
        signature = self._private.sign(signed_key(statement))
        self._write(new, (*self._keys, SignedKey(msgspec.Raw(statement), signature)))

    def supersede(self, topic: str, payload: bytes) -> None:
        """Generate a new key if devices that know a published manifest would refuse the current key.

        Manifests of other operators, or without a valid signature, change nothing.
        """
        authority = read_authority(self._path.with_name(AUTHORITY_FILE))
        try:
            published = verify_manifest(payload, topic, self.fleet, authority)
        except ManifestSignatureError:
            return
        if published.operator == self.operator:
            self.supersede_key(*published.keys[-1])

    def supersede_key(self, number: int, key: bytes) -> None:
        """Generate a new key if devices that know this other key of the operator would refuse the current one.

        The operator's certificate signs the new key directly.
        """
        # Whoever stole a key may have used the highest number. Then only a new identity helps.
        if number < COUNTER_MAX and is_superseded(self.chain, number, key):
            higher = max(number + 1, self._next_number(self._now_ms))
            self._start_chain(Ed25519PrivateKey.generate(), higher)

    def sign(self, manifest: bytes, kind: str = "model") -> bytes:
        """Sign a manifest for a topic of class `kind`, and return the payload to publish."""
        signature = self._private.sign(signed_manifest(self.fleet, manifest, kind))
        return write_envelope(manifest, signature, self._keys, self._der)

    # Internal.

    def _next_number(self, now_ms: int) -> int:
        return max(now_ms, self.number + 1)

    def _is_certified(self) -> bool:
        """Return whether the certificate's key signed the first key of the chain."""
        first = self._keys[0]
        try:
            self._certificate_key.public_key().verify(
                first.signature, signed_key(bytes(first.statement)), SIGNATURE
            )
        except InvalidSignature:
            return False
        return True

    def _start_chain(self, private: Ed25519PrivateKey, number: int) -> None:
        """Start a new chain with this key, signed with the certificate's key."""
        statement = self._statement(private, number)
        signature = self._certificate_key.sign(signed_key(statement), SIGNATURE)
        self._write(private, (SignedKey(msgspec.Raw(statement), signature),))

    def _statement(self, private: Ed25519PrivateKey, number: int) -> bytes:
        public = private.public_key().public_bytes_raw()
        return msgspec.json.encode(KeyStatement(self.fleet, self.operator, number, public))

    def _write(self, private: Ed25519PrivateKey, keys: tuple[SignedKey, ...]) -> None:
        content = msgspec.json.encode(_File(private.private_bytes_raw(), keys))
        write_file(self._path, content, secret=True)
        self._private, self._keys = private, keys

    def _read(self) -> tuple[Ed25519PrivateKey, tuple[SignedKey, ...]]:
        secret = read_secret(self._path, "model key")
        try:
            file = msgspec.json.decode(secret, type=_File)
            private = Ed25519PrivateKey.from_private_bytes(file.private)
            statement = msgspec.json.decode(file.keys[-1].statement, type=KeyStatement)
        except (ValueError, IndexError):
            statement = None
        if statement is None or statement.key != private.public_key().public_bytes_raw():
            raise IdentityUnusable(
                f"{self._path} is not a model key; restore it from a backup, or delete it: the next publish makes "
                "a new one, which devices accept"
            )
        return private, file.keys


def read_operator(directory: Path, now_ms: int) -> tuple[Certificate, bytes, Key]:
    """Return an operator's certificate, both parsed and as DER, and its private key.

    Raises:
        IdentityUnusable: The folder is not an operator's, or the certificate is not valid now.
        SecretUnusable: Other users of this machine may read the key.
    """
    advice = "`flockmq fleet issue NAME --role operator` creates an operator's folder"
    try:
        authority = read_authority(directory / AUTHORITY_FILE)
        pem = read_pem(directory / CERTIFICATE_FILE, CERTIFICATE)
        der = x509.load_pem_x509_certificate(pem).public_bytes(Encoding.DER)
        certificate, public_key = verify_member(der, authority)
        key = read_key(read_secret(directory / KEY_FILE, "key of this operator"))
    except (OSError, InvalidCertificateError, ValueError) as error:
        why = getattr(error, "strerror", None) or error
        raise IdentityUnusable(
            f"{directory} is not the identity folder of an operator: {why}; {advice}"
        ) from None
    _, name, role = certificate.identity
    if role is not Role.OPERATOR:
        raise IdentityUnusable(
            f"{directory} belongs to {role} {name}, but only an operator may publish models; {advice}"
        )
    if key.public_key() != public_key:
        raise IdentityUnusable(f"certificate and key in {directory} do not match; {advice}")
    if not certificate.not_before_ms <= now_ms <= certificate.not_after_ms:
        raise IdentityUnusable(
            f"the certificate of {name} in {directory} is not valid now; "
            f"`flockmq fleet renew {name} --out {quote(str(directory))}` renews it, unless this machine's clock is "
            f"wrong: it shows {WallClockReading(now_ms, synchronised=False)}"
        )
    return certificate, der, key
