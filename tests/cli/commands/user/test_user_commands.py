"""`flockmq user`, and commands that log in to a device with a user's password."""

import json
import os
import pty
import re
import stat
import subprocess
import sys

import pytest

from flockmq_broker.security.users.passwords import matches
from flockmq_broker.security.users.users_file import read_users
from tests.support.ports import closed_port
from tests.support.program import (
    CHEAP_HASHES,
    DEADLINE_S,
    PROGRAM,
    assert_one_line,
    device,
    device_toml,
    flockmq,
    poll_until,
    running,
)
from tests.support.users import MOSQUITTO_6, MOSQUITTO_7, STORED, written

PASSWORD = "correct horse"


@pytest.fixture(autouse=True)
def _local_device(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)


def test_import_copies_users_and_acl_of_mosquitto(call, tmp_path, quick_hashes):
    users = written(tmp_path / "users", f"anna viewer {STORED}")
    written(tmp_path / "passwd", f"anna:{MOSQUITTO_6}", f"bob:{MOSQUITTO_7}", mode=0o644)
    acl = ["# the house", "topic read news/#", "user bob", "topic home/#", "user carl", "topic x"]
    written(tmp_path / "acl", *acl)
    code, out, err = call("user", "import", "--passwords", "passwd", "--acl", "acl")
    assert (code, err) == (0, "")
    assert "imported 2 users" in out
    assert "who cannot log in: carl" in out
    assert 'anonymous = "device"' in out
    assert "gives dora no topics" in call("user", "add", "dora", given=PASSWORD)[1]
    lines = users.read_text().splitlines()
    assert lines[1:3] == [f"anna viewer {MOSQUITTO_6}", f"bob:{MOSQUITTO_7}"]
    assert lines[-7:] == ["[acl]", *acl]


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["--acl", "passwd"], "line 1 of passwd is not `user NAME`"),
        (["--passwords", "passwd", "--acl", "none"], "the ACL file none cannot be read"),
        ([], "--passwords or --acl"),
    ],
)
def test_failed_import_writes_nothing(call, tmp_path, arguments, reason):
    written(tmp_path / "passwd", f"bob:{MOSQUITTO_7}")
    code, _, err = call("user", "import", *arguments)
    assert code == 2
    assert reason in err
    assert not (tmp_path / "users").exists()


def test_add_change_list_and_remove_users(call, tmp_path, quick_hashes):
    code, out, err = call("user", "add", "anna", "--role", "viewer", given=f"{PASSWORD}\r\n")
    assert (code, err) == (0, "")
    assert out.splitlines() == [
        "added user anna, role viewer, in users",
        'to use this file, add [users] with file = "users" to device.toml',
    ]
    assert stat.S_IMODE((tmp_path / "users").stat().st_mode) == 0o600
    assert (
        call("user", "add", "bob", given=PASSWORD)[1] == "added user bob, role device, in users\n"
    )
    elsewhere = call("user", "add", "carl", "--file", tmp_path / "far", given=PASSWORD)
    assert f'file = "{tmp_path}/' in elsewhere[1]
    before = read_users(tmp_path / "users").users
    assert matches(PASSWORD.encode(), before["anna"].stored)
    assert call("user", "add", "anna", given="another one\n")[1].startswith(
        "changed user anna, role viewer"
    )
    after = read_users(tmp_path / "users").users
    assert matches(b"another one", after["anna"].stored)
    assert after["bob"] == before["bob"]
    assert call("user", "list")[1] == "users: 2 users\n  viewer anna\n  device bob\n"
    assert call("user", "remove", "anna")[1] == "removed user anna from users\n"
    assert list(read_users(tmp_path / "users").users) == ["bob"]


@pytest.mark.parametrize(
    ("arguments", "given", "reason"),
    [
        (("add", "anna"), "short", "needs 8 characters or more"),
        (("add", "anna"), "", "needs 8 characters or more"),
        (("add", "anna"), "x" * 1025, "1024 bytes at most"),
        (("add", "a\nb"), PASSWORD, "'a\\\\nb' is not a valid user name"),
        (("add", "anna", "--file", "no/users"), PASSWORD, "the folder no cannot be used"),
        (("add", "anna", "--file", "open"), "", "mode 0644.*chmod 600"),
        (("remove", "carl", "--file", "made"), "", "no user carl in made; existing users: anna"),
        (
            ("list",),
            "",
            "there is no users file users; create it with `flockmq user add NAME --file users`",
        ),
    ],
)
def test_errors_are_one_line_and_change_nothing(
    call, tmp_path, quick_hashes, arguments, given, reason
):
    written(tmp_path / "open", f"anna viewer {STORED}", mode=0o644)
    written(tmp_path / "made", f"anna viewer {STORED}")
    result = call("user", *arguments, given=given)
    assert_one_line(result, reason)
    assert PASSWORD not in "".join(result[1:])
    assert not (tmp_path / "users").exists()


@pytest.mark.slow
def test_password_must_be_utf_8(call, tmp_path):
    result = flockmq("user", "add", "anna", input="p\udce4ssword123\n", errors="surrogateescape")
    assert_one_line(result, "the password is not UTF-8 text")
    path = written(tmp_path / "password")
    path.write_bytes(b"p\xe4ssword123\n")
    result = call("status", "--user", "anna", "--password-file", path)
    assert_one_line(result, "the password file .* is not UTF-8 text")
    with closed_port() as port:
        result = call("status", "-p", port, "--user", "Jos\udce9")  # as Python reads Latin-1
    assert_one_line(result, "the user name is not UTF-8 text")


