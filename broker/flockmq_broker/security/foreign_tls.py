"""TLS to third-party brokers: which certificates are accepted, and explanations for connections that fail.

Decides: TLS 1.2 or later, since many brokers do not support 1.3. The authority, the dates and the name in a certificate
are always checked. Each certificate in `ca_file` is trusted as it is, so an intermediate authority needs no root beside
it. Many guides put an IP address into a field that is meant for names; this is accepted, as by Mosquitto's clients.

Links between devices have their own rules (`flockmq_broker/security/identity/tls.py`). On failure: `SecretUnusable` for
a file that cannot be used; a connection's error is explained together with what to do.
"""

from __future__ import annotations

import ssl
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, Final

from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.files.os_errors import error_text
from flockmq_broker.base.files.secret_file import read_private
from flockmq_broker.security.identity.member import InvalidCertificateError
from flockmq_broker.security.identity.pem import (
    CERTIFICATE,
    PRIVATE_KEY,
    load_certificate,
    pem_blocks,
    read_pem,
)

if TYPE_CHECKING:
    from pathlib import Path

PEM_BYTES_MAX: Final = 1024 * 1024
"""Maximum size of a PEM file. All authorities of an operating system together have 220 KB."""
_PLAIN: Final = (
    "if that port is for plain MQTT, specify the one for TLS, usually 8883, or remove tls"
)
_BY_CODE: Final = {
    9: "its certificate is not valid yet; is this device's clock right?",
    10: "its certificate has expired; renew it there, or set this device's clock if that is wrong",
    18: "its certificate is self-signed; if it is the right one, specify it in ca_file",
    62: "its certificate is for another name; write host as in the certificate",
}
"""Explanations by OpenSSL's error number for certificates (X509_V_ERR)."""
_OTHER_ADDRESS: Final = 64
_HOST_KINDS: Final = frozenset({"DNS", "IP Address"})
NAMES_SHOWN: Final = 4
"""The number of a certificate's names that the error lists if none matches the address."""
_UNKNOWN_AUTHORITY: Final = frozenset({2, 19, 20, 21})
_BY_NAME: Final = {
    "CERTIFICATE_REQUIRED": "it requires a certificate of this device; set certificate_file and private_key_file",
    "HANDSHAKE_FAILURE": "it refuses the handshake; it may require a certificate (certificate_file, private_key_file)",
    "UNKNOWN_CA": "it does not know the authority of this device's certificate (certificate_file)",
    "BAD_CERTIFICATE": "it does not accept this device's certificate (certificate_file)",
    "CERTIFICATE_EXPIRED": "this device's certificate has expired (certificate_file)",
    "PROTOCOL": "it does not support TLS 1.2 or later",
    "WRONG_VERSION_NUMBER": f"it does not use TLS; {_PLAIN}",
    "RECORD_LAYER_FAILURE": f"it does not use TLS; {_PLAIN}",
    "EOF": f"it closes the connection during the TLS handshake; {_PLAIN}",
}
"""Explanations by a substring of OpenSSL's name for the error."""


class _Context(ssl.SSLContext):
    """Checks chain, dates and name. OpenSSL checks names; addresses are checked here after the handshake."""

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,  # noqa: FBT001, FBT002 - as in the class above
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLObject:
        """Return an object that does the handshake. asyncio calls this for each connection."""
        self.check_hostname = not _is_address(server_hostname)
        return super().wrap_bio(incoming, outgoing, server_side, server_hostname, session)


class _Connection(ssl.SSLObject):
    """A connection whose handshake fails if the certificate is for another IP address."""

    def do_handshake(self) -> None:
        """Do the handshake. Raises SSLCertVerificationError."""
        super().do_handshake()
        host = self.server_hostname
        if host is None or not _is_address(host):
            return
        names = _names_in(self.getpeercert() or {})
        if host not in names:
            error = ssl.SSLCertVerificationError(1, "IP address mismatch")
            error.verify_code = _OTHER_ADDRESS
            error.verify_message = (
                f"issued for {', '.join(names[:NAMES_SHOWN]) or 'nobody'}, not for {host}; write one of these as "
                f"host, or issue one with subjectAltName = IP:{host}"
            )
            raise error


