"""Checks that flockmq warns of every change that docs/upgrading.md lists for users of the last release.

After one opening paragraph, that section has only rows of a table. The column `flockmq says` quotes the warning, with
`…` for each name or number in it, and the quoted words must be in a text of the shipped code.
"""

from __future__ import annotations

import ast
import re
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["HEADING", "faults_of", "is_said", "title_for"]

HEADING: Final = "| if you have | then | flockmq says | what to do |"
WORDS_MIN: Final = 4
"""A shorter quotation is in the code by chance."""
_SHIPPED: Final = [Path(__file__).parents[1] / each for each in ("flockmq", "agent", "broker")]
_SCRIPTS: Final = [
    Path(__file__).parents[1] / "deploy/pi" / each for each in ("install", "time-server")
]
_ADMISSION: Final = re.compile(
    r"(?i)(?:not|n't|never|no)\s+(?:be\s+)?warn\w*|without\s+(?:a\s+|any\s+)?warning|unwarned"
)


def title_for(release: str) -> str:
    """Return the heading of the changes that follow a release."""
    return f"### From {release} or earlier\n"


def faults_of(page: str, last_release: str) -> Iterator[str]:
    """Yield a sentence for each change since the last release that lacks a warning."""
    title = title_for(last_release)
    sections = re.findall(rf"(?ms)^{re.escape(title)}(.*?)(?=^###? |\Z)", page)
    if not sections:
        yield f'the heading "{title.strip()}" is missing'
    for section in sections:
        if admission := _ADMISSION.search(section):
            yield f'it says "{admission[0]}"; let flockmq warn, or take the change back'
        opening = re.match(r"\s*(?:[^-*+|\d\s].*\n)*", section)
        assert opening is not None, "it may be empty"
        for line in filter(str.strip, section[opening.end() :].splitlines()):
            if (
                line != HEADING
                and not re.fullmatch(r"[-|: ]+", line)
                and (fault := _fault_of(line))
            ):
                yield f'"{line:.60}" {fault}'


def _fault_of(line: str) -> str:
    """Return why a line is no change with a warning; empty if it is one."""
    cells = re.split(r"(?<!\\)\|", line.strip())[1:-1]
    if not line.startswith("|") or len(cells) != HEADING.count("|") - 1:
        return f"is no row of the table {HEADING}"
    quoted = re.fullmatch(r'\s*"(.*)"\s*', cells[2])
    pieces = [each.strip() for each in quoted[1].split("…")] if quoted else []
    if len(" ".join(pieces).split()) < WORDS_MIN:
        return f"must quote at least {WORDS_MIN} words of the warning, in double quotes"
    if not is_said(pieces):
        return "quotes a warning that is not in the code"
    return ""


def is_said(pieces: list[str]) -> bool:
    """Return whether one file has all these pieces in its texts. Docstrings and comments do not count."""
    words = re.findall(r"\w+", " ".join(pieces))
    for source in _sources():
        if all(word in source for word in words):  # parsing every file would take seconds
            nodes = list(ast.walk(ast.parse(source)))
            docstrings = {each.value for each in nodes if isinstance(each, ast.Expr)}
            texts = [
                str(each.value)
                for each in nodes
                if isinstance(each, ast.Constant) and each not in docstrings
            ]
            if all(any(piece in text for text in texts) for piece in pieces):
                return True
    scripts = "".join(map(Path.read_text, _SCRIPTS))
    messages = re.findall(r'\b(?:say|fail|echo) "([^"]*)', scripts)
    return any(all(piece in message for piece in pieces) for message in messages)


@cache
def _sources() -> list[str]:
    return [path.read_text() for folder in _SHIPPED for path in folder.rglob("*.py")]
