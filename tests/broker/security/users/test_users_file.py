"""The users file of a device: its format, changes, and files that cannot be used."""

import os
import stat

import pytest

from flockmq_broker.base.errors import UsersUnusable
from flockmq_broker.security.identity.member import Identity, Role
from flockmq_broker.security.users import passwords, users_file
from flockmq_broker.security.users.passwords import DUMMY_HASH, hash_password, is_hash, matches
from flockmq_broker.security.users.users_file import (
    User,
    Users,
    change_users,
    check_user_name,
    read_users,
)
from tests.support.users import OTHER, STORED, written


def test_password_matches_only_its_hash(quick_hashes):
    one, again = hash_password(b"correct horse"), hash_password(b"correct horse")
    assert one != again
    assert is_hash(one)
    assert matches(b"correct horse", one)
    assert matches(b"correct horse", again)
    assert not matches(b"correct horsf", one)
    assert not matches(b"", DUMMY_HASH)


def test_all_hashes_have_the_documented_cost(monkeypatch):
    """Hashes with another cost are refused, since they would take another time."""
    calls = []
    monkeypatch.setattr(
        passwords.hashlib, "scrypt", lambda *_, **options: calls.append(options) or bytes(32)
    )
    hash_password(b"x")
    assert not matches(b"x", DUMMY_HASH)
    for options in calls:
        assert (options["n"], options["r"], options["p"]) == (2**14, 8, 5)
        assert len(options["salt"]) == 16
    assert len(calls) == 2
    for text in (
        "",
        "x",
        STORED[:-1],
        STORED + "A",
        STORED.replace("ln=14", "ln=04"),
        STORED + "\n",
    ):
        assert not is_hash(text)


def test_users_are_written_and_read(tmp_path):
    path = tmp_path / "users"
    with change_users(path) as content:
        content.users["anna"] = User("anna", Role.VIEWER, STORED)
        content.users["bob.1"] = User("bob.1", Role.OPERATOR, OTHER)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert read_users(path).users == {
        "anna": User("anna", Role.VIEWER, STORED),
        "bob.1": User("bob.1", Role.OPERATOR, OTHER),
    }
    with change_users(path) as content:
        del content.users["anna"]
    assert list(read_users(path).users) == ["bob.1"]


def test_failed_change_keeps_the_file(tmp_path):
    path = written(tmp_path / "users", f"anna viewer {STORED}")

    def fail():
        with change_users(path) as content:
            content.users.clear()
            raise KeyError

    with pytest.raises(KeyError):
        fail()
    assert list(read_users(path).users) == ["anna"]


def test_comments_and_empty_lines_are_ignored(tmp_path):
    path = written(tmp_path / "users", "# mine", "", f"  anna  viewer   {STORED}")
    assert list(read_users(path).users) == ["anna"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_file_saved_by_windows_is_read(tmp_path, encoding):
    path = written(tmp_path / "users")
    path.write_bytes(f"  # mine\r\nanna viewer {STORED}\r\n".encode(encoding))
    assert read_users(path).users == {"anna": User("anna", Role.VIEWER, STORED)}


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        (["anna viewer"], "line 1 .*damaged.*flockmq user add"),
        (["# ok", f"anna boss {STORED}"], "line 2 .*damaged"),
        ([f"anna viewer {STORED} x"], "line 1 .*damaged"),
        ([f"an\x7fna viewer {STORED}"], "line 1 .*damaged"),
        ([f"anna viewer {STORED[:-1]}"], "line 1 .*damaged"),
        ([f"anna viewer {STORED.replace('ln=14', 'ln=10')}"], "line 1 .*damaged"),
        (["anna viewer secret-in-clear"], "line 1 .*damaged"),
        ([f"anna viewer {STORED}", f"anna device {OTHER}"], "line 2 .* repeats user anna"),
        (["\udcff"], "line 1 .*damaged"),
        (["x" * 1_100_000], "more than 1048576 bytes"),
        ([f"u{n} viewer {STORED}" for n in range(1025)], "has 1025 users, but at most 1024"),
    ],
)
def test_error_names_the_damaged_line_without_its_content(tmp_path, lines, reason):
    path = tmp_path / "users"
    path.write_bytes("".join(f"{line}\n" for line in lines).encode(errors="surrogateescape"))
    path.chmod(0o600)
    with pytest.raises(UsersUnusable, match=reason) as raised:
        read_users(path)
    assert "scrypt" not in str(raised.value)
    assert "secret" not in str(raised.value)
    before = path.read_bytes()
    with pytest.raises(UsersUnusable), change_users(path):
        pass
    assert path.read_bytes() == before


def test_missing_file_and_one_that_others_can_read_are_refused(tmp_path):
    path = written(tmp_path / "users", f"anna viewer {STORED}", mode=0o640)
    with pytest.raises(UsersUnusable, match=r"mode 0640.*chmod 600"):
        read_users(path)
    with pytest.raises(UsersUnusable, match=r"no users file .*flockmq user add NAME --file"):
        Users(tmp_path / "nothing")
    with (
        pytest.raises(UsersUnusable, match=r"the folder .* cannot be used"),
        change_users(tmp_path / "no" / "users"),
    ):
        pass


