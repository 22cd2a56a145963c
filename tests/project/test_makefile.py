"""`make develop` installs the extras that an environment lacks, and no others."""

import os
import shutil
import subprocess

import pytest

from tests.support.paths import ROOT

pytestmark = pytest.mark.skipif(shutil.which("make") is None, reason="needs make")


@pytest.fixture
def develop(tmp_path):
    """Run `make develop` with a pip that only logs, and return the output and the projects that pip was given."""
    log, programs = tmp_path / "pip.log", tmp_path / "bin"
    programs.mkdir()
    for name, script in {"pip": f'echo "$@" >>"{log}"', "python": ""}.items():
        (programs / name).write_text(f"#!/bin/sh\n{script}\n")
        (programs / name).chmod(0o755)

    def run(*arguments):
        log.write_text("")
        command = ["make", "develop", f"VENV={tmp_path}", f"PYTHON={programs / 'python'}"]
        done = subprocess.run(
            [*command, *arguments],
            cwd=ROOT,
            env={"PATH": os.environ["PATH"]},  # without the variables of an outer make
            capture_output=True,
            text=True,
            check=False,
        )
        return done, [word for word in log.read_text().split() if word.startswith(".[")]

    return run


@pytest.mark.parametrize("extras", ["dev,camera", "dev camera", "dev, camera"])
def test_existing_environment_gets_another_extra_once(develop, extras):
    assert develop()[1] == [".[dev]"]
    assert develop(f"EXTRAS={extras}")[1] == [".[dev,camera]"]
    assert develop(f"EXTRAS={extras}")[1] == []
    assert develop()[1] == []


def test_misspelt_extra_is_refused(develop):
    done, installed = develop("EXTRAS=dev,cameras")
    assert (done.returncode, installed) == (2, [])
    assert 'no extra "cameras"' in done.stdout
