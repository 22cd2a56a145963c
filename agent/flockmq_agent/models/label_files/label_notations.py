"""Parses label files, which name a model's classes, in the many notations that people and programs use.

A file has one name per line, numbered by line; or a number and a name on each line, in either order, as in a table. A
table's title and heading are skipped, as are the empty columns that spreadsheets add and the dashes that people add.
`label_tables.py` parses tables with more columns, and `label_structures.py` JSON, YAML and label maps. This module does
no I/O.

`30 km/h` and `2-wheeler` are names: a number before a space or a hyphen is a class number only if no number occurs
twice, and if the rest of the line distinguishes the classes. In a list with dashes, one of the numbers must also be 0.
"""

from __future__ import annotations

import json
import re
import unicodedata
from collections import Counter
from typing import Final, NamedTuple

from flockmq_agent.contract.text.names import shortened_distinct
from flockmq_agent.models.label_files.label_structures import (
    in_flow,
    in_json,
    in_label_map,
    yaml_names,
)
from flockmq_agent.models.label_files.label_tables import in_table, without_title

KIND_CHARACTERS_MAX: Final = 32
"""Maximum length of a class name: the topic contract's limit for an obstacle's kind."""

COCO_LAST: Final = 90
"""The last class number of COCO, which counts from 1. Models trained on COCO have a column for 0, but some lists of its
names begin with class 1."""
COCO_ENDS: Final = ("person", "toothbrush")
COCO_UNUSED: Final = frozenset({12, 26, 29, 30, 45, 66, 68, 69, 71, 83})
"""Class numbers of COCO that have no images. Lists of 80 names leave them out."""

_NO_OBJECT: Final = re.compile(
    r"(the|class|image)?(back?gro?u?nd|bac?kg(rd|d)?|bg|hintergrund|fondo?|fundo|sfondo|achtergrond|背景)(class|0)?"
    r"|no(object|class|label|thing|ne)"
)
"""Names for the background, in lower case and without punctuation."""
_NO_NAME: Final = re.compile(
    r"|na|null|nil|void|empty|blank|dummy|ignored?|un(labell?ed|used|known|defined)"
)
"""Names for a number that is no class, likewise. `???` and `n/a` are the usual ones."""

_NUMBER_FIRST: Final = re.compile(
    r"""["']?(?P<number>\d{1,9})(?:\.0+)?["']?(?P<between>\s*[:;,=|]\s*|\s*[.)\u2013-]\s*(?!\d)|\s+)(?P<name>.*\S)"""
)
"""A number and a name: `0 person`, `0: person`, `0) person`, `0 - person`, `"0","person"`."""
_NUMBER_LAST: Final = re.compile(
    r"""(?P<name>.*\S)(?P<between>\s*[;,|\t]\s*)["']?(?P<number>\d{1,9})(?:\.0+)?["']?"""
)
"""A name and a number, as in a table: `person,0`."""
_WRAPPERS: Final = re.compile(
    r"\A(\s*(//|#).*\n|sep=.?[ \t]*\r?\n)+|^[ \t]*(```.*|\|[ :|]*---[-:| \r]*)$\n?", re.MULTILINE
)
"""What exports and chat programs add to a list: leading comments, Excel's `sep=;`, Markdown's fences and rules."""
_LABEL_MAP: Final = re.compile(r"\A(\s*#.*\n)*\s*item\s*\{")
_NAMELESS: Final = re.compile(r"^\d+[;,|\t]+$", re.MULTILINE)
"""A row of a table whose column of names is empty."""
_ROUNDED: Final = re.compile(
    r"""^["']?\d+(\.\d+)?E[+-]?\d+(?=["']?[;,|\t])""", re.MULTILINE | re.IGNORECASE
)
"""A number as spreadsheets shorten it: `1E+00`."""
_BULLET: Final = re.compile(r"[-*\u2022]\s+")
_TRAILING_SEPARATORS: Final = " \t,;|"
"""Trailing characters left by the empty columns of a table."""
_HEADING: Final = re.compile(r"\b(id|index|number|class|name|names|label)\b", re.IGNORECASE)


