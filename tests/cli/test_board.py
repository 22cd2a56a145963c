"""Commands on a board with the service, and the fleet's site. tests/release/deploy/ tries them as other users."""

import os

import pytest

from flockmq.cli.commands.fleet import enroll
from flockmq.cli.service import service_files
from flockmq_agent.core.config.device_config import load
from tests.support.program import run_cli


@pytest.fixture
def service(tmp_path, monkeypatch):
    folder = tmp_path / "service"
    folder.mkdir()
    (folder / "device.toml").write_text("device = 'scout'\n[users]\nfile = 'logins'\n")
    (folder / "unit").touch()
    monkeypatch.setattr(service_files, "FOLDER", folder)
    monkeypatch.setattr(service_files, "UNIT", folder / "unit")
    monkeypatch.setattr("sys.dont_write_bytecode", False)
    for name in ("setgroups", "setgid", "setuid"):
        monkeypatch.setattr(os, name, lambda _: None)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    return folder


def add_user(*options):
    return run_cli("user", "add", "anna", *options, given="a-long-password\n")


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    "line", ["user list", "doctor --json", "messages map a 1", "model detect a.jpg"]
)
def test_command_reads_the_services_configuration(service, line):
    (service / "device.toml").write_text("[broken")
    told = run_cli(*line.split())
    assert f"{service}/device.toml is not TOML" in told.out + told.err


@pytest.mark.slow
def test_user_is_added_to_the_file_that_the_service_reads(service):
    add_user()
    assert "anna" in (service / "logins").read_text()


@pytest.mark.slow
@pytest.mark.parametrize("case", ["named file", "own device", "no access"])
def test_working_folder_is_used_as_before(service, tmp_path, monkeypatch, case):
    if case == "own device":
        (tmp_path / "device.toml").touch()
    if case == "no access":
        monkeypatch.setattr(os, "access", lambda path, _: path != service)
    told = add_user(*(["--file", "users"] if case == "named file" else []))
    assert "anna" in (tmp_path / "users").read_text()
    assert ("run the command with sudo" in told.err) == (case == "no access")


def test_first_device_joins_the_fleets_site(tmp_path):
    assert "not a valid id" in run_cli("fleet", "init", "--site", "My Farm", cwd=tmp_path).err
    assert run_cli("fleet", "init", "--site", "farm", "--device", "desk", cwd=tmp_path).code == 0
    assert load(tmp_path / "device.toml").site == "farm"


@pytest.mark.parametrize(
    ("options", "existing", "expected"),
    [
        ("", "", "service/identity service/device.toml"),
        ("--identity mine", "", "mine device.toml"),
        ("--config mine.toml", "", "identity mine.toml"),
        ("", "identity", "identity device.toml"),
        ("", "service/identity/own.key", "identity device.toml"),
    ],
)
def test_enrolment_uses_both_files_of_a_new_service_or_neither(
    service, monkeypatch, options, existing, expected
):
    paths = []
    monkeypatch.setattr(enroll, "enroll", lambda _code, _at, *given: paths.extend(given))
    (service.parent / existing).mkdir(parents=True, exist_ok=True)
    run_cli("fleet", "enroll", "CODE", "--at", "127.0.0.1", *options.split())
    assert [os.path.relpath(each) for each in paths] == expected.split()
