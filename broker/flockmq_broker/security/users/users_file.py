"""Reads and changes the users file of a device: who may log in with a name and a password, and with which role.

Each line has a user's name, which may contain spaces, the role and a salted hash. A line of Mosquitto's password file,
`name:hash`, is a user with role `device`. The roles are the same as in certificates. A user with role `device` is a
program of this device and may publish in the device's name, as every local program may if there are no users. After a
line `[acl]`, the rest of the file limits the users' topics (`acl/topic_rules.py`).

Only the owner can read the file. While it cannot be used, a running device keeps its last valid content, and reports
the reason, never with a hash.

`flockmq user` replaces the file as a whole. Other tools do not, so a missing user may only be unwritten yet.
`flockmq user remove` therefore leaves a comment that names the user. Likewise, an ACL that has vanished or breaks off
stays in force until a reload.
"""

from __future__ import annotations

import fcntl
import os
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import StrEnum
from shlex import quote
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.base.errors import SecretMissing, SecretUnusable, TextFileError, UsersUnusable
from flockmq_broker.base.files.secret_file import read_private, write_file
from flockmq_broker.base.files.text_file import decode_text
from flockmq_broker.security.acl.topic_rules import Acl, TopicRules
from flockmq_broker.security.identity.member import Identity, Role
from flockmq_broker.security.users.mosquitto_hashes import is_mosquitto_hash, why_unreadable
from flockmq_broker.security.users.passwords import is_hash

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

USERS_MAX: Final = 1024
"""Maximum users (people and programs) of one device: one for each persistent session. Fleet-wide access uses
certificates instead."""
FILE_BYTES_MAX: Final = 1024 * 1024
"""Maximum size of the users file. A user's line has 500 bytes at most, which leaves as much for that user's rules."""
NAME_CHARACTERS_MAX: Final = 64
"""Maximum length of a user name: longer than most e-mail addresses."""
_HEADING: Final = (
    "# Name, role and salted hash of this device's users. `flockmq user` changes it.\n"
)
_REMOVED: Final = "# `flockmq user remove` has removed "
_REMOVED_MAX: Final = 64
"""How many removals the file records. The sessions of earlier ones end after their grace period at the latest."""
_ACL_HEADING: Final = "[acl]"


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
    """The rights of clients without TLS and without a user name, on a device that has users."""

    REFUSED = "refused"
    VIEWER = "viewer"
    DEVICE = "device"


@dataclass
class UsersFile:
    """The content of a users file."""

    users: dict[str, User] = field(default_factory=dict)
    """The users, by name."""
    acl: Acl | None = None
    """The rules for topics; None if only roles limit the users."""
    removed: list[str] = field(default_factory=list)
    """The names that were removed on purpose, the newest last."""
    ends_within_line: bool = field(default=False, compare=False)
    """Whether the last line has no line break."""


def read_users(path: Path) -> UsersFile:
    """Read a users file.

    Raises:
        UsersUnusable: The file does not exist or cannot be read, other users may read it, or a line is damaged.
    """
    try:
        content = read_private(path, "users file", bytes_max=FILE_BYTES_MAX)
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
    return parse_users(text, f"the users file {path}")


def parse_users(text: str, where: str) -> UsersFile:
    """Parse a users file, or a password file of Mosquitto. `where` names the file, for messages.

    Raises:
        UsersUnusable: A line is damaged, or there are too many users.
    """
    content, lines = UsersFile(ends_within_line=not text.endswith("\n")), text.splitlines()
    for number, line in enumerate(map(str.strip, lines), 1):
        if line == _ACL_HEADING:
            content.acl = Acl("\n".join(lines[number:]), where, number + 1)
            break
        if line.startswith(_REMOVED):
            content.removed.append(line.removeprefix(_REMOVED))
        if not line or line.startswith("#"):
            continue
        user = _read_user(line, f"line {number} of {where}")
        if user.name in content.users:
            raise UsersUnusable(
                f"line {number} of {where} repeats user {user.name}; remove one of the lines"
            )
        content.users[user.name] = user
    if len(content.users) > USERS_MAX:
        raise UsersUnusable(
            f"{where} has {len(content.users)} users, but at most {USERS_MAX} are allowed"
        )
    return content


def _read_user(line: str, where: str) -> User:
    """Read a line in either format, or raise `UsersUnusable`."""
    fields = line.rsplit(maxsplit=2)
    if len(fields) == 3 and fields[1] in tuple(Role):
        if _is_name(fields[0]) and is_hash(fields[2]):
            return User(fields[0], Role(fields[1]), fields[2])
    elif ":" in line:
        name, _, stored = line.partition(":")
        if not is_mosquitto_hash(stored):
            raise UsersUnusable(f"{where} {why_unreadable(stored)}")
        if not _is_name(name):
            raise UsersUnusable(
                f"{where} needs a user name of 1 to {NAME_CHARACTERS_MAX} printable characters"
            )
        return User(name, Role.DEVICE, stored)
    raise UsersUnusable(
        f"{where} is damaged; remove it, and add its user again with `flockmq user add`"
    )