def _is_address(host: str | bytes | None) -> bool:
    try:
        ip_address(host.decode() if isinstance(host, bytes) else host or "")
    except ValueError:
        return False
    return True


def _names_in(certificate: dict[str, Any]) -> list[str]:
    """Return the names and addresses that a certificate is for, with addresses in canonical form.

    The common name is used only if there are no alternative names (RFC 6125, 6.4.4).
    """
    names = [name for kind, name in certificate.get("subjectAltName", ()) if kind in _HOST_KINDS]
    if not names:
        subject = (pair for group in certificate.get("subject", ()) for pair in group)
        names = [name for kind, name in subject if kind == "commonName"]
    return [str(ip_address(name)) if _is_address(name) else name for name in names]


def foreign_context(
    authority: Path | None, certificate: Path | None, key: Path | None
) -> ssl.SSLContext:
    """Return the context that checks a broker's certificate, and presents this device's.

    Args:
        authority: File with the certificates of accepted authorities; None for the system's.
        certificate: File with this device's certificate; None for none.
        key: File with its private key, mode 0600.

    Raises:
        SecretUnusable: A file cannot be used.
    """
    context = _Context(ssl.PROTOCOL_TLS_CLIENT)
    context.sslobject_class = _Connection
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    if authority is None:
        context.load_default_certs()
    else:
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        try:
            context.load_verify_locations(cadata=read_pem(authority, CERTIFICATE).decode())
        except (InvalidCertificateError, ssl.SSLError) as error:
            raise SecretUnusable(
                f"ca_file {authority} contains no certificate: {error}; it must be PEM, which begins with "
                "-----BEGIN CERTIFICATE"
            ) from None
        except OSError as error:
            raise SecretUnusable(f"ca_file {authority} cannot be read: {error.strerror}") from None
    if certificate is not None and key is not None:
        _load_certificate(context, certificate, key)
    return context


def _load_certificate(context: ssl.SSLContext, certificate: Path, key: Path) -> None:
    secret = read_private(key, "private_key_file", bytes_max=PEM_BYTES_MAX)
    try:
        private_key = pem_blocks(secret, PRIVATE_KEY)
    except InvalidCertificateError as error:
        raise SecretUnusable(f"private_key_file {key}: {error}") from None
    try:
        load_certificate(context, read_pem(certificate, CERTIFICATE) + private_key)
    except (InvalidCertificateError, ssl.SSLError) as error:
        reason = (getattr(error, "reason", None) or str(error)).replace("_", " ")
        raise SecretUnusable(
            f"certificate_file {certificate} and private_key_file {key} do not match: {reason}"
        ) from None
    except OSError as error:
        raise SecretUnusable(
            f"certificate_file {certificate} cannot be read: {error.strerror}"
        ) from None


def explain(error: Exception, *, handshake: bool = False) -> str:
    """Explain why a connection failed, and what to do. `handshake`: it failed during the TLS handshake, or before."""
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code in _UNKNOWN_AUTHORITY:
            return "its certificate is signed by an unknown authority; specify that authority's certificate in ca_file"
        return _BY_CODE.get(error.verify_code, f"its certificate: {error.verify_message}")
    if isinstance(error, ssl.SSLError):
        name = (error.reason or str(error)).upper().replace(" ", "_")
        for part, reason in _BY_NAME.items():
            if part in name:
                return reason
        return f"no TLS connection: {name.lower().replace('_', ' ')}"
    if handshake and isinstance(error, ConnectionResetError | ConnectionAbortedError):
        return _BY_NAME["EOF"]
    return error_text(error)
