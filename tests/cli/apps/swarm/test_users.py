"""A swarm folder with `[users]`, on one machine."""

import shutil

from flockmq.cli.apps.swarm.fleet import SwarmFleet
from flockmq.cli.apps.swarm.folder import SwarmFolder
from flockmq.cli.apps.swarm.layout import Ports
from flockmq_agent.core.config.device_config import load
from tests.support.paths import ROOT


def test_devices_read_the_users_file_in_the_swarm_folder(tmp_path):
    folder, running = shutil.copytree(ROOT / "deploy/swarm", tmp_path / "swarm"), tmp_path / "run"
    with (folder / "rover.toml").open("a") as settings:
        settings.write("\n[users]\n")
    running.mkdir(mode=0o700)
    ports = Ports(*range(1, len(Ports._fields) + 1))
    fleet = SwarmFleet(running, SwarmFolder(folder), {"r1": ports}, revive=False)
    assert load(running / "r1.toml").users.file == str(folder / "users")
    assert fleet.needs_logins
