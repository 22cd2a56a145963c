"""An eavesdropper on an encrypted link, which records TLS records and infers events by traffic analysis.

The classifier is linear (ridge regression). Its features are the number, lengths and regularity of the records in each
second and the seconds around it. It is evaluated by ten-fold cross-validation.
"""

from __future__ import annotations

import time
from typing import Final, NamedTuple

import numpy as np

__all__ = ["Record", "Watcher", "auc", "guess"]

AROUND_S: Final = 2
"""Seconds before and after each second whose traffic is part of its features."""
SIZES: Final = 8
"""Number of bins for record lengths."""
TURNS: Final = 10
RIDGE: Final = 10.0
HEAD_BYTES: Final = 5


class Record(NamedTuple):
    """One TLS record."""

    at_s: float
    """Arrival time on the monotonic clock."""
    side: int
    """0: from the device that has dialled; 1: from the other one."""
    size_bytes: int


class Watcher:
    """Finds the TLS records in a byte stream by their headers, which are not encrypted."""

    def __init__(self) -> None:
        self.records: list[Record] = []
        self._open = [b"", b""]

    def note(self, side: int, data: bytes) -> None:
        """Parse bytes that one side has sent."""
        now_s, data = time.monotonic(), self._open[side] + data
        while len(data) >= HEAD_BYTES:
            size = HEAD_BYTES + int.from_bytes(data[3:HEAD_BYTES])
            if len(data) < size:
                break
            self.records.append(Record(now_s, side, size))
            data = data[size:]
        self._open[side] = data


def guess(records: list[Record], from_s: float, truth: list[bool]) -> float:
    """Return how well the records predict `truth`, as the area under the ROC curve: 0.5 is chance, 1 is certain."""
    seen = _features(records, from_s, len(truth))
    wanted = np.array(truth, dtype=float)
    scores, weights = [], []
    for part in np.array_split(np.arange(len(truth)), TURNS):
        others = np.setdiff1d(np.arange(len(truth)), part)
        mean, spread = seen[others].mean(axis=0), seen[others].std(axis=0) + 1e-9
        learned, asked = (seen[others] - mean) / spread, (seen[part] - mean) / spread
        target = wanted[others] - wanted[others].mean()
        squares = learned.T @ learned + RIDGE * np.eye(learned.shape[1])
        found = asked @ np.linalg.solve(squares, learned.T @ target)
        pairs = wanted[part].sum() * (1 - wanted[part]).sum()
        if pairs:
            scores.append(auc(found, wanted[part] > 0))
            weights.append(pairs)
    return float(np.average(scores, weights=weights)) if scores else float("nan")


def auc(scores: np.ndarray, truth: np.ndarray) -> float:
    """Return how often a true case has the higher score than a false one; a tie counts half."""
    difference = scores[truth][:, None] - scores[~truth][None, :]
    return float((difference > 0).mean() + (difference == 0).mean() / 2)


def _features(records: list[Record], from_s: float, seconds: int) -> np.ndarray:
    """Return the features of each second, from the records in it and around it."""
    columns = []
    for side in (0, 1):
        at_s, sizes = (
            np.array([each[field] for each in records if each.side == side], dtype=float)
            for field in (0, 2)
        )
        second = np.floor(at_s - from_s).astype(int)
        gaps_s = np.diff(at_s, prepend=at_s[:1])
        groups = np.searchsorted(np.quantile(sizes, np.linspace(0, 1, SIZES)[1:-1]), sizes)
        within = (second >= 0) & (second < seconds)
        counts = [within & (groups == group) for group in range(SIZES)]
        for chosen, values in (
            (within, sizes),
            (within, gaps_s**2),
            *((each, np.ones_like(sizes)) for each in counts),
        ):
            columns.append(np.bincount(second[chosen], values[chosen], minlength=seconds))
        longest = np.zeros((2, seconds))
        np.maximum.at(longest[0], second[within], sizes[within])
        np.maximum.at(longest[1], second[within], gaps_s[within])
        columns.extend(longest)
    table = np.stack(columns, axis=1)
    padded = np.pad(table, ((AROUND_S, AROUND_S), (0, 0)), mode="edge")
    return np.hstack([padded[at : at + seconds] for at in range(2 * AROUND_S + 1)])
