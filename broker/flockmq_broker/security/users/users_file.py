"""Reads and changes the users file of a device: who may log in with a name and a password, and with which role.

Each line has a user's name, which may contain spaces, the role and a salted hash. Only the owner can read the file.
While the file cannot be used, no user can log in, and the reason is reported, never with a hash. The roles are the same
as in certificates. A user with role `device` is a program of this device and may publish in the device's name, as every
local program may if there are no users.

The file must be replaced as a whole, as `flockmq user` does.
"""

from __future__ import annotations

import fcntl
import os
from contextlib import contextmanager
from enum import StrEnum
from shlex import quote
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.base.errors import SecretMissing, SecretUnusable, TextFileError, UsersUnusable
from flockmq_broker.base.files.secret_file import read_private, write_file
from flockmq_broker.base.files.text_file import decode_text
from flockmq_broker.security.identity.member import Identity, Role
from flockmq_broker.security.users.passwords import is_hash

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

__all__ = [
    "ANYBODY",
    "Anonymous",
    "User",
    "Users",
    "UsersAt",
    "change_users",
    "check_user_name",
    "read_users",
]

USERS_MAX: Final = 256
"""Maximum users (people and programs) of one device. Fleet-wide access uses certificates instead. An estimate, not
measured."""
_FILE_BYTES_MAX: Final = 128 * 1024
"""Maximum size of the users file. A line has 400 bytes at most."""
NAME_CHARACTERS_MAX: Final = 64
"""Maximum length of a user name: longer than most e-mail addresses."""
_HEADING: Final = (
    "# Name, role and salted hash of this device's users. `flockmq user` changes it.\n"
)


class User(NamedTuple):
    """A person or program that logs in with a password."""

    name: str
    role: Role
    stored: str = ""
    """The hash of the password."""

    def identity(self, device: str) -> Identity:
        """Return the identity by which this device checks the user's permissions."""
        return Identity("", device if self.role is Role.DEVICE else self.name, self.role)


ANYBODY: Final = User("", Role.VIEWER)
"""A client without a user name, where such clients may only subscribe (`Anonymous.VIEWER`)."""


class Anonymous(StrEnum):
    """What clients without TLS and without a user name may do if the device has users."""

    REFUSED = "refused"
    VIEWER = "viewer"
    DEVICE = "device"


def read_users(path: Path) -> dict[str, User]:
    """Return the users in a file, by name.

    Raises:
        UsersUnusable: The file does not exist or cannot be read, other users may read it, or a line is damaged.
    """
    try:
        content = read_private(path, "users file", bytes_max=_FILE_BYTES_MAX)
    except SecretMissing:
        raise UsersUnusable(
            f"there is no users file {path}; create it with `flockmq user add NAME --file {quote(str(path))}`"
        ) from None
    except SecretUnusable as error:
        raise UsersUnusable(str(error)) from None
    try:
        text = decode_text(content, "it")
    except TextFileError:
        # Comments may have another encoding. A user line with such characters is refused below.
        text = content.decode(errors="replace")
    users: dict[str, User] = {}
    for number, line in enumerate(text.splitlines(), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        user = _user(line.rsplit(maxsplit=2))
        if user is None:
            raise UsersUnusable(
                f"line {number} of the users file {path} is damaged; remove it, and add its user again with "
                "`flockmq user add`"
            )
        if user.name in users:
            raise UsersUnusable(
                f"line {number} of the users file {path} repeats user {user.name}; remove one of the lines"
            )
        users[user.name] = user
    if len(users) > USERS_MAX:
        raise UsersUnusable(
            f"the users file {path} has {len(users)} users, but at most {USERS_MAX} are allowed"
        )
    return users


def _user(fields: list[str]) -> User | None:
    if len(fields) != 3 or not _is_name(name := fields[0].strip()) or not is_hash(fields[2]):
        return None
    try:
        return User(name, Role(fields[1]), fields[2])
    except ValueError:
        return None


def _is_name(name: str) -> bool:
    """Return whether a user name is valid. U+FFFD appears if the file is not encoded as UTF-8."""
    return (
        0 < len(name) <= NAME_CHARACTERS_MAX
        and name.isprintable()
        and name == name.strip()
        and not name.startswith("#")
        and "\ufffd" not in name
    )


def check_user_name(name: str) -> None:
    """Check that a name is valid for a user.

    Raises:
        UsersUnusable: The name is not valid.
    """
    if not _is_name(name):
        raise UsersUnusable(
            f"{name!r} is not a valid user name; use 1 to {NAME_CHARACTERS_MAX} printable characters, the first "
            "one neither # nor a space"
        )


@contextmanager
def change_users(path: Path) -> Iterator[dict[str, User]]:
    """Yield the users in a file for editing, and write them back unless an exception is raised.

    A lock admits one process at a time.

    Raises:
        UsersUnusable: The file cannot be read or written, or there are too many users.
    """
    try:
        lock = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    except OSError as error:
        raise UsersUnusable(f"the folder {path.parent} cannot be used: {error.strerror}") from None
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        users = read_users(path) if path.exists() else {}
        yield users
        if len(users) > USERS_MAX:
            raise UsersUnusable(
                f"{path} already has {USERS_MAX} users, the maximum; remove one with `flockmq user remove`"
            )
        lines = (f"{user.name} {user.role} {user.stored}\n" for user in users.values())
        write_file(path, (_HEADING + "".join(lines)).encode(), secret=True)
    except SecretUnusable as error:
        raise UsersUnusable(str(error)) from None
    finally:
        os.close(lock)


class Users:
    """The users of a running device, reloaded when the file changes.

    Raises:
        UsersUnusable: The file cannot be used.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._file_version = self._read_file_version()
        self._users = read_users(path)
        self.problem = ""
        """Why the file cannot be used at present, in which case there are no users; empty if it is usable."""
        self.version = 0
        """Number of changes of the file since the start."""

    def __len__(self) -> int:
        return len(self._users)

    def get(self, name: str) -> User | None:
        """Return the user with this name; None if there is none."""
        return self._users.get(name)

    def split_login(self, login: str) -> tuple[str, str]:
        """Split an HTTP login, `name:password`, into name and password. A known user's name may contain colons."""
        for end in range(min(len(login) - 1, NAME_CHARACTERS_MAX), 0, -1):
            if login[end] == ":" and login[:end] in self._users:
                return login[:end], login[end + 1 :]
        name, _, password = login.partition(":")
        return name, password

    def refresh(self) -> None:
        """Read the file again if it has changed; takes 2 us if not."""
        file_version = self._read_file_version()
        if file_version == self._file_version:
            return
        self._file_version = file_version
        self.version += 1
        try:
            self._users, self.problem = read_users(self._path), ""
        except UsersUnusable as error:
            self._users, self.problem = {}, str(error)

    def _read_file_version(self) -> tuple[int, ...]:
        """Return numbers that change whenever the file is replaced or written; empty if it does not exist."""
        try:
            status = self._path.stat()
        except OSError:
            return ()
        return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


class UsersAt(NamedTuple):
    """The users of a device, and what clients without a user name may do."""

    users: Users
    anonymous: Anonymous = Anonymous.REFUSED
