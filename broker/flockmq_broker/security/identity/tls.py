"""Configures TLS for the fleet, explains failed handshakes, and performs a handshake in memory.

Connections need TLS 1.3 and a certificate from both sides. Sessions are not resumed, so that each connection is checked
against the current state. A device may also accept clients with TLS 1.2 (`serve_tls_1_2`), but not links. OpenSSL
verifies that the authority signed a certificate, and for which purpose. OpenSSL ignores the dates, since the clock of a
device may start in 1970; `security/trust.py` checks them.
"""

from __future__ import annotations

import ssl
from typing import Any, Final

DISCONNECT_ERRORS: Final = (ssl.SSLEOFError, ssl.SSLZeroReturnError, ssl.SSLSyscallError)
"""Errors when the peer disconnects during a handshake. They do not mean that a certificate was refused: diallers
drop the slower of their parallel attempts."""
PORTS_MIXED_UP_HINT: Final = "are the ports for TLS and plain MQTT mixed up?"
"""The hint for errors in which only one end uses TLS."""
NOT_ADMITTED_HINT: Final = "its log says why; is this device's certificate revoked or expired?"
"""The hint for errors in which a broker refuses a device after the handshake."""
_TIMED_OUT: Final = "the TLS handshake timed out"
_DISCONNECTED: Final = "it disconnected during the TLS handshake"
_DISTRUSTED: Final = (
    "it does not trust this device's certificate, like a browser without the fleet's authority"
)
UNFINISHED_HANDSHAKES: Final = frozenset({_TIMED_OUT, _DISCONNECTED, _DISTRUSTED})
"""Explanations of handshakes that ended before this device refused a certificate, as when another one restarts."""
_NO_TLS: Final = "it does not use TLS"
_NONE_SENT: Final = "it sent no certificate"
WITHOUT_CERTIFICATE: Final = (_NO_TLS, _NONE_SENT)
"""Beginnings of the explanations for clients that showed no certificate at all, as when an option was forgotten."""
_OWN_AUTHORITY_UNKNOWN: Final = (
    "it does not trust the authority of this device's certificate; does it belong to another fleet?"
)
_OTHER_AUTHORITY: Final = "its certificate is not signed by this fleet's authority"
OF_OTHER_FLEET: Final = frozenset({_OWN_AUTHORITY_UNKNOWN, _OTHER_AUTHORITY})
"""Explanations of handshakes between two fleets."""
_NO_CHECK_TIME: Final = 0x200000
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME, for which Python has no name."""
_CIPHERS_1_2: Final = "ECDHE+ECDSA+AESGCM:ECDHE+ECDSA+CHACHA20"
"""The cipher suites of TLS 1.2 that are as strong as those of 1.3: forward secrecy and authenticated encryption. A
fleet's certificates use ECDSA. mbedTLS and BearSSL support these suites."""
_ROUNDS_MAX: Final = 10
"""Rounds of a handshake in memory; TLS 1.3 needs three."""
_REASONS: Final = {
    "CERTIFICATE_REQUIRED": "it requires a certificate, and this device sent none",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": _NONE_SENT,
    "UNKNOWN_CA": _OWN_AUTHORITY_UNKNOWN,
    "ALERT_CERTIFICATE_UNKNOWN": _DISTRUSTED,
    "MISMATCH,_CERTIFICATE": "its certificate is for another name or address",
    "CERTIFICATE_VERIFY_FAILED": _OTHER_AUTHORITY,
    "WRONG_VERSION_NUMBER": f"{_NO_TLS}; {PORTS_MIXED_UP_HINT}",
    "HTTP_REQUEST": _NO_TLS,
    "RECORD_LAYER_FAILURE": f"{_NO_TLS}; {PORTS_MIXED_UP_HINT}",
    "UNSUPPORTED_PROTOCOL": "it does not support TLS 1.3; for microcontrollers set tls_1_2 = true in [tls]",
    "PROTOCOL_VERSION": "it does not support TLS 1.3",
    "NO_SHARED_CIPHER": "it supports no cipher suite of this device",
    "UNSUPPORTED_CERTIFICATE": "it does not accept this device's certificate for this purpose",
}
"""Explanations, by a part of OpenSSL's name for the error."""


def explain(error: Exception) -> str:
    """Return why a handshake failed, for users."""
    if isinstance(error, TimeoutError | ConnectionAbortedError):
        return _TIMED_OUT
    if isinstance(error, DISCONNECT_ERRORS):
        return _DISCONNECTED
    name = (getattr(error, "reason", None) or str(error)).upper().replace(" ", "_")
    for part, reason in _REASONS.items():
        if part in name:
            return reason
    if isinstance(error, ssl.SSLError):
        return f"the TLS handshake failed: {(error.reason or str(error)).lower().replace('_', ' ')}"
    return _DISCONNECTED


def tls_context(protocol: int) -> ssl.SSLContext:
    """Return a context that requires TLS 1.3 and a certificate of the peer.

    `protocol` is `ssl.PROTOCOL_TLS_SERVER` or `PROTOCOL_TLS_CLIENT`.
    """
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # the name is in the URI; `Trust.admit_neighbour` checks it
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VerifyFlags(_NO_CHECK_TIME)
    if protocol == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0
    return context


def serve_tls_1_2(context: ssl.SSLContext) -> None:
    """Also accept clients with TLS 1.2, such as microcontrollers.

    OpenSSL resumes their sessions for some minutes; the certificate of a resumed session is checked again.
    """
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers(_CIPHERS_1_2)
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION | ssl.OP_CIPHER_SERVER_PREFERENCE


def is_for_links(connection: ssl.SSLObject | None) -> bool:
    """Return whether devices may link over a connection: it needs TLS 1.3. None: it has no TLS."""
    return connection is not None and connection.version() == "TLSv1.3"


def handshake_in_memory(client: ssl.SSLContext, server: ssl.SSLContext) -> dict[str, Any] | None:
    """Perform a handshake in memory, and return the client's certificate as the server receives it.

    Raises:
        ssl.SSLError: One side refused the other's certificate.
    """
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        client.wrap_bio(to_client, to_server),
        server.wrap_bio(to_server, to_client, server_side=True),
    ]
    for _ in range(_ROUNDS_MAX):
        for end in ends:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
    fields: dict[str, Any] | None = ends[1].getpeercert()
    return fields
