"""docs/python.md: its examples run and print what it says."""

import re
from pathlib import Path

import pytest

import flockmq

PAGE = (Path(__file__).parents[2] / "docs" / "python.md").read_text()
EXAMPLES = re.findall(r"```python\n([^`]*)```\n\n```text\n(.*?)```", PAGE, re.DOTALL)


class AllPrinted(Exception):
    """Ends an example that would go on."""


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


def test_all_examples_are_run():
    """test_fleet.py runs the notebook, and test_models_doc.py the class of features."""
    assert len(EXAMPLES) + 2 == PAGE.count("```python")


def test_page_is_short():
    assert len(PAGE.split()) <= 1_500


def test_names_are_sorted_and_importable():
    assert flockmq.__all__ == sorted(flockmq.__all__)
    assert all(getattr(flockmq, name) is not None for name in flockmq.__all__)
    with pytest.raises(AttributeError, match="no attribute 'Nod'"):
        _ = flockmq.Nod
