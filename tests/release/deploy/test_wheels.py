"""`make wheels` with stand-ins for pip and the Pythons."""

import subprocess

from tests.support.paths import ROOT


def make_wheels(folder, pythons):
    """Run it where each Python, given by its name, has its headers in a folder, or fails if that is None."""
    programs = {"pip": f'echo "$HATCH_BUILD_HOOK_ENABLE_CUSTOM $*" >>{folder}/calls'}
    for python, headers in pythons.items():
        programs[python] = "exit 127" if headers is None else f"echo {headers}"
    for name, command in programs.items():
        (folder / name).write_text(f"#!/bin/sh\n{command}\n")
        (folder / name).chmod(0o755)
    command = ["make", "-s", "-C", ROOT, "--old-file=develop", "wheels", f"BIN={folder}"]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_each_python_with_headers_gets_a_wheel(tmp_path):
    (tmp_path / "Python.h").touch()
    has = {
        "python3.11": tmp_path,
        "python3.12": "/nowhere",
        "python3.13": None,
        "python3.14": tmp_path,
    }
    result = make_wheels(tmp_path, has)
    assert result.returncode == 0, result.stderr
    assert "left out: python3.12, whose headers are missing" in result.stdout
    calls = (tmp_path / "calls").read_text().splitlines()
    assert [call.split()[:4] for call in calls] == [
        ["true", "--python", f"{tmp_path}/{python}", "wheel"]
        for python in ("python3.11", "python3.14")
    ]


def test_no_wheel_is_a_failure(tmp_path):
    result = make_wheels(
        tmp_path, dict.fromkeys(("python3.11", "python3.12", "python3.13", "python3.14"))
    )
    assert result.returncode != 0
    assert "no wheel was built" in result.stdout
