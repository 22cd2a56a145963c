"""Turns the output rows of a detection model into named detections.

A row is used if its box is finite and not empty, its score is at least `score_min` and its kind is wanted; invalid rows
are skipped. Of rows with nearly the same box only the best is used, since models give one object several names (car and
truck). At most DETECTIONS_MAX are returned, the best first. The conversion does no I/O.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq.features.cameras.geometry.overlaps import SURVIVORS_MAX, Box, overlaps
from flockmq_agent.contract.text.names import shortened
from flockmq_agent.engine.detection_outputs import BOX, KIND, SCORE
from flockmq_agent.models.label_files.label_notations import (
    KIND_CHARACTERS_MAX,
    clean_name,
)
from flockmq_agent.models.label_files.reader import read_label_file

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping
    from pathlib import Path

    from flockmq_agent.core.interfaces.backend import FloatArray

__all__ = [
    "DETECTIONS_MAX",
    "Detection",
    "detections_of",
    "match_names",
    "overlaps",
    "read_label_file",
    "read_labels",
]

DETECTIONS_MAX: Final = SURVIVORS_MAX
"""Maximum detections per frame: as many as detection models return. Overlaps are computed for each pair."""
SAME_MIN: Final = 0.8
"""Boxes with at least this overlap (IoU) are the same object. Two objects beside or behind each other overlap less. An
estimate."""

_NAMELESS: Final = re.compile(r"class-\d{1,9}")


class Detection(NamedTuple):
    """An object that the model has detected in a frame."""

    kind: str
    score: float
    box: Box
    """Top, left, bottom, right, as fractions of the image's height and width."""


def detections_of(
    rows: FloatArray, labels: Mapping[int, str], kinds: Collection[str], score_min: float
) -> list[Detection]:
    """Return the detections in a model's output, best score first.

    Args:
        rows: Shape (1, rows, COLUMNS), see `detection_outputs.py`.
        labels: Class number to name; an unnamed class is called by its number.
        kinds: Wanted names; empty: all.
        score_min: Minimum score of a detection.
    """
    candidates = rows[0][np.isfinite(rows[0]).all(axis=1)]
    candidates[:, BOX] = np.clip(candidates[:, BOX], 0.0, 1.0)
    tall, wide = candidates[:, 2] > candidates[:, 0], candidates[:, 3] > candidates[:, 1]
    candidates = candidates[tall & wide & (candidates[:, SCORE] >= score_min)]
    seen: list[Detection] = []
    for row in candidates[np.argsort(-candidates[:, SCORE], kind="stable")].tolist():
        kind = labels.get(round(row[KIND])) or f"class-{round(row[KIND])}"[:KIND_CHARACTERS_MAX]
        if (not kinds or kind in kinds) and len(seen) < DETECTIONS_MAX:
            seen.append(Detection(kind, row[SCORE], tuple(row[BOX])))
    boxes = [detection.box for detection in seen]
    same = overlaps(boxes, boxes) >= SAME_MIN
    distinct: list[int] = []
    for number in range(len(seen)):
        if not same[number, distinct].any():
            distinct.append(number)
    return [seen[number] for number in distinct]


def read_labels(path: Path) -> dict[int, str]:
    """Return class number to name for a detection model of TensorFlow; see `read_label_file`."""
    return read_label_file(path).fit(None)


def match_names(
    names: Iterable[str], labels: Mapping[int, str]
) -> tuple[dict[str, str], list[str]]:
    """Match names that a user typed against the labels. Return name to label, and the unknown names.

    Args:
        names: The typed names, in upper or lower case.
        labels: Class number to label.
    """
    spellings = {label.casefold(): label for label in labels.values()}
    spellings |= {label: label for label in labels.values()}
    matched, unknown = {}, []
    for name in names:
        typed = clean_name(name)
        short = (shortened(typed, KIND_CHARACTERS_MAX), typed[:KIND_CHARACTERS_MAX])
        candidates = (
            spellings.get(spelling) or spellings.get(spelling.casefold()) for spelling in short
        )
        label = next(filter(None, candidates), None)
        if label is None and _NAMELESS.fullmatch(typed) and int(typed[6:]) not in labels:
            label = typed
        if label is None:
            unknown.append(name)
        else:
            matched[name] = label
    return matched, unknown