class Labels(NamedTuple):
    """The names of a model's classes."""

    names: dict[int, str]
    """The names by class number."""
    counts_background: bool = False
    """Whether number 0 is the background, which TensorFlow's detectors do not count."""

    def fit(self, classes: int | None, *, may_name_nothing: bool = False) -> dict[int, str]:
        """Return class number to name for a model.

        Args:
            classes: The number of the model's classes; None if unknown.
            may_name_nothing: Whether the labels may have one extra name, for a "no object" class.

        Raises:
            ValueError: There are more or fewer names than classes.
        """
        if classes is None:
            return self.fit_loosely(0)
        number = max(self.names, default=-1) + 1
        is_coco = (self.names.get(0), self.names.get(number - 1)) == COCO_ENDS
        if is_coco and classes + may_name_nothing == COCO_LAST + 1:
            numbers = range(1, COCO_LAST + 1)
            for listed in (numbers, [number for number in numbers if number not in COCO_UNUSED]):
                if number == len(listed):
                    return {listed[at]: name for at, name in self.names.items()}
        if number == classes or (may_name_nothing and number == classes + 1):
            return self.names
        if number == classes + 1 and (self.counts_background or self._begins_with_background()):
            return self._without_background()
        advice = "give the file that belongs to the model"
        if len(self.names) == classes and 0 not in self.names and number > classes + 1:
            first, name = next(iter(self.names.items()))
            advice = f"if the numbers belong to the names, number the lines: `0 {first} {name}`"
        raise ValueError(f"has {classes} classes, but the labels file has {number} names; {advice}")

    def fit_loosely(self, classes: int) -> dict[int, str]:
        """Return class number to name for a model that can use any number of names. `classes` is 0 if unknown."""
        # Lists of COCO may go on with a class that has no images.
        is_one_over = (
            max(self.names, default=0) == classes or self.names.get(classes) == COCO_ENDS[1]
        )
        if self.counts_background or (classes and is_one_over and self._begins_with_background()):
            return self._without_background()
        return self.names

    def _begins_with_background(self) -> bool:
        """Return whether the first name is the background's, rather than the last one as in a DETR's list."""
        names = self.names
        return 0 in names and is_placeholder(names[0]) and not is_background(names[max(names)])

    def _without_background(self) -> dict[int, str]:
        return {number - 1: name for number, name in self.names.items() if number}


def is_background(name: str) -> bool:
    """Return whether a name stands for the background."""
    return bool(_NO_OBJECT.fullmatch(_letters(name)))


def is_placeholder(name: str) -> bool:
    """Return whether a name stands for the background or an unused number, rather than for a class."""
    return is_background(name) or bool(_NO_NAME.fullmatch(_letters(name)))


def _letters(name: str) -> str:
    """Return a name in lower case, without ASCII's spaces and punctuation."""
    return re.sub(r"[ -/:-@\[-`{-~]", "", name.casefold())


def labels_of(text: str, characters_max: int = KIND_CHARACTERS_MAX) -> Labels:
    """Parse the text of a label file, in any notation.

    Raises:
        ValueError: There are no names, or their notation is unknown. The message is meant for the user.
    """
    text = _WRAPPERS.sub("", text)
    if _LABEL_MAP.match(text):
        labels = Labels(in_label_map(text), counts_background=True)
    else:
        labels = Labels(_structured_names(text) or names_by_number(text))
    names = {number: clean_name(name) for number, name in labels.names.items() if name.strip()}
    short = shortened_distinct(names.values(), characters_max)
    return labels._replace(names={number: short[name] for number, name in names.items()})


def _structured_names(text: str) -> dict[int, str]:
    """Return the names in JSON or YAML; empty if it is neither."""
    text = text.strip()
    if text[:1] in {"[", "{"}:
        try:
            names = in_json(text)
        except json.JSONDecodeError:
            names = in_flow(text)
    else:
        value = yaml_names(text)
        if not value:
            return {}
        names = in_flow(value) if value.lstrip()[:1] in {"[", "{"} else names_by_number(value)
    if not names:
        raise ValueError("it has no names; write one on each line")
    return names


