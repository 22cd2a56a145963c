"""The wheel has the two modules that the installer and its boards run, under the names that 0.16.0 has."""

import re
import subprocess
import sys
import tomllib

import pytest

from tests.support.paths import ROOT

STEPS, WATCHDOG = "flockmq_agent.cli.board.installer_steps", "flockmq_agent.cli.board.watchdog"


def run(module, *arguments):
    """Run the file that the wheel has under a module's name."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    added = project["tool"]["hatch"]["build"]["targets"]["wheel"]["force-include"]
    package, _, name = module.rpartition(".")
    (folder,) = (source for source, target in added.items() if target == package.replace(".", "/"))
    command = [sys.executable, "-P", ROOT / folder / f"{name}.py", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_installer_runs_no_other_module_of_flockmq():
    installer = (ROOT / "deploy/pi/install").read_text()
    assert set(re.findall(r"-I?m (flockmq[\w.]*\.\w+)", installer)) == {STEPS, WATCHDOG}


@pytest.mark.slow
def test_steps_run_under_their_released_name():
    assert "The steps of `deploy/pi/install`" in run(STEPS).stderr


@pytest.mark.slow
def test_watchdog_runs_under_its_released_name():
    assert run(WATCHDOG, "5", "60", "sh", "-c", "exit 7").returncode == 7
