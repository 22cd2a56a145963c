"""Generates the pages of docs/reference/ from the code. Each page has the module of its name."""

from typing import Final

from tools.reference import cli, keys, limits, metrics, python
from tools.reference.source import ROOT

__all__ = ["FOLDER", "PAGES", "page"]

FOLDER: Final = ROOT / "docs" / "reference"
PAGES: Final = {
    "keys.md": keys.paragraphs,
    "limits.md": limits.paragraphs,
    "metrics.md": metrics.paragraphs,
    "cli.md": cli.paragraphs,
    "python.md": python.paragraphs,
}
NOTICE: Final = "<!-- `make reference` generates this page from the code. Do not edit it. -->"


def page(name: str) -> str:
    """Return the text of a page."""
    return "\n\n".join(each.strip("\n") for each in (NOTICE, *PAGES[name]()) if each) + "\n"
