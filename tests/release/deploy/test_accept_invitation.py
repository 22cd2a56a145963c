"""The installer's own client accepts a real invitation, and flockmq stores the result later."""

import contextlib
import json
import subprocess
import sys

import pytest

from flockmq.cli.board.installer_steps import enrol
from flockmq_agent.core.config.device_config import load
from flockmq_broker.security.authority.enrolment import make_code, read_code
from tests.support.paths import ROOT
from tests.support.program import DEADLINE_S, run_cli, running

pytestmark = pytest.mark.slow


@pytest.fixture
def invitation(tmp_path, request):
    assert run_cli("fleet", "init", "--site", "farm", cwd=tmp_path).code == 0
    words = "fleet", "invite", "scout", "--listen", "127.0.0.1", "--port", 0, "--json"
    with running(*words, "--role", getattr(request, "param", "device"), cwd=tmp_path) as process:
        shown = json.loads(process.stdout.readline())
        yield process, shown["code"], shown["at"][0]


def accept(*arguments):
    command = [sys.executable, "-IS", ROOT / "deploy/pi/accept_invitation.py", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)


def test_board_joins_after_the_invitation_has_ended(invitation, tmp_path):
    process, code, at = invitation
    saved = tmp_path / "saved"
    assert "scout of site farm" in accept(code.lower().replace("o", "0"), at, saved).stdout
    assert process.wait(DEADLINE_S) == 0
    assert saved.stat().st_mode & 0o777 == 0o600
    with contextlib.chdir(tmp_path):
        enrol(saved.read_bytes())
    config = load(tmp_path / "device.toml")
    assert (config.device, config.site, config.discovery.mdns) == ("scout", "farm", True)
    assert (tmp_path / "identity/ca.pem").read_text() == (tmp_path / "ca/ca.pem").read_text()


@pytest.mark.long
def test_mistakes_are_named_and_leave_the_invitation_open(invitation, tmp_path):
    _, code, at = invitation
    saved = tmp_path / "saved"
    for arguments, reason in (
        ((code[:-3], at), "typing error"),
        ((code, "127.0.0.1:port"), "is not HOST or HOST:PORT"),
        ((make_code(b"another authority"), at), "did not create this code"),
        ((read_code(code)._replace(secret=bytes(10)), at), "the code is wrong"),
    ):
        assert reason in accept(*arguments, saved).stderr
        assert not saved.exists()
    assert accept(code, at, saved).returncode == 0


def store(saved):
    """Run the installer's function that stores an invitation, in the folder of that file."""
    installer = (ROOT / "deploy/pi/install").read_text().rpartition('\nmain "$@"')[0]
    step = f"{sys.executable} -m flockmq.cli.board.installer_steps enrol"
    script = f"{installer}\nINVITATION={saved.name}; run_step() {{ {step}; }}; store_invitation ."
    return subprocess.run(
        ["bash", "-c", script], cwd=saved.parent, capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )  # fmt: skip


@pytest.mark.long
@pytest.mark.parametrize("invitation", ["operator"], indirect=True)
def test_invitation_for_another_role_leaves_no_key_on_the_board(invitation, tmp_path):
    accept(*invitation[1:], saved := tmp_path / "saved")
    refused = store(saved)
    assert refused.returncode != 0
    assert "without --role" in refused.stderr
    assert not saved.exists()
    assert not (tmp_path / "identity").exists()


@pytest.mark.long
def test_invitation_of_an_interrupted_run_does_not_replace_a_later_identity(invitation, tmp_path):
    accept(*invitation[1:], saved := tmp_path / "saved")
    run_cli("fleet", "issue", "other", "--out", "identity", cwd=tmp_path)
    key = (tmp_path / "identity/own.key").read_bytes()
    assert store(saved).returncode == 0
    assert (tmp_path / "identity/own.key").read_bytes() == key
    assert not saved.exists()


@pytest.mark.long
def test_invitation_is_kept_until_it_can_be_stored(invitation, tmp_path):
    accept(*invitation[1:], saved := tmp_path / "saved")
    (tmp_path / "identity").touch()
    assert store(saved).returncode != 0
    (tmp_path / "identity").unlink()
    assert store(saved).returncode == 0
    assert load(tmp_path / "device.toml").device == "scout"
