"""Creates certificates for foreign brokers, which do not belong to the fleet."""

import datetime as dt
import ipaddress

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

NOW = dt.datetime.now(dt.UTC)
DAY = dt.timedelta(days=1)
SIGNS_CERTIFICATES = x509.KeyUsage(
    digital_signature=False, content_commitment=False, key_encipherment=False, data_encipherment=False,
    key_agreement=False, key_cert_sign=True, crl_sign=True, encipher_only=False, decipher_only=False,
)  # fmt: skip


class Authority:
    """A certificate authority that writes its own and all issued certificates to a folder, as PEM."""

    def __init__(self, folder, name="plant", issuer=None):
        """With `issuer`, this is an intermediate authority."""
        self.folder = folder
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"{name} authority")])
        basic = x509.BasicConstraints(ca=True, path_length=None)
        pem = (issuer or self)._sign(self._name, self._key, [basic, SIGNS_CERTIFICATES], DAY)
        self.path = self._write(f"{name}-ca", pem)

    def issue(self, name, *hosts, lasts=DAY):
        """Return the paths of a new certificate and its key; `hosts` are names and addresses."""
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        names = [_general(host) for host in hosts]
        pem = self._sign(subject, key, [x509.SubjectAlternativeName(names)] if hosts else [], lasts)
        private = key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
        path = self._write(f"{name}-key", private)
        path.chmod(0o600)
        return self._write(name, pem), path

    def _sign(self, subject, key, extensions, lasts):
        builder = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(NOW - 10 * DAY)
            .not_valid_after(NOW + lasts)
        )
        # Python 3.13 verifies strictly by RFC 5280, which asks for key identifiers and critical constraints.
        identifiers = [
            x509.SubjectKeyIdentifier.from_public_key(key.public_key()),
            x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()),
        ]
        for extension in [*extensions, *identifiers]:
            is_critical = isinstance(extension, x509.BasicConstraints | x509.KeyUsage)
            builder = builder.add_extension(extension, critical=is_critical)
        return builder.sign(self._key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)

    def _write(self, name, pem):
        path = self.folder / f"{name}.pem"
        path.write_bytes(pem)
        return path


def _general(host):
    if isinstance(host, x509.GeneralName):
        return host
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
