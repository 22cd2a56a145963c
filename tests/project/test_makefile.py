"""`make develop` installs the extras that an environment lacks, and no others. It finds or downloads a Python."""

import os
import re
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


PYTHON = """case "$1 $2" in
  -c*version_info*) exit {unsuitable} ;;
  -c*) echo "$0" ;;
  "-m venv") mkdir -p "$4/bin"; cp {folder}/pip {folder}/uv "$4/bin"; ln -s "$0" "$4/bin/python" ;;
esac"""
UV = """case $2 in
  find) [ -e {folder}/downloaded ] && echo {folder}/managed ;;
  install) [ -e {folder}/online ] && echo "$@" >>{folder}/downloaded ;;
esac"""


class Laptop:
    """A clone on a machine whose Pythons, pip and uv are stand-ins, and whose only Python is too new."""

    def __init__(self, folder):
        self.folder = folder
        for name in ("tools", "bin"):
            (folder / name).mkdir()
        for name in ("Makefile", ".python-version", "pyproject.toml", "constraints.txt"):
            shutil.copy(ROOT / name, folder)
        for name in ("make", "cat", "cp", "echo", "expr", "getconf", "ln", "mkdir", "touch"):
            (folder / "bin" / name).symlink_to(shutil.which(name))
        script = (ROOT / "tools/create_venv.sh").read_text()
        self.add("tools/create_venv.sh", script.replace("/usr/bin/python3", "missing"))
        self.add("pip", "")
        self.add("uv", UV.format(folder=folder))
        self.add_python("managed")
        self.add_python("bin/python3", suits=False)

    def add(self, path, script):
        (self.folder / path).write_text(f"#!/bin/sh\n{script}\n")
        (self.folder / path).chmod(0o755)

    def add_python(self, path, *, suits=True):
        self.add(path, PYTHON.format(folder=self.folder, unsuitable=int(not suits)))

    def run(self, line):
        return subprocess.run(
            ["/bin/sh", "-c", line],
            cwd=self.folder,
            env={"PATH": str(self.folder / "bin")},
            capture_output=True,
            text=True,
            check=False,
        )

    def install(self):
        """Run `make install`, and return the name of the environment's Python."""
        done = self.run("make install")
        assert done.returncode == 0, done.stderr
        return (self.folder / ".venv/bin/python").readlink().name


@pytest.fixture
def laptop(tmp_path):
    return Laptop(tmp_path)


def test_python_is_downloaded_if_the_only_one_is_too_new(laptop, tmp_path):
    (tmp_path / "online").touch()
    assert laptop.install() == "managed"
    wanted = (ROOT / ".python-version").read_text().strip()
    assert (tmp_path / "downloaded").read_text().split()[-1] == wanted


def test_failed_download_prints_the_command_that_helps(laptop, tmp_path):
    done = laptop.run("make install")
    assert done.returncode != 0
    (command,) = (line for line in done.stderr.splitlines() if line.startswith("  "))
    (tmp_path / "online").touch()
    assert laptop.run(command).returncode == 0
    (tmp_path / "online").unlink()
    assert laptop.install() == "managed"


def test_supported_python_of_the_machine_needs_no_uv(laptop, tmp_path):
    laptop.add_python("bin/python3.12")
    assert laptop.install() == "python3.12"
    assert not (tmp_path / ".venv-uv").exists()


def test_named_python_that_is_too_new_is_refused(laptop, tmp_path):
    (tmp_path / "online").touch()
    assert "python3 is not Python 3.11 to 3.14" in laptop.run("make install PYTHON=python3").stderr
    assert not (tmp_path / ".venv").exists()


def test_python_without_venv_is_explained(laptop):
    laptop.add("bin/python3", "exit 1")
    assert "Debian: python3-venv" in laptop.run("make install").stderr


def test_nightly_workflow_runs_the_parts_of_the_long_tests():
    listed = subprocess.check_output(["make", "help"], cwd=ROOT, text=True)
    parts = re.search(r"PARTS selects from: (.*)", listed)[1].split()
    workflow = (ROOT / ".github/workflows/test.yml").read_text()
    nightly = re.findall(r"[\w-]+", re.search(r"part: \[([^]]*)", workflow)[1])
    assert set(nightly) == set(parts) - {"arm64", "workflow"}