def names_by_number(text: str) -> dict[int, str]:
    """Parse line-based labels into class number to name.

    Raises:
        ValueError: There are no names, or they are in another notation. The message is meant for the user.
    """
    if text.lstrip().startswith("<") and not is_placeholder(text.split(maxsplit=1)[0]):
        raise ValueError("it is not a list of names; write one name on each line")
    text = "\n".join(without_title(text.splitlines()))
    if nameless := _NAMELESS.search(text):
        raise ValueError(f"{nameless[0]!r} has no name; write one on each line")
    if rounded := _ROUNDED.search(text):
        raise ValueError(f"{rounded[0]!r} is not a valid class number; write it as a whole number")
    lines = [line.strip().rstrip(_TRAILING_SEPARATORS) for line in text.splitlines()]
    lines = [line for line in lines if not line.startswith("#")]
    filled = [line for line in lines if line]
    if filled and filled[0].endswith(":"):
        lines = filled = filled[1:]  # the heading of a list
    if is_list := all(map(_BULLET.match, filled)):
        lines = filled = [_BULLET.sub("", line, count=1) for line in filled]
    if len(filled) > 2 and _HEADING.fullmatch(filled[0]) and all(map(str.isdecimal, filled[1:])):
        raise ValueError("it has class numbers, but no names; write one on each line")
    names = (
        in_table(filled)
        or _numbered(filled, _NUMBER_FIRST, is_list=is_list)
        or _numbered(filled, _NUMBER_LAST)
        or _in_order(lines)
    )
    if not names:
        raise ValueError("it has no names; write one on each line")
    return names


def _numbered(
    lines: list[str], notation: re.Pattern[str], *, is_list: bool = False
) -> dict[int, str]:
    """Return the names if all lines have a number, except for a heading; otherwise an empty dictionary.

    Raises:
        ValueError: Most lines have a number, but not all.
    """
    line_matches = [notation.fullmatch(line) for line in lines]
    rest = [int(match["number"]) for match in line_matches[1:] if match]
    has_heading = len(rest) == len(lines) - 1 > 1 and not line_matches[0]
    if has_heading and (rest[0] == 0 or (rest[0] == 1 and _HEADING.search(lines[0]))):
        line_matches = line_matches[1:]
    matches = [match for match in line_matches if match]
    numbered = [(int(match["number"]), clean_name(match["name"])) for match in matches]
    if not _are_class_numbers(matches, is_list=is_list):
        return {}
    if len(numbered) == len(line_matches):
        return dict(numbered)
    if 2 * len(numbered) > len(line_matches) and numbered[0][0] in {0, 1}:
        odd = next(line for line in lines if not notation.fullmatch(line))
        raise ValueError(f"{odd[:80]!r} has no number, but other lines have one")
    return {}


def _are_class_numbers(matches: list[re.Match[str]], *, is_list: bool) -> bool:
    """Return whether the numbers in the lines are class numbers, and not part of the names.

    Raises:
        ValueError: They are class numbers, but one occurs twice.
    """
    times = Counter(int(match["number"]) for match in matches)
    is_once = len(times) == len(matches)
    if all(match["between"] in {" ", "-"} for match in matches):
        names = len({match["name"] for match in matches})
        if is_list and 0 not in times:
            return False
        may_repeat = 0 in times or max(times, default=0) == len(times)  # the numbers are a sequence
        return is_once and (len(matches) < 2 * names if may_repeat else len(matches) == names)
    if not is_once:
        number = times.most_common(1)[0][0]
        raise ValueError(f"class {number} has several names; keep one")
    return True


def _in_order(lines: list[str]) -> dict[int, str]:
    """Number the names by line. TensorFlow's files begin with the background, which detectors do not count."""
    if lines[:1] == ["???"]:
        del lines[0]
    return {number: clean_name(name) for number, name in enumerate(lines) if name}


def clean_name(name: str) -> str:
    """Return a name without quotes around it, and without extra spaces."""
    name = " ".join(unicodedata.normalize("NFC", name).split())
    if len(name) > 2 and name[0] == name[-1] and name[0] in "\"'":
        name = name[1:-1]
    return name
