"""Mosquitto's password file as a users file."""

import hashlib
from base64 import b64encode

import pytest

from flockmq_broker.base.errors import UsersUnusable
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.users import passwords
from flockmq_broker.security.users.passwords import is_hash, matches
from flockmq_broker.security.users.users_file import User, change_users, read_users
from tests.support.users import MOSQUITTO_6, MOSQUITTO_7, MOSQUITTO_PASSWORD, STORED, written


@pytest.mark.parametrize("stored", [MOSQUITTO_6, MOSQUITTO_7])
def test_password_matches_and_a_wrong_one_costs_as_much_as_an_unknown_name(stored, monkeypatch):
    calls = []
    monkeypatch.setattr(passwords.hashlib, "scrypt", lambda *_, **__: calls.append(1) or b"")
    assert matches(MOSQUITTO_PASSWORD, stored)
    assert not calls
    assert not matches(b"correct horsf", stored)
    assert len(calls) == 1


def test_hash_with_a_long_salt_and_more_iterations_is_read():
    salt = bytes(range(64))
    key = hashlib.pbkdf2_hmac("sha512", b"secret", salt, 1000)
    stored = f"$7$1000${b64encode(salt).decode()}${b64encode(key).decode()}"
    assert is_hash(stored)
    assert matches(b"secret", stored)


def test_lines_keep_their_format_when_the_file_is_changed(tmp_path):
    lines = [f"old board:{MOSQUITTO_6}", f"a device:{MOSQUITTO_7}"]
    path = written(tmp_path / "users", *lines, f"anna viewer {MOSQUITTO_7}")
    with change_users(path) as content:
        content.users["bob"] = User("bob", Role.DEVICE, STORED)
    assert path.read_text().splitlines()[1:3] == lines
    assert list(read_users(path).users.values()) == [
        User("old board", Role.DEVICE, MOSQUITTO_6),
        User("a device", Role.DEVICE, MOSQUITTO_7),
        User("anna", Role.VIEWER, MOSQUITTO_7),
        User("bob", Role.DEVICE, STORED),
    ]


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("anna:secret", "plain text; hash the file with `mosquitto_passwd -U`"),
        ("anna:", "has no password"),
        ("anna:$argon2id$v=19$m=19456,t=2,p=1$secret$secret", "Argon2.*-H sha512-pbkdf2"),
        ("anna:PBKDF2$sha512$100000$secret$secret", r"no complete \$6\$ or \$7\$ hash"),
        (f"anna:{MOSQUITTO_7[:-5]}", "no complete"),
        (f"anna:{MOSQUITTO_7.replace('$101$', '$0$')}", "no complete"),
        (f"anna:{MOSQUITTO_7.replace('$101$', '$2000000$')}", "more than 1000000 iterations"),
        (f"{'a' * 65}:{MOSQUITTO_7}", "user name of 1 to 64"),
    ],
)
def test_unreadable_line_is_explained_without_its_content(tmp_path, line, reason):
    with pytest.raises(UsersUnusable, match=f"line 1 of the users file .*{reason}") as raised:
        read_users(written(tmp_path / "users", line))
    assert "secret" not in str(raised.value)
