"""`flockmq user`: changes the users file of a device, which `flockmq_broker/security/users/users_file.py` defines.

A running device applies a change within a second. Passwords and hashes are never printed.
"""

from __future__ import annotations

from pathlib import Path

from flockmq_agent.cli.connection.password import read_new_password
from flockmq_agent.cli.output.text import count_of, print_json, print_line
from flockmq_agent.core.config.paths import path_exists
from flockmq_broker.api.errors import UsersUnusable
from flockmq_broker.api.security import (
    Role,
    User,
    change_users,
    check_user_name,
    hash_password,
    read_users,
)

__all__ = ["add", "list_users", "remove"]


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
    new_file = not path_exists(file)
    if not new_file:
        read_users(file)  # fail before asking for a password
    stored = hash_password(read_new_password(name))
    with change_users(file) as users:
        before = users.get(name)
        role = role or (before.role if before else Role.DEVICE)
        users[name] = User(name, role, stored)
    print_line(f"{'changed' if before else 'added'} user {name}, role {role}, in {file}")
    if new_file:
        where = file if file.parent == Path() else file.absolute()
        print_line(f'to use this file, add [users] with file = "{where}" to device.toml')


def remove(file: Path, name: str) -> None:
    """Remove a user.

    Raises:
        UsersUnusable: The file cannot be used, or does not contain the user.
    """
    with change_users(file) as users:
        if name not in users:
            names = ", ".join(users) or "none"
            raise UsersUnusable(f"there is no user {name} in {file}; existing users: {names}")
        del users[name]
    print_line(f"removed user {name} from {file}")


def list_users(file: Path, *, as_json: bool = False) -> None:
    """Print the users and their roles.

    Raises:
        UsersUnusable: The file is missing or cannot be used.
    """
    users = read_users(file)
    if as_json:
        print_json({"users": [{"name": user.name, "role": user.role} for user in users.values()]})
        return
    print_line(f"{file}: {count_of(len(users), 'user')}")
    for user in users.values():
        print_line(f"  {user.role} {user.name}")
