"""`flockmq user`: changes the users file of a device, which `flockmq_broker/security/users/users_file.py` defines.

A running device applies a change within a second. Passwords and hashes are never printed.
"""

from __future__ import annotations

from pathlib import Path

from flockmq.cli.connection.password import read_new_password
from flockmq.cli.output.text import count_of, print_json, print_line
from flockmq.cli.service.service_files import become_service_user
from flockmq_agent.core.config.paths import path_exists
from flockmq_broker.api.errors import UsersUnusable
from flockmq_broker.api.runtime import read_text
from flockmq_broker.api.security import (
    FILE_BYTES_MAX,
    Acl,
    Role,
    User,
    change_users,
    check_user_name,
    hash_password,
    parse_users,
    read_users,
)


def add(file: Path, name: str, role: Role | None) -> None:
    """Add a user, or change a user's password.

    Args:
        file: The users file; created if it does not exist.
        name: The user's name.
        role: The user's role; None: unchanged, or `device` for a new user.

    Raises:
        UsersUnusable: The file cannot be used, or the name is invalid.
        ConfigError: The password is invalid.
    """
    check_user_name(name)
    become_service_user(file)
    new_file = not path_exists(file)
    if not new_file:
        read_users(file)  # fail before asking for a password
    stored = hash_password(read_new_password(name))
    with change_users(file) as content:
        before = content.users.get(name)
        role = role or (before.role if before else Role.DEVICE)
        content.users[name] = User(name, role, stored)
    print_line(f"{'changed' if before else 'added'} user {name}, role {role}, in {file}")
    if content.acl is not None and name not in content.acl.users and role is not Role.OPERATOR:
        print_line(f"the ACL in {file} gives {name} no topics of its own; add them below [acl]")
    if new_file:
        _print_usage(file)


def import_mosquitto(file: Path, passwords: Path | None, acl_file: Path | None) -> None:
    """Copy Mosquitto's users and ACL into a users file. Existing users keep their roles; the ACL is replaced.

    Raises:
        FlockmqError: A file cannot be used. The users file is then unchanged.
    """
    users: dict[str, User] = {}
    if passwords is not None:
        users = parse_users(_read(passwords, "the password file"), str(passwords)).users
    acl = None if acl_file is None else Acl(_read(acl_file, "the ACL file"), str(acl_file))
    become_service_user(file)  # only now, since Mosquitto's files may need root
    new_file = not path_exists(file)
    with change_users(file) as content:
        for name, user in users.items():
            content.users[name] = content.users.get(name, user)._replace(stored=user.stored)
        content.acl = acl or content.acl
    if passwords is not None:
        print_line(f"imported {count_of(len(users), 'user')} from {passwords} into {file}")
    if acl is not None:
        print_line(f"imported the ACL from {acl_file} into {file}")
        if unknown := [name for name in acl.users if name and name not in content.users]:
            print_line(
                f"the ACL lists users without a password, who cannot log in: {', '.join(unknown)}; "
                "the ACL does not limit a fleet certificate of such a name"
            )
        if None in acl.users:
            print_line('its rules for clients without a name need anonymous = "device" in [users]')
    if new_file:
        _print_usage(file)


def _read(path: Path, what: str) -> str:
    try:
        return read_text(path, what, bytes_max=FILE_BYTES_MAX)
    except OSError as error:
        raise UsersUnusable(f"{what} {path} cannot be read: {error.strerror}") from None


def _print_usage(file: Path) -> None:
    where = file if file.parent == Path() else file.absolute()
    print_line(f'to use this file, add [users] with file = "{where}" to device.toml')


def remove(file: Path, name: str) -> None:
    """Remove a user.

    Raises:
        UsersUnusable: The file cannot be used, or does not contain the user.
    """
    become_service_user(file)
    with change_users(file) as content:
        users = content.users
        if name not in users:
            names = ", ".join(users) or "none"
            raise UsersUnusable(f"there is no user {name} in {file}; existing users: {names}")
        del users[name]
        content.removed.append(name)
    print_line(f"removed user {name} from {file}")


def list_users(file: Path, *, as_json: bool = False) -> None:
    """Print the users and their roles.

    Raises:
        UsersUnusable: The file is missing or cannot be used.
    """
    become_service_user(file)
    content = read_users(file)
    users = content.users
    if as_json:
        print_json({"users": [{"name": user.name, "role": user.role} for user in users.values()]})
        return
    print_line(f"{file}: {count_of(len(users), 'user')}")
    for user in users.values():
        print_line(f"  {user.role} {user.name}")
    if content.acl is not None:
        print_line("the ACL at the end of the file limits the topics of all users except operators")