def test_password_on_the_command_line_is_refused(call):
    code, _, err = call("user", "add", "anna", PASSWORD)
    assert code == 2
    assert "unexpected extra argument" in err


def at_a_terminal(directory, *answers):
    """Type these lines at a terminal; return its output and the exit status."""
    controller, terminal = pty.openpty()
    process = subprocess.Popen(
        [*PROGRAM, "user", "add", "anna"],
        cwd=directory, stdin=terminal, stdout=terminal, stderr=terminal, start_new_session=True,
    )  # fmt: skip
    os.close(terminal)
    seen = b""
    try:
        for answer in answers:
            while not seen.endswith(b": "):
                seen += os.read(controller, 1024)
            os.write(controller, answer.encode() + b"\n")
            seen += b"\n"
        while True:
            try:
                seen += os.read(controller, 1024)
            except OSError:
                break
        return seen.decode(), process.wait(DEADLINE_S)
    finally:
        process.kill()
        os.close(controller)


@pytest.mark.long
def test_password_is_typed_twice_without_echo(tmp_path):
    seen, code = at_a_terminal(tmp_path, PASSWORD, PASSWORD)
    assert code == 0, seen
    assert PASSWORD not in seen
    assert "password for anna: " in seen
    assert matches(PASSWORD.encode(), read_users(tmp_path / "users").users["anna"].stored)
    seen, code = at_a_terminal(tmp_path, "something else", "another thing")
    assert code == 2
    assert "the two passwords differ; nothing was changed" in seen
    assert matches(PASSWORD.encode(), read_users(tmp_path / "users").users["anna"].stored)


@pytest.mark.long
def test_running_device_applies_changes_of_its_users(call, tmp_path, quick_hashes):
    config = device_toml(tmp_path, "[users]\n")
    assert_one_line(call("run", "--config", config), "flockmq user add NAME --file")
    assert call("user", "add", "anna", "--role", "viewer", given=PASSWORD)[0] == 0
    key = tmp_path / "anna.password"
    written(key, PASSWORD)

    def status(*arguments, **options):
        return call("status", "-p", port, *arguments, **options)

    program = [sys.executable, "-P", "-c", CHEAP_HASHES]
    with device(config, program=program) as (_, port, _):
        result = status()
        assert result.code == 2
        assert "refuses the connection: it requires a user name" in result.err
        result = status("--user", "anna", given="wrong password\n")
        assert result.code == 2
        assert result.err.endswith("refuses the connection: wrong user name or password\n")
        shown = status("--user", "anna", given=f"{PASSWORD}\n")
        assert "users with a password: 1" in shown.out, shown.err
        for saved in ("\ufeff" + PASSWORD, PASSWORD + " \r\n"):
            written(tmp_path / "saved", saved)
            shown = status("--user", "anna", "--password-file", "saved")
            assert "users with a password: 1" in shown.out, shown.err
        watching = ("sub", "local/#", "-p", port, "-C", "1", "--user", "anna")
        result = call("model", "list", "-p", port, "--user", "anna", "--password-file", str(key))
        assert result.out.startswith("no models"), result.err
        with running(*watching, "--password-file", str(key)) as watch:
            out, _ = watch.communicate(timeout=DEADLINE_S)
        assert "local/flockmq/" in out

        assert call("user", "add", "bob", given="another one")[0] == 0
        shown = status("--user", "bob", "--json", given="another one")
        assert json.loads(shown.out)["users"] >= 1
        (tmp_path / "users").chmod(0o644)
        poll_until(
            lambda: status("--user", "bob", given="another one"),
            lambda shown: "changes to the users file are not applied" in shown.out,
        )
        (tmp_path / "users").chmod(0o600)
        shown = poll_until(  # the report is published every second
            lambda: status("--user", "bob", given="another one"),
            lambda result: "logins refused" in result.out,
        )
        for text in (PASSWORD, "another one", "scrypt"):
            assert text not in shown.out


def test_password_file_needs_a_user_and_expect_needs_an_identity(call):
    assert_one_line(call("status", "--password-file", "x"), "add --user")
    assert_one_line(call("status", "--expect", "lot-1"), "add --identity")


@pytest.mark.parametrize(
    ("users", "text", "finding"),
    [
        (None, "[users]", "missing  users: there is no users file .*flockmq user add"),
        (["damaged"], "[users]", "missing  users: line 1 .* damaged"),
        ([], "[users]", "warn  users: 0 with a password; clients without a name: refused"),
        ([f"anna viewer {STORED}"], '[users]\nanonymous = "viewer"', "ok  users: 1 .*: viewer"),
    ],
)
def test_doctor_checks_the_users_file(call, tmp_path, users, text, finding):
    if users is not None:
        written(tmp_path / "users", *users)
    shown = call("doctor", "--config", device_toml(tmp_path, text))[1]
    assert re.search(finding, shown), shown


def test_doctor_warns_of_unencrypted_passwords(call, tmp_path):
    written(tmp_path / "users", f"anna viewer {STORED}")
    path = tmp_path / "device.toml"
    path.write_text(
        'device = "lot-1"\n[broker]\nhost = "0.0.0.0"\nport = 0\nplain_listen = true\n[users]\n'
    )
    assert "passwords travel unencrypted to 0.0.0.0" in call("doctor", "--config", path)[1]


def test_unreadable_folder_is_a_one_line_error(call, tmp_path, monkeypatch):
    def refused(path):
        raise PermissionError(13, "Permission denied", str(path))

    monkeypatch.setattr("pathlib.Path.exists", refused)
    assert_one_line(
        call("user", "add", "anna"), "users cannot be accessed: Permission denied; choose"
    )
