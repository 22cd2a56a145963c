"""A device is upgraded from the last release to this version and back, and keeps its state and all waiting messages.

`tools/check_upgrade.sh` makes the environment and this version's wheel, and calls this.
"""

import os
import subprocess
from pathlib import Path

import pytest

from bench.common.archives import unpack
from sim.devices.releases import COMMITS
from tests.support.paths import ROOT
from tests.support.program import device, member_toml
from tests.support.releases import LAST
from tests.support.waiting import DEADLINE_S

ENVIRONMENT = Path(os.environ.get("FLOCKMQ_UPGRADE", ""))
FLOCKMQ = str(ENVIRONMENT / "bin" / "flockmq")

pytestmark = pytest.mark.skipif(
    "FLOCKMQ_UPGRADE" not in os.environ, reason="called by tools/check_upgrade.sh"
)


def run(*command, **options):
    done = subprocess.run(
        [*map(str, command)],
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
        **options,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def build_wheel(release, folder):
    """Build the wheel of a release from the history, and return the folder that holds it."""
    unpack(subprocess.check_output(["git", "archive", COMMITS[release]], cwd=ROOT), folder)
    run(ENVIRONMENT / "bin" / "hatchling", "build", "-t", "wheel", cwd=folder)
    return folder / "dist"


def install(folder, *options):
    """Install the wheel in a folder as docs/upgrading.md says."""
    (wheel,) = folder.glob("*.whl")
    quick = "--disable-pip-version-check", "--no-compile"
    run(ENVIRONMENT / "bin" / "pip", "install", *quick, *options, wheel)


def reader(port, name, count=None):
    """Connect with a session that the device keeps: only to subscribe, or until `count` messages came.

    Without `--nodelay` the client may close before its last acknowledgement is sent, and gets that message again.
    """
    until = ("-E",) if count is None else ("-C", count)
    options = ("-p", port, "-i", name, "-c", "-q", 1, "--nodelay", "-t", "home/+")
    return run("mosquitto_sub", *options, *until).split()


def publish(port, *options):
    run("mosquitto_pub", "-p", port, "-q", 1, *options)


def test_nothing_is_lost_by_an_upgrade_and_on_the_way_back(tmp_path):
    def check(port):
        """Check what the device keeps for longer than a start."""
        assert run("mosquitto_sub", "-p", port, "-t", "kept/lamp", "-C", 1) == "on\n"
        shown = run(FLOCKMQ, "model", "status", "-p", port)
        assert shown.splitlines()[1].split()[:5] == ["lot-1", "forecaster", "1", "1", "active"]

    earlier = build_wheel(LAST, tmp_path / "source")
    install(earlier, "--force-reinstall", "--no-deps")
    run(FLOCKMQ, "fleet", "init", "town", cwd=tmp_path)
    run(FLOCKMQ, "fleet", "issue", "lot-1", cwd=tmp_path)
    run(FLOCKMQ, "fleet", "issue", "desk", "--role", "operator", cwd=tmp_path)
    config = member_toml(tmp_path, "lot-1")
    with config.open("a") as file:
        for table in ("sensor", "model"):
            file.write(f'[{table}]\noptions = {{ junction = "j-1-1" }}\n')

    def running():
        return device(config, program=[FLOCKMQ], cwd=tmp_path)

    with running() as (process, port, secured):
        command = (
            "model",
            "publish",
            "forecaster-1",
            "--identity",
            "identity-desk",
            "--wait-for",
            1,
        )
        run(FLOCKMQ, *command, "-p", secured, cwd=tmp_path)
        publish(port, "-t", "kept/lamp", "-m", "on", "-r")
        reader(port, "home-after-upgrade")
        reader(port, "home-after-return")
        publish(port, "-t", "home/x", "-m", 1)
        publish(port, "-t", "home/x", "-m", 2)
        check(port)
        process.kill()
    install(ENVIRONMENT / "today", "--upgrade")
    with running() as (process, port, _):
        assert reader(port, "home-after-upgrade", 2) == ["1", "2"]
        publish(port, "-t", "home/x", "-m", 3)
        check(port)
        process.kill()
    install(earlier, "--force-reinstall", "--no-deps")
    with running() as (_, port, _):
        publish(port, "-t", "home/x", "-m", 4)
        assert reader(port, "home-after-return", 4) == ["1", "2", "3", "4"]
        assert reader(port, "home-after-upgrade", 2) == ["3", "4"]
        check(port)
