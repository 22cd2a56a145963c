"""Reads and writes secrets (keys, passwords) in files that only their owner can read.

A secret in a file that other users can read is refused. Group access is allowed only for a file that the system
provides to a service: a systemd credential, or a file owned by root, as PostgreSQL allows. A secret is never written
where others could read it, not even for a moment. A byte-order mark and the line ending are not part of a secret, and
neither are spaces around a key. A password may end with a space, so a file yields two possible passwords. Messages
never contain the secret.
"""

from __future__ import annotations

import contextlib
import os
import stat
from shlex import quote
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.base.errors import SecretMissing, SecretUnusable, TextFileError
from flockmq_broker.base.files.journal import sync_directory
from flockmq_broker.base.files.os_errors import why_unwritable
from flockmq_broker.base.files.text_file import decode_characters

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

SECRET_BYTES_MAX: Final = 4096
"""Maximum size of a secret. No key is longer, and a wrong path may lead to a file of any size."""


def read_secret(path: Path, what: str, *, bytes_min: int = 1) -> bytes:
    """Return the key in a file.

    Args:
        path: The file; mode 0600 or stricter.
        what: What the file contains, for messages.
        bytes_min: Minimum length; 1: the key belongs to a certificate, so a new one cannot replace it.

    Raises:
        SecretUnusable: The file does not exist, other users may read it, or the key is too short or too long.
    """
    secret = read_private(path, what, bytes_max=SECRET_BYTES_MAX)
    text = _text(secret)
    secret = secret.rstrip() if text is None else text.strip().encode()
    if not secret and bytes_min == 1:
        raise SecretUnusable(f"the {what} {path} is empty; restore it from a backup")
    if len(secret) < bytes_min:
        raise SecretUnusable(
            f"the {what} {path} has {len(secret)} bytes, but needs {bytes_min} to {SECRET_BYTES_MAX}; "
            f"create a new one with `head -c 32 /dev/urandom | base64 > {quote(str(path))}`"
        )
    return secret


def read_passwords(path: Path, what: str) -> tuple[bytes, ...]:
    """Return the possible passwords in a file: as written, and without spaces at the end.

    Raises:
        SecretUnusable: The file does not exist, other users may read it, or it is empty or too long.
    """
    passwords = passwords_in(read_private(path, what, bytes_max=SECRET_BYTES_MAX))
    if not passwords:
        raise SecretUnusable(f"the {what} {path} is empty; write the password into it")
    return passwords


def passwords_in(content: bytes) -> tuple[bytes, ...]:
    """Return the possible passwords in bytes that were saved or typed, the likeliest first; empty if there is none."""
    text = _text(content)
    candidates = [] if text is None else [text.rstrip("\r\n").encode(), text.rstrip().encode()]
    # Earlier versions included a byte-order mark in the password, and stored the hash of that.
    return tuple(
        password for password in dict.fromkeys([*candidates, content.rstrip()]) if password
    )


def _text(content: bytes) -> str | None:
    """Return a secret as text; None if it has characters that cannot be typed, so it is binary."""
    try:
        text = decode_characters(content, "it")
    except TextFileError:
        return None
    return text if "".join(text.split()).isprintable() else None


def read_private(path: Path, what: str, *, bytes_max: int) -> bytes:
    """Return the content of a file that only its owner may read.

    Raises:
        SecretMissing: The file does not exist.
        SecretUnusable: It cannot be read, other users may read it, or it is too long.
    """
    try:
        with path.open("rb") as file:
            status = os.fstat(file.fileno())
            content = file.read(bytes_max + 1)
    except FileNotFoundError as error:
        raise SecretMissing(f"the {what} {path} cannot be read: {error.strerror}") from None
    except PermissionError as error:
        raise SecretUnusable(
            f"the {what} {path} cannot be read: {error.strerror}; run this as the user who owns the file"
        ) from None
    except OSError as error:
        raise SecretUnusable(f"the {what} {path} cannot be read: {error.strerror}") from None
    mode, may_share = stat.S_IMODE(status.st_mode), _is_system_provided(path, status.st_uid)
    if mode & (0o037 if may_share else 0o077):
        command = "as root `chmod 640" if may_share and status.st_uid == 0 else "`chmod 600"
        raise SecretUnusable(
            f"the {what} {path} has mode {mode:04o}, so other users can access it; run {command} {quote(str(path))}`"
        )
    if len(content) > bytes_max:
        raise SecretUnusable(
            f"the {what} {path} has more than {bytes_max} bytes; is this the right file?"
        )
    return content


def _is_system_provided(path: Path, owner: int) -> bool:
    """Return whether the system provides a file to this service, which then cannot change the file's mode."""
    credentials = os.environ.get("CREDENTIALS_DIRECTORY")
    if credentials and path.resolve().is_relative_to(credentials):
        return True
    return owner == 0 != os.geteuid()


class NewFile(NamedTuple):
    """A file to write."""

    path: Path
    content: bytes
    secret: bool = False
    """Whether the mode is 0600, from the first byte on; otherwise it is 0644."""


def write_file(path: Path, content: bytes, *, secret: bool = False) -> None:
    """Write or replace a file atomically, even if the power fails.

    If root replaces a file, the file keeps its owner, who still has to read it.

    Args:
        path: The file.
        content: The new content.
        secret: Whether only the owner may read the file.

    Raises:
        SecretUnusable: The file cannot be written.
    """
    write_files([NewFile(path, content, secret)])


def write_files(files: Sequence[NewFile]) -> None:
    """Write or replace files that belong together. If any of them cannot be written, none is replaced.

    Raises:
        SecretUnusable: A file cannot be written.
    """
    path = files[0].path
    try:
        for path, content, secret in files:
            _write_temporary(path, content, 0o600 if secret else 0o644)
        for path, _, _ in files:
            _temporary_path(path).replace(path)
        for folder in {file.path.parent for file in files}:
            sync_directory(folder)  # otherwise a power failure may restore the old files
    except OSError as error:
        for file in files:
            with contextlib.suppress(OSError):
                _temporary_path(file.path).unlink()
        raise SecretUnusable(f"{path} cannot be written: {why_unwritable(path, error)}") from None


def _temporary_path(path: Path) -> Path:
    return path.with_name(f".{path.name}.new")


def _write_temporary(path: Path, content: bytes, mode: int) -> None:
    """Write the temporary file that will replace `path`."""
    temporary = _temporary_path(path)
    with contextlib.suppress(FileNotFoundError):
        temporary.unlink()
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    with os.fdopen(descriptor, "wb") as file:
        if os.geteuid() == 0:
            with contextlib.suppress(FileNotFoundError):
                owner = path.stat()
                os.fchown(file.fileno(), owner.st_uid, owner.st_gid)
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
