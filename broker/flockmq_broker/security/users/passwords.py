"""Hashes and checks passwords; hashes are salted, and slow to guess.

scrypt with N = 2^14, r = 8, p = 5 takes 16 MiB and 160 ms, measured on a 2-core x86 machine; a Raspberry Pi is several
times slower, not measured. Every refusal costs the same, of a wrong password or an unknown user, so its time reveals
nothing. Hashes of scrypt with another cost are therefore not accepted, and a password that does not match one of
Mosquitto's quick hashes (`mosquitto_hashes.py`) is hashed with scrypt as well.

Call `matches` and `hash_password` outside the event loop: they block, but release the interpreter's lock. Check a
stored hash with `is_hash` first.

Source: RFC 7914 for scrypt. The cost is one of the minimum settings in the OWASP Password Storage Cheat Sheet. The
format is the PHC string format.
"""

from __future__ import annotations

import hashlib
import re
import secrets
from base64 import b64decode, b64encode
from hmac import compare_digest
from typing import Final

from flockmq_broker.security.users.mosquitto_hashes import is_mosquitto_hash, matches_mosquitto_hash

LOG2_N: Final = 14
R: Final = 8
P: Final = 5
SALT_BYTES: Final = 16
KEY_BYTES: Final = 32
_MEMORY_BYTES_MAX: Final = 32 * 1024 * 1024
"""Twice the memory that scrypt needs here; OpenSSL requires a limit with some headroom."""
_PREFIX: Final = f"$scrypt$ln={LOG2_N},r={R},p={P}$"
_FORMAT: Final = re.compile(re.escape(_PREFIX) + r"[A-Za-z0-9+/]{22}\$[A-Za-z0-9+/]{43}\Z")


def hash_password(password: bytes) -> str:
    """Return the hash to store for a new password."""
    salt = secrets.token_bytes(SALT_BYTES)
    return _encode(salt, _derive(password, salt))


def is_hash(text: str) -> bool:
    """Return whether a text has the format and cost of `hash_password`, or is a hash of Mosquitto."""
    return _FORMAT.match(text) is not None or is_mosquitto_hash(text)


def matches(password: bytes, stored: str) -> bool:
    """Return whether a password matches a stored hash. A mismatch takes equally long with every hash."""
    if is_mosquitto_hash(stored):
        return matches_mosquitto_hash(password, stored) or matches(password, DUMMY_HASH)
    salt, key = (_decode(field) for field in stored.removeprefix(_PREFIX).split("$"))
    return compare_digest(_derive(password, salt), key)


def _derive(password: bytes, salt: bytes) -> bytes:
    return hashlib.scrypt(
        password,
        salt=salt,
        n=1 << LOG2_N,
        r=R,
        p=P,
        maxmem=_MEMORY_BYTES_MAX,
        dklen=KEY_BYTES,
    )


def _encode(salt: bytes, key: bytes) -> str:
    salt_text, key_text = (b64encode(part).decode().rstrip("=") for part in (salt, key))
    return f"{_PREFIX}{salt_text}${key_text}"


def _decode(field: str) -> bytes:
    return b64decode(field + "=" * (-len(field) % 4))


DUMMY_HASH: Final = _encode(secrets.token_bytes(SALT_BYTES), secrets.token_bytes(KEY_BYTES))
"""A hash that no password matches, to check the password of an unknown user against."""
