"""Reads passwords from a prompt, standard input or a file; never from the command line, which other users can see."""

from __future__ import annotations

import getpass
import os
import sys
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.errors import ConfigError
from flockmq_broker.api.runtime import passwords_in, read_passwords

if TYPE_CHECKING:
    from pathlib import Path

PASSWORD_LENGTH_MIN: Final = 8
"""Minimum characters, as in NIST SP 800-63B. Devices throttle guesses, but a stolen users file can be attacked much
faster."""
PASSWORD_BYTES_MAX: Final = 1024
"""Maximum password size. MQTT itself allows 65,535 bytes."""
NOT_UTF_8: Final = "is not UTF-8 text, which MQTT requires; save or type it as UTF-8"


class Login(NamedTuple):
    """A user name and its password."""

    name: str
    passwords: tuple[bytes, ...]
    """Candidate interpretations of the entered password, in UTF-8, the most likely first."""


def read_new_password(name: str) -> bytes:
    """Read a new password for a user: typed twice without echo, or the first line of standard input.

    Raises:
        ConfigError: The password is too short or too long, or the two entries differ.
    """
    password, *_ = _read_typed(f"password for {name}: ") or [b""]
    if len(password.decode()) < PASSWORD_LENGTH_MIN or len(password) > PASSWORD_BYTES_MAX:
        raise ConfigError(
            f"a password needs {PASSWORD_LENGTH_MIN} characters or more, and {PASSWORD_BYTES_MAX} bytes at most; "
            "choose another one"
        )
    if sys.stdin.isatty() and password not in _read_typed("repeat the password: ")[:1]:
        raise ConfigError("the two passwords differ; nothing was changed")
    return password


def read_login(name: str | None, file: Path | None) -> Login | None:
    """Return a user's login; None if `name` is None.

    Args:
        name: The user's name.
        file: File with the password, mode 0600. If None, the password is prompted for, or read from standard input.

    Raises:
        ConfigError: A file is given without a name, or the name is not valid UTF-8.
        SecretUnusable: The file cannot be used.
    """
    if name is None:
        if file is not None:
            raise ConfigError("--password-file needs the name of its user; add --user")
        return None
    if not _is_utf_8(os.fsencode(name)):
        raise ConfigError(f"the user name {NOT_UTF_8}")
    if file is None:
        return Login(name, _read_typed(f"password of {name}: ") or (b"",))
    passwords = read_passwords(file, "password file")
    if not all(map(_is_utf_8, passwords)):
        raise ConfigError(f"the password file {file} {NOT_UTF_8}")
    return Login(name, passwords)


def _is_utf_8(password: bytes) -> bool:
    try:
        password.decode()
    except UnicodeDecodeError:
        return False
    return True


def _read_typed(prompt: str) -> tuple[bytes, ...]:
    """Return the candidate interpretations of a typed or piped password, the most likely first; empty without input.

    Raises:
        ConfigError: The password is not in the terminal's encoding.
    """
    try:
        typed = getpass.getpass(prompt) if sys.stdin.isatty() else sys.stdin.readline()
        return passwords_in(typed.encode())
    except UnicodeError:
        raise ConfigError(f"the password {NOT_UTF_8}") from None
