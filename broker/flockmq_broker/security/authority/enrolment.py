"""Enrols a new device: a person copies a code from the authority to the device, and one exchange over TLS follows.

    authority: `flockmq fleet invite lot-3`           new device: `flockmq fleet enroll CODE --at ADDRESS`
    shows a code, and listens
                                    <-- TLS -->    disconnects unless the code contains the server's certificate
                                    <---------     certificate request, and a proof that it knows the code
    signs, or refuses with a reason --------->     stores its identity

A code consists of the first bytes of the SHA-256 of a temporary certificate, a secret, and a checksum, so that a typing
error does not cost an attempt. The code authenticates both sides. The device accepts only the server with that
certificate. The authority signs only for a device that knows the secret. The secret is never sent: the proof is an HMAC
of the request, with the secret as key. A code is valid for one device, for a few minutes, and for TRIES_MAX wrong
proofs. A repeated request is answered again, since the first answer may have been lost.

The code is assumed to stay secret during these minutes. A failure raises `EnrolmentFailed`, or gives a reason in the
answer. This module does no I/O; only `make_code` is random. A password-authenticated key exchange is not needed, since
the secret is too long to guess.

Source: RFC 2104 for HMAC.
"""

from __future__ import annotations

import hashlib
import hmac
import re
import secrets
from base64 import b32decode, b32encode
from itertools import islice, product
from typing import Final, NamedTuple

import msgspec

from flockmq_broker.base.errors import EnrolmentFailed

FINGERPRINT_BYTES: Final = 16
"""Length of the fingerprint: 128 bits, so nobody can create another certificate with the same fingerprint."""
SECRET_BYTES: Final = 10
"""Length of the secret: 80 bits, of which an attacker can try TRIES_MAX values."""
CHECK_BYTES: Final = 2
"""Length of the checksum. Given the variants that are tried, one typing error in a few thousand passes the check and
costs an attempt."""
_CHARACTERS: Final = -(-(FINGERPRINT_BYTES + SECRET_BYTES + CHECK_BYTES) * 8 // 5)
"""Characters of a code, without dashes."""
VARIANTS_MAX: Final = 256
"""Spelling variants of a code that are tried, since each I may be an L, and each L an I. A code has three of these
letters on average, and two codes in a thousand have more than eight."""
GROUP: Final = 5
"""Characters between dashes, for legibility."""
ENROLMENT_PORT: Final = 8884
"""Default TCP port of `flockmq fleet invite`; devices use 8883."""
EXCHANGE_S: Final = 10.0
"""Time-out for the exchange, and separately for the TLS handshake before it. A first-generation Raspberry Pi on a
mobile network needs 2 s. An estimate, not measured."""
LINE_BYTES_MAX: Final = 16 * 1024
"""Maximum line length. Request and answer are one line of JSON each, of at most 3 KB."""
TRIES_MAX: Final = 5
"""Wrong proofs until a code becomes invalid. A person who copies it needs one attempt."""


class EnrolmentCode(NamedTuple):
    """The code that a person copies to the new device."""

    fingerprint: bytes
    """Fingerprint of the certificate that the authority presents."""
    secret: bytes

    def __str__(self) -> str:
        """Return the code as people read it: base32, in groups."""
        data = self.fingerprint + self.secret
        text = b32encode(data + _checksum(data)).decode().rstrip("=")
        return "-".join(text[i : i + GROUP] for i in range(0, len(text), GROUP))


class EnrolmentRequest(msgspec.Struct, frozen=True):
    """The new device's request."""

    request: str
    """A certificate request, as PEM."""
    proof: str
    """The result of `proof`, hexadecimal."""


class EnrolmentAnswer(msgspec.Struct, frozen=True):
    """The authority's answer: either `refused`, or the other fields."""

    refused: str = ""
    """Why the request was refused; empty: it was accepted."""
    name: str = ""
    site: str = ""
    seeds: tuple[str, ...] = ()
    """`host:port` of devices that the new one can connect to."""
    authority: str = ""
    """The authority's certificate, as PEM."""
    certificate: str = ""
    """The new device's certificate, as PEM."""
    fleet_key: str = ""
    """The notice with the fleet's shared keys, as PEM; empty for members that are not devices."""
    backbone: str = ""
    """Address of the backbone broker, if the new device is a gateway."""


def make_code(certificate_der: bytes) -> EnrolmentCode:
    """Create a code for an authority that presents this certificate, given as DER."""
    return EnrolmentCode(fingerprint(certificate_der), secrets.token_bytes(SECRET_BYTES))


def read_code(text: str) -> EnrolmentCode:
    """Return the code that a person typed; case, spaces and dashes do not matter.

    Raises:
        EnrolmentFailed: It is not a valid code.
    """
    compact = re.sub(r"[\W_]", "", text).upper()
    # Characters that people confuse. Base32 has no 0, 1 or 8, but it has both I and L.
    compact = compact.replace("0", "O").replace("1", "I").replace("8", "B")
    if len(compact) == _CHARACTERS:
        choices = ("IL" if char == "I" else "LI" if char == "L" else char for char in compact)
        for letters in islice(product(*choices), VARIANTS_MAX):
            code = _decode("".join(letters))
            if code is not None:
                return code
    raise EnrolmentFailed("the code is incomplete or has a typing error; copy all of it again")


def _decode(text: str) -> EnrolmentCode | None:
    """Decode a code of 45 letters and digits; None if its checksum is wrong."""
    try:
        data = b32decode(text + "=" * (-len(text) % 8))
    except ValueError:
        return None
    body = data[:-CHECK_BYTES]
    if _checksum(body) != data[-CHECK_BYTES:]:
        return None
    return EnrolmentCode(body[:FINGERPRINT_BYTES], body[FINGERPRINT_BYTES:])


def fingerprint(certificate_der: bytes) -> bytes:
    """Return the fingerprint of a certificate, given as DER."""
    return hashlib.sha256(certificate_der).digest()[:FINGERPRINT_BYTES]


def proof(code: EnrolmentCode, request: str) -> str:
    """Return the proof that the sender of a request knows the code; it is valid for this authority and request only."""
    message = b"flockmq enrolment 1\0" + code.fingerprint + request.encode()
    return hmac.new(code.secret, message, hashlib.sha256).hexdigest()


class Invitation:
    """Decides which requests the authority accepts for one code.

    Args:
        code: The code.
        until_s: When it expires, on the caller's monotonic clock.
    """

    def __init__(self, code: EnrolmentCode, until_s: float) -> None:
        self.code = code
        self.until_s = until_s
        self.tries_left = TRIES_MAX
        self._accepted_request = ""

    def check(self, question: EnrolmentRequest, now_s: float) -> str:
        """Return why a request is refused, or an empty string. Once a request is accepted, all others are refused."""
        if now_s >= self.until_s:
            return "the code has expired; create a new one"
        if not self.tries_left:
            return "there were too many attempts with a wrong code; create a new one"
        # Compare bytes, since `compare_digest` raises TypeError for text that is not ASCII.
        expected = proof(self.code, question.request).encode()
        if not hmac.compare_digest(expected, question.proof.encode()):
            self.tries_left -= 1
            return "the code is wrong"
        if self._accepted_request not in {"", question.request}:
            return "another device has used the code; create a new one"
        self._accepted_request = question.request
        return ""


def _checksum(data: bytes) -> bytes:
    return hashlib.sha256(b"check" + data).digest()[:CHECK_BYTES]