@pytest.mark.parametrize(
    "name", ["anna@home.example", "a:b", "Jörg  Müller", "viewer", "x" * 64, "a device b", "愛"]
)
def test_names_that_people_use_are_read_as_written(tmp_path, name):
    check_user_name(name)
    path = tmp_path / "users"
    with change_users(path) as content:
        content.users[name] = User(name, Role.VIEWER, STORED)
    assert read_users(path).users == {name: User(name, Role.VIEWER, STORED)}


def test_login_of_http_is_split_after_a_known_name(tmp_path):
    found = Users(written(tmp_path / "users", f"a viewer {STORED}", f"a:b viewer {STORED}"))
    assert found.split_login("a:secret") == ("a", "secret")
    assert found.split_login("a:b:secret:1") == ("a:b", "secret:1")
    assert found.split_login("a:b") == ("a", "b")
    assert found.split_login("c:d:secret") == ("c", "d:secret")


@pytest.mark.parametrize(
    "name", ["", " a", "a ", "#a", "a\nb", "a\tb", "\ufffd", "x" * 65, "../x\x1b[2J"]
)
def test_invalid_user_names_are_refused(name):
    with pytest.raises(UsersUnusable, match="is not a valid user name; use 1 to 64") as raised:
        check_user_name(name)
    assert str(raised.value).isprintable()


def test_number_of_users_is_limited(tmp_path, monkeypatch):
    monkeypatch.setattr(users_file, "USERS_MAX", 2)
    path = written(tmp_path / "users", f"a viewer {STORED}", f"b viewer {STORED}")
    with pytest.raises(UsersUnusable, match=r"more than 2 users"), change_users(path) as content:
        content.users["c"] = User("c", Role.VIEWER, STORED)
    assert len(read_users(path).users) == 2


def test_changes_are_read_and_a_damaged_file_changes_nothing(tmp_path):
    path = written(tmp_path / "users", f"anna viewer {STORED}")
    found = Users(path)
    assert len(found) == 1
    found.refresh()
    assert found.version == 0
    with change_users(path) as content:
        content.users["bob"] = User("bob", Role.DEVICE, OTHER)
    found.refresh()
    assert found.get("bob") == User("bob", Role.DEVICE, OTHER)
    assert found.version == 1
    for spoil in (
        lambda: written(path, "damaged"),
        lambda: written(path, f"anna viewer {STORED}", "[acl]", "topc a/#"),
        lambda: path.chmod(0o644),
        path.unlink,
        path.mkdir,
    ):
        spoil()
        before = found.version
        found.refresh()
        assert found.version == before + 1
        assert len(found) == 2
        assert found.get("bob")
        assert found.problem
    path.rmdir()
    written(path, f"bob device {OTHER}")
    found.refresh()
    assert not found.problem
    assert found.get("bob")


def test_user_with_role_device_has_the_identity_of_the_device():
    assert User("anna", Role.DEVICE).identity("lot-1") == Identity("", "lot-1", Role.DEVICE)
    assert User("anna", Role.VIEWER).identity("lot-1") == Identity("", "anna", Role.VIEWER)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_file_changed_by_root_keeps_its_owner(tmp_path):
    path = written(tmp_path / "users", f"anna viewer {STORED}")
    os.chown(path, 12_345, 12_346)
    with change_users(path) as content:
        content.users["bob"] = User("bob", Role.DEVICE, OTHER)
    assert (path.stat().st_uid, path.stat().st_gid) == (12_345, 12_346)


def test_half_written_file_neither_lifts_the_acl_nor_cuts_a_rule(tmp_path):
    path = written(tmp_path / "users", f"bob device {STORED}", "[acl]", "pattern read a/b/#")
    users, whole = Users(path), path.read_text()
    rules = users.rules_for(None, "c")
    for length in range(len(whole) + 1):
        path.write_text(whole[:length])
        users.refresh()
        assert users.rules_for(None, "c") == rules, whole[:length]
    assert not users.problem


def test_acl_is_removed_only_by_a_reload_while_users_change_at_once(tmp_path):
    path = written(tmp_path / "users", f"bob device {STORED}", "[acl]", "topic a/#")
    users = Users(path)
    written(path, f"anna device {STORED}")
    users.refresh()
    assert users.get("bob") is None
    assert "SIGHUP" in users.problem
    users.refresh(force=True)
    assert (users.rules_for(None, "c"), users.problem) == (None, "")


@pytest.mark.parametrize("acl", ["topic a\n", "topic a/#\n", "topic a/#", "topic c"])
def test_acl_that_was_shortened_on_purpose_applies(tmp_path, acl):
    path = written(tmp_path / "users", "[acl]", "topic a/#", "topic b")
    users = Users(path)
    path.write_text(f"[acl]\n{acl}")
    users.refresh()
    assert (len(users.rules_for(None, "c").rules), users.problem) == (1, "")
