"""The examples of python.md and work-queues.md in docs/features run, and print what the pages say."""

import re
import subprocess

import pytest

import flockmq
from sim.devices.releases import COMMITS, LAST
from tests.support.paths import ROOT

PAGE = "".join(
    (ROOT / "docs/features" / name).read_text() for name in ("python.md", "work-queues.md")
)
EXAMPLE = r"```python\n([^`]*)```\n\n```text\n(.*?)```"
EXAMPLES = re.findall(EXAMPLE, PAGE, re.DOTALL)


class AllPrinted(Exception):
    """Ends an example that would go on."""


@pytest.mark.slow_cases
@pytest.mark.parametrize(("code", "expected"), EXAMPLES)
def test_examples_print_what_the_page_says(code, expected, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    printed = []

    def fake_print(*values):
        printed.append(" ".join(map(str, values)))
        if len(printed) == len(expected.splitlines()):
            raise AllPrinted

    free_ports = re.sub(r"\b188[34]\b", "0", code)
    with pytest.raises(AllPrinted):
        exec(compile(free_ports, "python.md", "exec"), {"print": fake_print, "__name__": "x"})
    assert printed == expected.splitlines()


@pytest.mark.slow
def test_examples_of_the_last_release_print_the_same(tmp_path, monkeypatch):
    command = ["git", "show", f"{COMMITS[LAST]}:docs/features/python.md"]
    page = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    if not page:
        pytest.skip("needs the history of the repository")
    examples = re.findall(EXAMPLE, page, re.DOTALL)
    assert len(examples) >= 2
    for code, expected in examples:
        test_examples_print_what_the_page_says(code, expected, tmp_path, monkeypatch)


def test_all_examples_are_run():
    """test_fleet.py runs the notebook."""
    assert len(EXAMPLES) + 1 == PAGE.count("```python")


def test_names_are_sorted_and_importable():
    assert flockmq.__all__ == sorted(flockmq.__all__)
    assert all(getattr(flockmq, name) is not None for name in flockmq.__all__)
    with pytest.raises(AttributeError, match="no attribute 'Nod'"):
        _ = flockmq.Nod
