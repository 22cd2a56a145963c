"""Checks passwords against the hashes that `mosquitto_passwd` writes, so that its users keep their passwords.

    $6$SALT$KEY               SHA-512 of the password followed by the salt (Mosquitto 1)
    $7$ITERATIONS$SALT$KEY    PBKDF2 with HMAC-SHA-512 (Mosquitto 2)

Salt and key are in Base64. flockmq never writes such a hash, since it is much quicker to guess than one of scrypt.
"""

import hashlib
import re
from base64 import b64decode
from hmac import compare_digest
from typing import Final

_ITERATIONS_MAX: Final = 1_000_000
"""Passwords are checked one at a time, and this many iterations take about a second. Mosquitto 2.0 uses 101."""
_FORMAT: Final = re.compile(
    r"\$(?:6|7\$(?P<iterations>[1-9][0-9]{0,9}))"
    r"\$(?P<salt>(?:[A-Za-z0-9+/]{4}){4,21}(?:[A-Za-z0-9+/]{2}==)?)"
    r"\$(?P<key>[A-Za-z0-9+/]{86}==)\Z"
)


def is_mosquitto_hash(text: str) -> bool:
    """Return whether a text is a hash that `matches_mosquitto_hash` can check."""
    fields = _FORMAT.match(text)
    return fields is not None and int(fields["iterations"] or 0) <= _ITERATIONS_MAX


def matches_mosquitto_hash(password: bytes, stored: str) -> bool:
    """Return whether a password matches a hash that `is_mosquitto_hash` has accepted."""
    fields = _FORMAT.match(stored)
    assert fields is not None, "the hash was checked when it was read"
    salt = b64decode(fields["salt"])
    if fields["iterations"] is None:
        key = hashlib.sha512(password + salt).digest()
    else:
        key = hashlib.pbkdf2_hmac("sha512", password, salt, int(fields["iterations"]))
    return compare_digest(key, b64decode(fields["key"]))


def why_unreadable(text: str) -> str:
    """Return why the text after a name in Mosquitto's password file is no usable hash, without quoting the text."""
    again = (
        "set the password again with `mosquitto_passwd -H sha512-pbkdf2`, or remove the line and use "
        "`flockmq user add`"
    )
    if not text:
        return f"has no password; {again}"
    if _FORMAT.match(text):
        return f"has a hash with more than {_ITERATIONS_MAX} iterations; {again}"
    if text.startswith("$argon2"):
        return f"has an Argon2 hash, but only Mosquitto's $6$ and $7$ hashes can be read; {again}"
    if text.startswith("$") or text.count("$") > 1:
        return f"has no complete $6$ or $7$ hash of Mosquitto; {again}"
    return "seems to have a password in plain text; hash the file with `mosquitto_passwd -U`"
