"""Files, folders and headings that the Markdown pages refer to exist."""

import re
from functools import cache

import pytest

from tests.support.paths import ROOT

PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("tools/*.md")])
CONTENTS = ROOT / "docs" / "README.md"
MANUAL = [
    page
    for each in ("guide", "features", "reference")
    for page in sorted(ROOT.glob(f"docs/{each}/*.md"))
]
FOLDERS = {path.name for path in ROOT.iterdir() if path.is_dir() and path.name[0] != "."}

PATH_IN_CODE = re.compile(r"`([\w.-]+/[\w./-]*)`")
MODULE = re.compile(r"`(\w+\.py)`")
PAGE_IN_SOURCE = re.compile(r"(docs/[\w/-]+\.md)#?([\w-]*)")
LINK = re.compile(r"\]\((?!\w+:)([^)#\s]*)#?([^)\s]*)\)")

NOT_FILES = {
    "j-0-0.toml",
    "last_readings.py",
    "my_sensor.py",
    "sim/scenarios/rule_NN.py",
    "detector.py",
    "drive.py",
    "rover_control.py",
    "scout.py",
    "train.py",
}
"""Created by the reader, and a placeholder."""


def anchors(page):
    """The names by which a page's headings are linked."""
    headings = re.findall(r"^#+ (.+)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@cache
def module_files():
    return {path.name for folder in FOLDERS for path in (ROOT / folder).rglob("*.py")}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_files_that_a_page_names_exist(page):
    text = page.read_text()
    paths = {name for name in PATH_IN_CODE.findall(text) if name.partition("/")[0] in FOLDERS}
    missing = {name for name in paths if not (ROOT / name).exists()}
    missing |= set(MODULE.findall(text)) - module_files()
    assert not missing - NOT_FILES


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_links_of_a_page_lead_somewhere(page):
    for name, anchor in LINK.findall(page.read_text()):
        target = page.parent / name if name else page
        assert target.exists(), name
        assert not anchor or anchor in anchors(target), f"{name}#{anchor}"


def test_pages_and_headings_that_the_program_names_exist():
    sources = [
        path for folder in ("agent", "broker", "flockmq") for path in (ROOT / folder).rglob("*.py")
    ]
    named = {each for path in sources for each in PAGE_IN_SOURCE.findall(path.read_text())}
    assert named
    for name, anchor in named:
        assert anchor in {"", *anchors(ROOT / name)}, f"{name}#{anchor}"


def test_contents_lead_to_each_page_of_the_manual():
    listed = {CONTENTS.parent / name for name, _ in LINK.findall(CONTENTS.read_text())}
    assert [page for page in MANUAL if page not in listed] == []


@pytest.mark.parametrize("page", [*MANUAL, ROOT / "topics.md"], ids=lambda page: page.name)
def test_remarks_about_earlier_releases_are_left_to_the_upgrade_page(page):
    assert not re.findall(
        r"(?i)(?:releases?|devices\s+of)\s+(?:up\s+to\s+)?0\.\d", page.read_text()
    )
