"""Checks that the README of each conformance suite lists every statement, and that the tests that it names exist."""

import ast
import re
from functools import cache
from pathlib import Path

import pytest

from tests.support.paths import ROOT

HERE = Path(__file__).parent
PAGES = {name: (HERE / name / "README.md").read_text() for name in ("conformance", "conformance5")}
"""By the folder that has most of a page's tests."""
ROW = re.compile(r"^\| (MQTT-[^|]+) \| ([^|]+) \|$", re.MULTILINE)
WITHOUT_TEST = "## Statements without a test"
TESTED = {name: ROW.findall(page.partition(WITHOUT_TEST)[0]) for name, page in PAGES.items()}
UNTESTED = {name: ROW.findall(page.partition(WITHOUT_TEST)[2]) for name, page in PAGES.items()}
SECTIONS = {
    "1.5.3": 3, "2.2.2": 2, "2.3.1": 7, "3.1.0": 2, "3.1.2": 24, "3.1.3": 11, "3.1.4": 5, "3.2.0": 1,
    "3.2.2": 6, "3.3.1": 12, "3.3.2": 3, "3.3.4": 1, "3.3.5": 2, "3.6.1": 1, "3.8.1": 1, "3.8.3": 4,
    "3.8.4": 6, "3.9.3": 2, "3.10.1": 1, "3.10.3": 2, "3.10.4": 6, "3.12.4": 1, "3.14.1": 1, "3.14.4": 3,
    "4.1.0": 2, "4.3.1": 1, "4.3.2": 2, "4.3.3": 2, "4.4.0": 1, "4.5.0": 2, "4.6.0": 6, "4.7.1": 3,
    "4.7.2": 1, "4.7.3": 4, "4.8.0": 2, "6.0.0": 4, "7.0.0": 2, "7.1.1": 1, "7.1.2": 1,
}  # fmt: skip
SECTIONS5 = {
    "1.5.4": 3, "1.5.5": 1, "1.5.7": 1, "2.1.3": 1, "2.2.1": 6, "2.2.2": 1, "3.1.0": 2, "3.1.2": 30,
    "3.1.3": 12, "3.1.4": 6, "3.2.0": 2, "3.2.2": 22, "3.3.1": 13, "3.3.2": 20, "3.3.4": 10, "3.4.2": 3,
    "3.5.2": 3, "3.6.1": 1, "3.6.2": 3, "3.7.2": 3, "3.8.1": 1, "3.8.3": 5, "3.8.4": 8, "3.9.2": 2,
    "3.9.3": 2, "3.10.1": 1, "3.10.3": 2, "3.10.4": 6, "3.11.2": 2, "3.11.3": 2, "3.12.4": 1, "3.14.0": 1,
    "3.14.1": 1, "3.14.2": 4, "3.14.4": 3, "3.15.1": 1, "3.15.2": 3, "4.1.0": 2, "4.2.0": 1, "4.3.1": 1,
    "4.3.2": 5, "4.3.3": 13, "4.4.0": 2, "4.5.0": 2, "4.6.0": 6, "4.7.0": 1, "4.7.1": 2, "4.7.2": 1,
    "4.7.3": 4, "4.8.2": 6, "4.9.0": 3, "4.12.0": 7, "4.12.1": 2, "4.13.1": 1, "4.13.2": 1, "6.0.0": 4,
}  # fmt: skip
"""Highest number in each section of the standard, by its appendix B."""
UNUSED = {("conformance5", "2.2.1", 1)}
"""Numbers that the standard leaves out."""


def _statements(rows: list[tuple[str, str]]) -> list[str]:
    return [each for statements, _ in rows for each in statements.split(", ")]


@pytest.mark.parametrize(
    ("name", "sections"), [("conformance", SECTIONS), ("conformance5", SECTIONS5)]
)
def test_every_statement_is_listed(name, sections):
    assert sorted(_statements(TESTED[name] + UNTESTED[name])) == sorted(
        f"MQTT-{section}-{number}"
        for section, last in sections.items()
        for number in range(1, last + 1)
        if (name, section, number) not in UNUSED
    )


@pytest.mark.parametrize("name", PAGES)
def test_counts_are_correct(name):
    tested = len(_statements(TESTED[name]))
    total = tested + len(_statements(UNTESTED[name]))
    assert f"{total} statements, {tested} of them tested" in " ".join(PAGES[name].split())


@pytest.mark.parametrize("name", PAGES)
def test_statements_without_a_test_have_a_reason(name):
    for statements, reason in UNTESTED[name]:
        assert len(reason) > 20, statements


@cache
def _tests(path: Path) -> set[str]:
    return {
        node.name
        for node in ast.parse(path.read_text()).body
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    }


@pytest.mark.slow_cases
@pytest.mark.parametrize("folder", PAGES)
def test_listed_tests_exist(folder):
    for statement, tests in TESTED[folder]:
        names = re.findall(r"`([^`]+)::(\w+)`", tests)
        assert names, statement
        for file, name in names:
            path = ROOT / "tests" / file
            if "/" not in file:
                path = HERE / folder / f"test_{file}.py"
            assert f"test_{name}" in _tests(path), f"{statement} names {file}: {name}"