def _format(content: UsersFile) -> str:
    lines = [
        # These users stay in Mosquitto's format, in case Mosquitto still reads the same file.
        f"{name}:{stored}\n"
        if role is Role.DEVICE and is_mosquitto_hash(stored) and ":" not in name
        else f"{name} {role} {stored}\n"
        for name, role, stored in content.users.values()
    ]
    removed = [name for name in content.removed if name not in content.users]
    lines += [f"{_REMOVED}{name}\n" for name in removed[-_REMOVED_MAX:]]
    if content.acl is not None:
        lines.append(f"\n{_ACL_HEADING}\n{content.acl.text.rstrip()}\n")
    return _HEADING + "".join(lines)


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
def change_users(path: Path) -> Iterator[UsersFile]:
    """Yield the content of a users file for editing, and write it back unless an exception is raised.

    A lock admits one process at a time.

    Raises:
        UsersUnusable: The file cannot be read or written, or would become too long.
    """
    try:
        lock = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    except OSError as error:
        raise UsersUnusable(f"the folder {path.parent} cannot be used: {error.strerror}") from None
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        content = read_users(path) if path.exists() else UsersFile()
        yield content
        if len(content.users) > USERS_MAX:
            raise UsersUnusable(
                f"{path} would have more than {USERS_MAX} users, the maximum; remove some with `flockmq user remove`"
            )
        encoded = _format(content).encode()
        if len(encoded) > FILE_BYTES_MAX:
            raise UsersUnusable(f"{path} would have more than {FILE_BYTES_MAX} bytes, the maximum")
        write_file(path, encoded, secret=True)
    except SecretUnusable as error:
        raise UsersUnusable(str(error)) from None
    finally:
        os.close(lock)


def _is_cut_off(content: UsersFile, before: Acl) -> bool:
    """Return whether a file ends before its earlier ACL, or within one of its lines."""
    if content.acl is None:
        return True
    text, whole = content.acl.text, before.text
    if not text.strip():
        return bool(whole.strip())
    return (
        content.ends_within_line
        and whole.startswith(text)
        and not f"{whole}\n".startswith(f"{text}\n")
    )


class Users:
    """The users of a running device, reloaded when the file changes.

    Raises:
        UsersUnusable: The file cannot be used.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._file_version = self._read_file_version()
        self._content = read_users(path)
        self.problem = ""
        """Why the file cannot be used at present, so that its last valid content applies; empty if it is usable."""
        self.version = 0
        """Number of changes of the file since the start."""

    def __len__(self) -> int:
        return len(self._content.users)

    def get(self, name: str) -> User | None:
        """Return the user with this name; None if there is none."""
        return self._content.users.get(name)

    def was_removed(self, name: str) -> bool:
        """Return whether a missing user was removed on purpose."""
        return name in self._content.removed

    def rules_for(self, user: User | None, client_id: str) -> TopicRules | None:
        """Return the topic rules for a user, or for a client without a name. None means that no rules apply.

        Operators are exempt, since flockmq's commands need topics that an ACL file of Mosquitto does not name.
        """
        if self._content.acl is None or (user is not None and user.role is Role.OPERATOR):
            return None
        return self._content.acl.rules_for((user or ANYBODY).name or None, client_id)

    def split_login(self, login: str) -> tuple[str, str]:
        """Split an HTTP login, `name:password`, into name and password. A known user's name may contain colons."""
        for end in range(min(len(login) - 1, NAME_CHARACTERS_MAX), 0, -1):
            if login[end] == ":" and login[:end] in self._content.users:
                return login[:end], login[end + 1 :]
        name, _, password = login.partition(":")
        return name, password

    def refresh(self, *, force: bool = False) -> None:
        """Read the file again if it has changed, or if `force` is set. Takes 2 us otherwise."""
        file_version = self._read_file_version()
        if file_version == self._file_version and not force:
            return
        self._file_version = file_version
        self.version += 1
        try:
            content, self.problem = read_users(self._path), ""
        except UsersUnusable as error:
            self.problem = str(error)
            return
        acl = self._content.acl
        if acl is not None and not force and _is_cut_off(content, acl):
            content.acl = acl
            self.problem = (
                f"the ACL in {self._path} is missing or truncated, so the previous one applies; "
                "if that change is intended, send the device SIGHUP"
            )
        self._content = content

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
