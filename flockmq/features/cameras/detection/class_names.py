"""Numbers a detector's labels, and finds where they contradict its file. This module does no I/O.

Labels that do not fit the shape of the model's output cannot be used at all. Other contradictions follow from what the
file states (`stated_classes.py`): packing refuses them, while a device goes on running, and names them in its status.
Labels may give the classes other names, merge them, or name only some.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.models.class_mapping import comparable
from flockmq_agent.models.label_files.label_notations import (
    COCO_ENDS,
    COCO_LAST,
    COCO_UNUSED,
    Labels,
    is_background,
    is_placeholder,
    labels_of,
)

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_agent.engine.runtimes.stated_classes import StatedClasses

COCO_FIRST: Final = ("person", "bicycle", "car", "motorcycle", "airplane", "bus", "train", "truck")
"""The names with which all lists of COCO begin. Users who want only people or vehicles list no more."""
NAMES_SHOWN: Final = 6
"""As many names of 32 characters fit into the remedy of a problem."""


class Contradiction(NamedTuple):
    """How labels contradict a model's file."""

    why: str
    """The finding, which is meant to follow the model's name."""
    do: str
    is_certain: bool = True
    """False if all names may be right nevertheless."""


def own_labels(stated: StatedClasses) -> Labels | None:
    """Return the names of the classes in a model's file; None if it has none."""
    try:
        return labels_of(stated.names) if stated.names else None
    except ValueError:
        return None


def name_classes(
    labels: Labels,
    classes: int | None,
    stated: StatedClasses,
    *,
    may_name_nothing: bool = False,
    is_ssd: bool = False,
) -> tuple[dict[int, str], Contradiction | None]:
    """Return class number to name, and how these names contradict the model's file, if they do.

    Args:
        labels: The names that a user has given.
        classes: The number of classes that the shape of the model's output shows; None if it shows none.
        stated: What else the file states.
        may_name_nothing: See `Labels.fit`.
        is_ssd: Whether the model's format is `ssd`.

    Raises:
        ValueError: The labels do not fit `classes`.
    """
    of_file, own = own_labels(stated), {}
    if classes is None:
        own = of_file.fit_loosely(stated.count) if of_file else {}
        count = stated.count or max(own, default=-1) + 1
        if max(own, default=-1) + 1 != count:  # an SSD's archive may begin with another document
            own = {}
        names = labels.fit_loosely(count)
        if not count:
            return names, _usual_mistake(names, is_ssd=is_ssd)
        is_coco = count == COCO_LAST and (not own or own[count - 1] == COCO_ENDS[1])
        of_coco = _other_numbers_than_coco(names) if is_coco else None
        return names, of_coco or _other_order(names, own) or _other_count(names, own, count)
    names = labels.fit(classes, may_name_nothing=may_name_nothing)
    with contextlib.suppress(ValueError):  # the file's names may be those of an earlier training
        own = of_file.fit(classes, may_name_nothing=may_name_nothing) if of_file else {}
    return names, _other_order(names, own)


def right_names(names: Mapping[int, str], stated: StatedClasses) -> set[str]:
    """Return the names that are known to have the file's numbers, in their `comparable` form."""
    of_coco = Labels(dict(enumerate(COCO_FIRST)) if stated.count == COCO_LAST else {})
    known = (own_labels(stated) or of_coco).fit_loosely(stated.count)
    return {name for name, at in _numbers(known).items() if name == comparable(names.get(at, ""))}


def renumbered(names: Mapping[int, str], own: Mapping[int, str]) -> dict[int, int]:
    """Return the number in `own` of each name that has another one in `names`, by the latter."""
    numbers = _numbers(own)
    return {
        number: numbers[comparable(name)]
        for number, name in names.items()
        if comparable(name) in numbers and comparable(name) != comparable(own.get(number, ""))
    }


def _numbers(names: Mapping[int, str]) -> dict[str, int]:
    """Return the first number of each name that is a class."""
    classes = (item for item in sorted(names.items(), reverse=True) if not is_placeholder(item[1]))
    return {comparable(name): number for number, name in classes}


def _usual_mistake(names: Mapping[int, str], *, is_ssd: bool) -> Contradiction | None:
    """Check labels without the number of classes, which some files do not tell."""
    why = "does not specify its number of classes, and the labels"
    if is_background(names.get(0, "")):
        do = "remove the first label, or write n/a there if the model does count the background"
        return Contradiction(f"{why} begin with a background class", do, is_certain=False)
    if is_ssd and COCO_ENDS[1] in names.values() and (of_coco := _other_numbers_than_coco(names)):
        why = f"{why} do not have the {COCO_LAST} numbers that SSDs for COCO use"
        return Contradiction(why, of_coco.do, is_certain=False)
    return None


def _other_order(names: Mapping[int, str], own: Mapping[int, str]) -> Contradiction | None:
    for number, right in renumbered(names, own).items():
        is_merged = comparable(names.get(right, "")) == comparable(names[number])
        if not is_merged:
            first = ", ".join(name for _, name in sorted(own.items())[:NAMES_SHOWN])
            return Contradiction(
                f'calls its class {right} "{own[right]}", but the labels give that name to class {number}',
                f"write the labels in the file's order, which begins with {first}",
            )
    return None


def _other_count(
    names: Mapping[int, str], own: Mapping[int, str], count: int
) -> Contradiction | None:
    if not names:
        return None
    length = max(names) + 1
    why = f"has {count} classes, but the number of labels is {length}"
    if length < count:
        known = own or dict(enumerate(COCO_FIRST))
        is_start = all(comparable(names[at]) == comparable(known.get(at, "")) for at in names)
        if is_start or len(names) < length:  # a list with gaps names only some classes on purpose
            return None
        do = "use the labels that belong to the model, with a line n/a for each class that it does not use"
        return Contradiction(why, do)
    surplus = [at for at, name in names.items() if at >= count and not is_placeholder(name)]
    # The paper on COCO lists one more class after the last one that has images.
    if not surplus or (length == count + 1 and names.get(count - 1) == COCO_ENDS[1]):
        return None
    if length > count + 1:
        return Contradiction(why, "use the labels that belong to the model")
    if 0 not in names:
        why = f"has the classes 0 to {count - 1}, but the labels end at {count}"
        return Contradiction(why, "number the labels from 0, without an empty line above")
    do = f'remove the first label, "{names[0]}", if it is the background, or else the one that is not a class'
    return Contradiction(why, do, is_certain=False)


def _other_numbers_than_coco(names: Mapping[int, str]) -> Contradiction | None:
    """Check the labels of a model that has as many classes as COCO has numbers."""
    first, last = (_numbers(names).get(name) for name in COCO_ENDS)
    if first is None or (first != 1 and last in {None, COCO_LAST - 1}):
        return None
    whole = f"use COCO's list of {COCO_LAST} names, such as Coral's coco_labels.txt"
    if last is not None and last - first + 1 == COCO_LAST - len(COCO_UNUSED):
        lines = ", ".join(map(str, sorted(COCO_UNUSED)))
        return Contradiction(
            f"has {COCO_LAST} classes, but the labels are COCO's list of {last - first + 1}, which leaves out the "
            "unused ones, so most names are wrong",
            f"{whole}, or begin with person and write n/a into new lines {lines}",
        )
    return Contradiction(
        f"has the {COCO_LAST} classes of COCO, but the labels number them differently",
        f"{whole}, in which person is class 0 and toothbrush is class {COCO_LAST - 1}",
    )
