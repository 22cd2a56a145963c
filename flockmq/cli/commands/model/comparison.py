"""Summarises what versions of a model decided during a recording, and finds where two of them differ.

Memory does not grow with the length of the recording. The types are also the form of `flockmq model try --json`.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, Final

import msgspec
import numpy as np

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq.cli.commands.model.recorded_device import ModelRun, ReplayedResult
    from flockmq_agent.core.interfaces.backend import Array

PROBLEMS_MAX: Final = 20
"""Maximum number of different reasons that are counted for a version. One that quotes a value differs each time."""
DIFFERENCES_MAX: Final = 100
"""Number of differences that are kept, the largest ones. Each holds the inputs of one moment."""
AGREEMENT_S: Final = 1.0
"""A difference ends once the versions have agreed for this long, so that one passing person makes one difference."""


class OutputRange(msgspec.Struct):
    """The least and the greatest value of an output, with the second in which each first occurred."""

    min: float = math.inf
    min_at_s: float = 0.0
    max: float = -math.inf
    max_at_s: float = 0.0


class LabelScore(msgspec.Struct):
    """How far an output is from its label. The errors have an item for each value of the output."""

    runs: int
    mean_error: list[float]
    """The mean absolute error."""
    baseline_error: list[float]
    """The mean absolute error of always predicting the labels' mean."""
    left_out: dict[str, int]
    """How many results were not scored, by reason."""


class VersionSummary(msgspec.Struct):
    """A summary of one model version's decisions."""

    package: str
    version: str
    results: int = 0
    outputs: dict[str, OutputRange] = {}
    """The range of each output that has numbers."""
    no_result: dict[str, int] = {}
    """How often the version gave no result, by reason."""
    scores: dict[str, LabelScore] = {}
    """The score of each output that has a label of its name."""

    def add(self, at_s: float, decision: ReplayedResult) -> None:
        """Count a decision."""
        if decision.problem:
            count_reason(self.no_result, decision.problem)
            return
        self.results += 1
        for name, array in decision.outputs.items():
            if array.size and not _is_text(array):
                seen = self.outputs.setdefault(name, OutputRange())
                if (least := _short(array.min())) < seen.min:
                    seen.min, seen.min_at_s = least, at_s
                if (greatest := _short(array.max())) > seen.max:
                    seen.max, seen.max_at_s = greatest, at_s


class Difference(msgspec.Struct):
    """A period in which two versions decided differently, with the moment in which they differed most."""

    from_s: float
    to_s: float
    at_s: float
    by: float
    """The largest difference of a value. Infinite (null in JSON) if texts or shapes differ, or one has no result."""
    inputs: dict[str, Any]
    """The inputs, except a picture."""
    outputs: list[dict[str, Any]]
    """The outputs of each version; empty for one that gave no result."""


class Comparison(msgspec.Struct):
    """Where two versions differ by more than `tolerance`."""

    tolerance: float
    different_runs: int = 0
    periods: int = 0
    differences: list[Difference] = []
    """The DIFFERENCES_MAX largest of the `periods` and the last one, in the order of time."""

    def largest(self, count: int) -> list[Difference]:
        """Return the largest differences, in the order of time."""
        by_size = sorted(self.differences, key=lambda difference: -difference.by)
        return sorted(by_size[:count], key=lambda difference: difference.from_s)

    def add(self, model_run: ModelRun) -> None:
        """Compare the decisions of one moment."""
        one, other = model_run.decisions
        by, at_s = _distance(one, other), model_run.at_s
        if by <= self.tolerance:
            return
        self.different_runs += 1
        from_s = at_s
        if self.differences and at_s - self.differences[-1].to_s <= AGREEMENT_S:
            if by <= self.differences[-1].by:
                self.differences[-1].to_s = at_s
                return
            from_s = self.differences.pop().from_s
        else:
            self.periods += 1
            self.differences = self.largest(DIFFERENCES_MAX)
        outputs = [json_values(one.outputs), json_values(other.outputs)]
        inputs = json_values((one if one.inputs else other).inputs_without_picture)
        self.differences.append(Difference(from_s, at_s, at_s, by, inputs, outputs))


class TrialReport(msgspec.Struct):
    """The result of trying recordings."""

    versions: list[VersionSummary]
    comparison: Comparison | None
    """Null if only one version was tried."""
    seconds: float = 0.0
    """The length of the recordings."""
    runs: int = 0
    """How often the device would have run its model."""
    gaps: list[str] = []
    """A sentence for each thing that is missing in the recordings."""

    def add(self, model_run: ModelRun) -> None:
        """Count one run of the model."""
        self.runs += 1
        for summary, decision in zip(self.versions, model_run.decisions, strict=True):
            summary.add(model_run.at_s, decision)
        if self.comparison is not None:
            self.comparison.add(model_run)


def count_reason(counts: dict[str, int], reason: str) -> None:
    """Count one more case of a reason, under "other reasons" if there are too many different ones."""
    key = reason if reason in counts or len(counts) < PROBLEMS_MAX else "other reasons"
    counts[key] = counts.get(key, 0) + 1


def json_values(arrays: Mapping[str, Array]) -> dict[str, Any]:
    """Return arrays as nested lists, with the shortest numbers that give the same values."""
    return {
        name: (_shortest(array) if array.dtype.kind == "f" else array).tolist()
        for name, array in arrays.items()
    }


def _shortest(array: Array) -> Array:
    """Convert floats through text. That is slow, but a picture has few distinct values."""
    values, positions = np.unique(array, return_inverse=True)
    shortest: Array = values.astype(str).astype(float)[positions].reshape(array.shape)
    return shortest


def _distance(one: ReplayedResult, other: ReplayedResult) -> float:
    """Return the largest difference between two decisions. Outputs are paired by name, or else by position."""
    if len(one.outputs) != len(other.outputs):
        return math.inf
    names = one.outputs if one.outputs.keys() == other.outputs.keys() else other.outputs
    pairs = zip(one.outputs.values(), (other.outputs[name] for name in names), strict=True)
    return max((_array_distance(a.ravel(), b.ravel()) for a, b in pairs), default=0.0)


def _array_distance(one: Array, other: Array) -> float:
    if one.size != other.size or _is_text(one) or _is_text(other):
        return 0.0 if one.tolist() == other.tolist() else math.inf
    return _short(np.abs(one.astype(float) - other.astype(float)).max(initial=0.0))


def _is_text(array: Array) -> bool:
    return array.dtype.kind not in "biuf"


def _short(value: float) -> float:
    """Round a value to the digits that float32 has."""
    return float(f"{float(value):.7g}")
