"""Scores the outputs of a version against the labels of the same name.

The score is the mean absolute error. Its baseline is the error of always predicting the labels' mean. That mean is
known only at the end, so the labels wait in a temporary file.
"""

from __future__ import annotations

import tempfile
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.cli.commands.model.comparison import LabelScore, count_reason
from flockmq.cli.commands.model.growing_array import GrowingArray
from flockmq.cli.commands.model.recorded_labels import label_array
from flockmq.cli.output.text import count_of, printable

if TYPE_CHECKING:
    from collections.abc import Iterator
    from contextlib import ExitStack

    from flockmq.cli.commands.model.recorded_device import ModelRun
    from flockmq_agent.core.interfaces.backend import Array

ERRORS_SHOWN_MAX: Final = 8
"""An output with more values gets one error in the text, their mean. More would not fit into a line."""


class Scorer:
    """Compares one output of one version with its label. The methods raise OSError if the temporary file fails."""

    def __init__(self, name: str, temporary_files: ExitStack) -> None:
        self._name, self._temporary_files = name, temporary_files
        self._labels: GrowingArray | None = None
        self._label_sum = self._error_sum = np.zeros(1)
        self._left_out: dict[str, int] = {}

    def add(self, model_run: ModelRun, output: Array) -> None:
        """Score the output of a run."""
        reason = model_run.lacking_labels.get(self._name) or self._add(
            label_array(model_run.labels[self._name]), output.ravel()
        )
        if reason:
            count_reason(self._left_out, reason)

    def score(self) -> LabelScore:
        """Return the score. No run may be added afterwards."""
        if self._labels is None:
            return LabelScore(0, [], [], self._left_out)
        runs = self._labels.rows
        mean = self._label_sum / runs
        baseline = sum(np.abs(block - mean).sum(axis=0) for block in self._labels.blocks())
        errors = [np.divide(total, runs).tolist() for total in (self._error_sum, baseline)]
        return LabelScore(runs, errors[0], errors[1], self._left_out)

    def _add(self, label: Array | None, output: Array) -> str:
        """Add the error of an output. Return why that is impossible, or else an empty text."""
        if label is None or label.dtype.kind != "f":
            return "the label is not a number, or an array of numbers"
        if output.dtype.kind not in "biuf":
            return "the output is text"
        if label.size != output.size:
            return (
                f"the label has {count_of(label.size, 'value')}, but the output has {output.size}"
            )
        label = label.ravel()
        if self._labels is None:
            file = self._temporary_files.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 - the stack closes it
            self._labels = GrowingArray(file, label)
        if not self._labels.takes(label):
            return "the output has changed its length"
        self._labels.append(label)
        self._label_sum = self._label_sum + label.astype(float)
        self._error_sum = self._error_sum + np.abs(output.astype(float) - label)
        return ""


def describe_score(name: str, score: LabelScore) -> Iterator[str]:
    """Yield the lines that present the score for a label."""
    if score.runs:
        yield (
            f"  {printable(name)}: mean error {_shown(score.mean_error)} in {count_of(score.runs, 'run')}; "
            f"always predicting the labels' mean gives {_shown(score.baseline_error)}"
        )
    for reason, count in score.left_out.items():
        yield printable(f"  {name} is not scored in {count_of(count, 'run')}: {reason}")


def _shown(errors: list[float]) -> str:
    if 1 < len(errors) <= ERRORS_SHOWN_MAX:
        return f"[{', '.join(f'{error:.3g}' for error in errors)}]"
    return f"{sum(errors) / len(errors):.3g}"
