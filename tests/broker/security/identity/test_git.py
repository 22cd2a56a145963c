"""`git add .` does not add keys and certificates."""

import subprocess

import pytest

from flockmq.cli.commands.fleet import authority as ca
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.authority.certificate_authority import Authority
from flockmq_broker.security.identity.folder import hide_from_git
from flockmq_broker.security.identity.member import Role
from tests.broker.security.identity.fleet import T_MS, FleetIdentities
from tests.support.paths import ROOT


def files_git_adds(folder):
    """Return the files that `git add .` would add to a new repository in this folder."""
    subprocess.run(["git", "init", "-q"], cwd=folder, check=True)
    command = ["git", "status", "--porcelain", "--untracked-files=all"]
    result = subprocess.run(command, cwd=folder, check=True, capture_output=True, text=True)
    return sorted(line[3:] for line in result.stdout.splitlines())


def test_folders_with_keys_are_ignored(tmp_path):
    fleet = FleetIdentities(tmp_path)
    fleet.join("lot-1")
    (tmp_path / "device.toml").write_text("")
    assert files_git_adds(tmp_path) == ["device.toml"]


def test_other_files_in_a_folder_with_keys_are_not_ignored(tmp_path):
    (tmp_path / "device.toml").write_text("")
    Authority.create(tmp_path, "town", T_MS)
    with Authority.at(tmp_path, T_MS) as authority:
        authority.create_identity_folder(tmp_path, "lot-1", Role.DEVICE, T_MS)
    added = files_git_adds(tmp_path)
    assert "device.toml" in added
    assert not {"ca.key", "own.key", "book.json", "fleet-key.pem"} & set(added)


def test_existing_ignore_file_is_kept(tmp_path):
    (tmp_path / ".gitignore").write_text("mine\n")
    hide_from_git(tmp_path)
    assert (tmp_path / ".gitignore").read_text() == "mine\n"


def test_renewal_adds_missing_ignore_files(tmp_path):
    fleet = FleetIdentities(tmp_path, now_ms=wall_ms())
    folder = fleet.join("lot-1")
    for made in (folder, fleet.authority):
        (made / ".gitignore").unlink()
    ca.renew(fleet.authority, ["lot-1"], folder, None)
    for made in (folder, fleet.authority):
        assert (made / ".gitignore").read_text() == "*\n"


@pytest.mark.parametrize(
    ("path", "ignored"),
    [
        ("ca/ca.key", True),
        ("identity/own.key", True),
        ("identity-lot-1/own.key", True),
        ("tests/broker/security/identity/new.py", False),
    ],
)
def test_this_repository_ignores_keys(path, ignored):
    command = ["git", "check-ignore", "--no-index", "-q", path]
    result = subprocess.run(command, cwd=ROOT, check=False, capture_output=True)
    if result.returncode == 128:
        pytest.skip("not a git repository")
    assert (result.returncode == 0) is ignored
