"""The marker `long_cases` and the option `--passed` leave out the right tests."""

import subprocess
import sys

import pytest

from tests.support.paths import ROOT

TESTS = """
import pytest

@pytest.mark.long_cases
@pytest.mark.parametrize("case", [pytest.param(0, marks=pytest.mark.long), 1, 2])
def test_first(case): ...

@pytest.mark.long_cases(keep_every=3)
@pytest.mark.parametrize("case", range(5))
def test_thirds(case): ...
"""


@pytest.mark.long
def test_long_cases_keeps_the_first_case_and_every_nth(tmp_path):
    (tmp_path / "test_cases.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "-q", "--collect-only"]
    listed = subprocess.check_output([*command, "-m", "not long", tmp_path], cwd=ROOT, text=True)
    kept = [line.partition("::")[2] for line in listed.splitlines() if "::test_" in line]
    assert kept == ["test_first[1]", "test_thirds[0]", "test_thirds[3]"]


@pytest.mark.slow
def test_second_run_repeats_only_what_has_not_passed(tmp_path):
    (tmp_path / "test_cases.py").write_text(TESTS + "def test_lacking(): pytest.skip()")
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "-q", "-m", "not long"]
    command += [f"--passed={tmp_path / 'passed'}", tmp_path]
    first, second = (subprocess.check_output(command, cwd=ROOT, text=True) for _ in range(2))
    assert "3 passed, 1 skipped" in first
    assert "\n1 skipped, 8 deselected" in second
